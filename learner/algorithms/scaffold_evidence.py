"""Adapts the strength of `scaffold`'s correction and outer momentum, which are both a turn old.

A tensor's *gain* says how well its last correction has foretold the new one. The momentum has one
factor, *beta*, which three tests of the whole model limit:
- it *descends* if the loss falls along most of its last move, or of its way over many rounds. That
  raises a limit from zero. So a learning rate that is too high gets little momentum;
- it *arrives* at an optimum if the mean gradient shrinks. Beta stays below the ratio of its
  squared norms, as in the conjugate gradients of Fletcher and Reeves;
- it *retreats* if the mean gradient leads back to where it was many rounds ago. A GAN's players
  circle like that, although each move goes downhill. That halves a second limit.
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
BACK_OFF = 0.5  # what remains of the retreat limit after a retreat
MAX_BETA = 0.8
# The most by which the descent limit of beta rises and falls in a round. It falls slowly, because
# even with just the right momentum the loss rises slightly along a move.
DESCENT_RISE = 0.75
DESCENT_FALL = 0.1
# A threshold of `_opposition`, which noise seldom reaches. A retreat must last for two rounds.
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
        """Add a piece of both corrections, [n, k]."""
        products = following * last, following.square(), last.square()
        for tensor, values in self.tensors_in(part):
            self.sums[:, :, tensor] += torch.stack([each[:, values].sum(1) for each in products])

    def result(self, overlap_share: float) -> Tensor:
        """Return the gains, [n, tensors].

        Steps during an exchange begin at an owner's drifted model. Their gradients alternate from
        turn to turn until a correction ends that drift, so the gain is at least their fraction of
        the turn's steps.
        """
        agreement = self.sums[0] / self.sums[1:].amax(0)
        return agreement.nan_to_num(0).relu().square().clamp(min=overlap_share).clamp(max=MAX_GAIN)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of the tests of the whole model."""

    beta: Tensor  # [n, 1]
    cosine: Tensor  # of the last two mean gradients, or 0; [n]
    memory: Memory  # what the next round's tests need


def judge_model(
    memory: Memory, *, start: Tensor, momentum: Tensor, mean_gradient: Tensor
) -> Verdict:
    """Run the tests on a sample of the weights; each tensor is [n, s]. `start` and `momentum` are
    the weights and the momentum at the beginning of the round.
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

    # Test 3, retreat. It must be seen both in this round and in the previous round.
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
    """Divide the norms of the rows, [n, 1]; at most 1, and 0 for zeros."""
    ratio: Tensor = values.norm(dim=1, keepdim=True) / others.norm(dim=1, keepdim=True)
    return ratio.nan_to_num(0).clamp(max=1)


def _opposition(gradient: Tensor, move: Tensor) -> Tensor:
    """Measure whether the loss rises along a move, [n, 1]: 1 if it does so along every weight's
    part of the move, and −1 if it falls along every one."""
    slopes = gradient * move
    return (slopes.sum(1, keepdim=True) / slopes.abs().sum(1, keepdim=True)).nan_to_num(0)
