"""Adapts the strength of `scaffold`'s correction and outer momentum, which are both a turn old.

A tensor's correction is multiplied by its *gain*, which is high if the last two corrections agree.

The momentum is the model's last move. It is multiplied by *beta*, the lowest of three limits, which
test the whole model. The loss falls along a move if the move opposes the peers' mean gradient.
- *Descent.* This limit begins at zero. It rises if the loss falls along the model's last move, or
  along its way over many rounds. So a learning rate that is too high gets little momentum.
- *Arrival.* Near an optimum, the mean gradient shrinks. This limit is its squared norm over that of
  the last round, as in the conjugate gradients of Fletcher and Reeves.
- *Retreat.* This limit is halved if the loss falls towards where the model was many rounds ago. A
  GAN's players circle like that, although each move goes downhill.

With gains and beta at zero, `scaffold` is D-PSGD. All evidence comes from the messages, so it
needs no loss, and nothing further leaves a peer.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate

import torch
from torch import Tensor

from learner.algorithms.base import Memory

MAX_GAIN = 0.7
BACK_OFF = 0.5  # the factor on the retreat limit after a retreat
MAX_BETA = 0.8
# The most by which the descent limit of beta rises and falls in a round. It falls slowly, because
# even with just the right momentum the loss rises slightly along a move.
DESCENT_RISE = 0.75
DESCENT_FALL = 0.1
# A round is a retreat if `retreat` in `judge_model`, from −1 to 1, exceeds this. Noise seldom does.
RETREAT = 0.25
# The retreat limit of beta rises by this amount in each round without a retreat. That is
# slow, because a model that circles retreats only in a part of each circle.
RECOVERY = 0.01
# "Where the model was many rounds ago" is a moving average of the models. This is its time
# constant, in rounds.
PAST_ROUNDS = 20


class Gains:
    """Compares each tensor's next correction with its last one, piece by piece."""

    def __init__(self, sizes: Sequence[int], peers: int) -> None:
        """`sizes` has the number of values of each tensor, in the order of the flat vector."""
        self._ends = list(accumulate(sizes))
        # ⟨next, last⟩, ‖next‖² and ‖last‖², [3, n, tensors].
        self.sums = torch.zeros(3, peers, len(sizes))

    def tensors_in(self, part: slice) -> Iterator[tuple[int, slice]]:
        """Yield each tensor that has values in a piece, and where these are in the piece."""
        start = part.start
        while start < part.stop:
            tensor = bisect_right(self._ends, start)
            stop = min(self._ends[tensor], part.stop)
            yield tensor, slice(start - part.start, stop - part.start)
            start = stop

    def add(self, part: slice, last: Tensor, following: Tensor) -> None:
        """Add a piece, [n, k], of the `last` correction and of the next one, `following`."""
        products = following * last, following.square(), last.square()
        for tensor, values in self.tensors_in(part):
            self.sums[:, :, tensor] += torch.stack([each[:, values].sum(1) for each in products])

    def result(self, overlap_share: float) -> Tensor:
        """Return the gains, [n, tensors]: (⟨next, last⟩ / max(‖next‖², ‖last‖²))², or 0 if the two
        corrections oppose each other.

        The gain is at least `overlap_share`, the fraction of a turn's steps that are taken during
        the exchange. Those steps begin at the drifted, unmixed model, and their gradients alternate
        from turn to turn. So the corrections disagree, although only they can end the drift.
        """
        agreement = self.sums[0] / self.sums[1:].amax(0)
        return agreement.nan_to_num(0).relu().square().clamp(min=overlap_share).clamp(max=MAX_GAIN)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of the tests of the whole model."""

    beta: Tensor  # [n, 1]
    cosine: Tensor  # between this round's mean gradient and the last one; 0 at first. [n]
    memory: Memory  # what the next round's tests need


def judge_model(
    memory: Memory, *, start: Tensor, momentum: Tensor, mean_gradient: Tensor
) -> Verdict:
    """Compute beta from s sampled weights; each tensor is [n, s]. `start` and `momentum` are the
    weights and the momentum at the beginning of the round.
    """

    def last(name: str, default: Tensor) -> Tensor:
        """Return what the previous round's tests have stored under `name`."""
        return memory.get(name, default).cpu()

    # `ascent` is positive if the loss rises along the last move. `retreat` is positive if it rises
    # along the way from the `past` model to the current one.
    past = last("past", start)
    ascent = _opposition(mean_gradient, momentum)
    retreat = _opposition(mean_gradient, start - past)
    descent = -torch.minimum(ascent, retreat)
    change = DESCENT_RISE * descent.relu() - DESCENT_FALL * ascent.relu()
    descent_limit = (last("limit", torch.zeros(1)) + change).clamp(0, MAX_BETA)

    last_gradient = last("mean_gradient", mean_gradient)
    arrival_limit = _ratio(mean_gradient, last_gradient).square()

    # The limit is lowered only if the previous round was a retreat too.
    is_retreating = torch.minimum(retreat, last("retreat", retreat)) > RETREAT
    retreat_limit = last("beta_limit", torch.tensor(MAX_BETA))
    retreat_limit = torch.where(is_retreating, BACK_OFF * retreat_limit, retreat_limit + RECOVERY)
    retreat_limit = retreat_limit.clamp(max=MAX_BETA)
    earlier = last("mean_gradient", torch.zeros_like(mean_gradient))
    return Verdict(
        cosine=torch.cosine_similarity(mean_gradient, earlier, eps=1e-18).nan_to_num(0),
        beta=descent_limit.minimum(arrival_limit).minimum(retreat_limit),
        memory={
            "limit": descent_limit,
            "mean_gradient": mean_gradient,
            "past": past.lerp(start, 1 / PAST_ROUNDS),
            "retreat": retreat,
            "beta_limit": retreat_limit,
        },
    )


def _ratio(values: Tensor, others: Tensor) -> Tensor:
    """Return min(1, ‖values‖ / ‖others‖) for each row, [n, 1]; 0 if both norms are 0."""
    ratio: Tensor = values.norm(dim=1, keepdim=True) / others.norm(dim=1, keepdim=True)
    return ratio.nan_to_num(0).clamp(max=1)


def _opposition(gradient: Tensor, move: Tensor) -> Tensor:
    """Measure whether the loss rises along a move, [n, 1]: 1 if it does so along every weight's
    part of the move, and −1 if it falls along every one."""
    slopes = gradient * move
    return (slopes.sum(1, keepdim=True) / slopes.abs().sum(1, keepdim=True)).nan_to_num(0)
