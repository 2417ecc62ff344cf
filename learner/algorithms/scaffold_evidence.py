"""Adapts the strength of `scaffold`'s gradient correction c and outer momentum, for each weight.

The correction is added to each gradient, against client drift. The *outer momentum* repeats a part
of the last round's move, and the *lookahead* is the move that it adds. *Partners* are the
neighbours with which a peer averages (*mixes*) its model. The *mean gradient* is averaged over
these peers. A *piece* is a short slice of the weights.

The correction and the momentum are computed from the previous round, so both can be out of date and
do harm. Each weight has its own factor, from 0 to 1, for each of them:
- the `gain` of c rises while the weight still drifts away from the partners'. It falls when c has
  pushed the weight beyond them, and begins anew when c changes its sign;
- the momentum's factor `beta` rises while the mean gradient says that the loss still falls along
  the momentum, and halves when it does not.
Four further tests look at the whole model:
- it *descends* if the loss falls along most of its last move, or of its way over many rounds. That
  raises a limit of all factors from zero. So a learning rate that is too high gets little momentum;
- it *arrives* at an optimum if the mean gradient shrinks. No factor exceeds the ratio of its
  squared norms, as in the conjugate gradients of Fletcher and Reeves;
- it has *overshot* if the mean gradient opposes most of its last move. That lowers all gains;
- it *retreats* if the mean gradient leads back to where it was many rounds ago. A GAN's players
  circle like that, although each move goes downhill. That halves a second limit of all factors.
With gains and factors at zero, `scaffold` is D-PSGD. All evidence comes from the messages, so it
needs no loss, and nothing further leaves a peer.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor
from torch.nn.functional import leaky_relu_

from learner.algorithms.base import Memory

# In a round with clear evidence, a gain or a beta rises by this amount. It is also the initial
# gain. Twice as much lets the weights oscillate at a constant learning rate.
RISE = 0.25
# The fraction of a gain or a beta that is lost in a round with clear evidence of harm.
BACK_OFF = 0.5
MAX_BETA = 0.8
# The most by which the descent limit of beta rises and falls in a round. It falls slowly, because
# even with just the right momentum the loss rises slightly along a move.
DESCENT_RISE = 0.75
DESCENT_FALL = 0.1
# Thresholds of `_opposition`, which noise seldom reaches. A retreat must last for two rounds.
OVERSHOOT = 0.5
RETREAT = 0.25
# The retreat limit of beta rises by this amount in each round without a retreat. That is much
# slower than RISE, because a model that circles retreats only in a part of each circle.
RECOVERY = 0.01
# "Where the model was many rounds ago" is a moving average of the models. This is its time
# constant, in rounds.
PAST_ROUNDS = 20
ZERO = torch.zeros(())  # a Python number would be converted again for each piece


def update_gain(
    gain: Tensor,
    *,
    correction: Tensor,
    next_correction: Tensor,
    drift: Tensor,
    joint_step: Tensor,
    own_gradient: Tensor,
    mean_gradient: Tensor,
) -> None:
    """Update the gains of a piece in place. `drift` is this peer's model minus the mixed model.
    `joint_step` is the change of the mixed model without the lookahead. Both tensors are
    overwritten.
    """
    # This peer's own move in the round, without the lookahead.
    own_step = drift + joint_step
    # The drift relative to the size of the steps, from −1 to 1: (own − joint) / (|own| + |joint|).
    evidence = drift.div_(own_step.abs_().add_(joint_step.abs_()))
    # A change of the gain should not change the corrected gradient by more than that gradient's
    # size. Near the optimum, this size is far smaller than the correction, and full steps of the
    # gain would keep the weight from settling. So the evidence is scaled by size / correction,
    # limited to ±1.
    gradient_size = torch.addcmul(own_gradient, gain, correction).abs_().add_(mean_gradient.abs())
    # That ratio also has the correction's sign, and a correction moves the weight against its sign.
    # So positive evidence means that the weight still drifts in the direction that the correction
    # works against, and needs more of it. Negative evidence means that the correction has pushed
    # the weight beyond the partners'. A weight without a step or without a correction gets 0.
    evidence.mul_(gradient_size.div_(correction).nan_to_num_(0, 0, 0).clamp_(-1, 1)).nan_to_num_(0)
    # Add RISE·evidence if the evidence is positive, and BACK_OFF·evidence if it is negative.
    gain.add_(leaky_relu_(evidence, BACK_OFF / RISE), alpha=RISE).clamp_(0, 1)
    # Where the correction changes its sign, the gain starts again from 0.
    keeps_sign = (correction * next_correction).ge_(ZERO)
    gain.mul_(keeps_sign)


def update_beta(beta: Tensor, *, momentum: Tensor, mean_gradient: Tensor) -> None:
    """Update the betas of a piece in place. Where the loss falls along the momentum, beta rises by
    RISE. Elsewhere it loses the fraction BACK_OFF.
    """
    ascends = (mean_gradient * momentum).ge_(ZERO)  # 1 or 0: `where` would take much longer
    beta.addcmul_(beta, ascends, value=-BACK_OFF)
    descends = ascends.eq_(ZERO)
    beta.add_(descends, alpha=RISE)


def update_sparse_gain(
    gain: Tensor,
    *,
    correction: Tensor,
    next_correction: Tensor,
    own_gradient: Tensor,
    mean_gradient: Tensor,
) -> None:
    """Do `update_gain` with compressed changes, which show most weights' drift only rounds later.
    A gain rises while the newest gradients ask for a correction of the same sign, and else falls.
    It rises half as fast, because an overlap makes each correction a round older."""
    # The newest gradients ask for the correction mean − own. `agrees` is 1 where that has the sign
    # of the current correction, and else 0.
    agrees = (mean_gradient - own_gradient).mul_(correction).ge_(ZERO)
    gain.add_(agrees, alpha=RISE / 2).clamp_(max=1)
    # Where they disagree, agrees − 1 is −1, so the gain loses the fraction BACK_OFF.
    gain.addcmul_(gain, agrees.sub_(1), value=BACK_OFF)
    # Where the correction changes its sign, the gain starts again from 0.
    gain.mul_((correction * next_correction).ge_(ZERO))


def update_sparse_beta(beta: Tensor, *, momentum: Tensor, mean_gradient: Tensor) -> None:
    """Do `update_beta` for a compressed mean gradient, whose zeros are no evidence."""
    # 1 where the loss rises along the momentum, −1 where it falls, and 0 without evidence.
    slope = (mean_gradient * momentum).sign_()
    beta.addcmul_(beta, slope.relu(), value=-BACK_OFF)
    beta.sub_(slope.clamp_(max=0), alpha=RISE)


@dataclass(frozen=True, slots=True)
class Limits:
    """The result of the tests of the whole model."""

    gain_factor: Tensor  # multiplies all gains, [n, 1]
    max_beta: Tensor  # the upper limit of every beta, [n, 1]
    memory: Memory  # what the next round's tests need


def judge_model(
    memory: Memory, *, start: Tensor, momentum: Tensor, correction: Tensor, mean_gradient: Tensor
) -> Limits:
    """Run the four tests on a sample of the weights; each tensor is [n, s]. `start` and `momentum`
    are the weights and the momentum at the beginning of the round. `correction` is the next round's
    correction.
    """

    def last(name: str, default: Tensor) -> Tensor:
        """Return what the previous round's tests have stored under `name`."""
        return memory.get(name, default).cpu()

    # Test 1, descent. `ascent` is positive if the loss rises along the last move. `retreat` is
    # positive if it rises along the way from the `past` model to the current one. The limit rises
    # if the loss falls along at least one of the two.
    past = last("past", start)
    ascent = _opposition(mean_gradient, momentum)
    retreat = _opposition(mean_gradient, start - past)
    descent = -torch.minimum(ascent, retreat)
    change = DESCENT_RISE * descent.relu() - DESCENT_FALL * ascent.relu()
    descent_limit = (last("limit", torch.zeros(1)) + change).clamp(0, MAX_BETA)

    # Test 2, arrival. The faster the mean gradient shrinks, the lower is this limit.
    last_gradient = last("mean_gradient", mean_gradient)
    arrival_limit = _ratio(mean_gradient, last_gradient).square()

    # Test 3, overshoot. Near the optimum, tiny moves overshoot too, which does no harm. But then
    # the mean gradient is small, or it stays the same, because it balances the optimizer's weight
    # decay. So `severity` (0 to 1) is high only if both the mean gradient and its change (`swing`)
    # are large compared with the correction.
    swing = mean_gradient - last_gradient
    severity = torch.minimum(_ratio(mean_gradient, correction), _ratio(swing, correction))
    has_overshot = ascent > OVERSHOOT

    # Test 4, retreat. It must be seen both in this round and in the previous round.
    is_retreating = torch.minimum(retreat, last("retreat", retreat)) > RETREAT
    retreat_limit = last("beta_limit", torch.tensor(MAX_BETA))
    retreat_limit = torch.where(is_retreating, BACK_OFF * retreat_limit, retreat_limit + RECOVERY)
    retreat_limit = retreat_limit.clamp(max=MAX_BETA)
    return Limits(
        gain_factor=1 - BACK_OFF * has_overshot * severity,
        max_beta=descent_limit.minimum(arrival_limit).minimum(retreat_limit),
        memory={
            "limit": descent_limit,
            "mean_gradient": mean_gradient,
            "past": past.lerp(start, 1 / PAST_ROUNDS),
            "retreat": retreat,
            "beta_limit": retreat_limit,
        },
    )


def _ratio(values: Tensor, others: Tensor) -> Tensor:
    """Divide the norms of the rows, [n, 1]; at most 1, and 0 for zeros."""
    ratio: Tensor = values.norm(dim=1, keepdim=True) / others.norm(dim=1, keepdim=True)
    return ratio.nan_to_num(0).clamp(max=1)


def _opposition(gradient: Tensor, move: Tensor) -> Tensor:
    """Measure whether the loss rises along a move, [n, 1]: 1 if it does so along every weight's
    part of the move, and −1 if it falls along every one."""
    slopes = gradient * move
    return (slopes.sum(1, keepdim=True) / slopes.abs().sum(1, keepdim=True)).nan_to_num(0)
