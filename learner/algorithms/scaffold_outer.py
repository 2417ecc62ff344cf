"""The outer rule of `scaffold`: how far a turn moves the model. It is the same for all optimizers.

Theory of operation. With u the mean change that the owners' steps have made, the model x moves by

    m = lookahead + s·u

The *damping* s shortens the change. It falls while the model *swings*, which means that the mean
tracker G opposes that of the turn before. The further the owners drift apart, the better the two
must agree. The momentum returns the speed that the damping and the owners' disagreement take
(compare Jhunjhunwala, Wang & Joshi, "FedExP", 2023), so owners who agree get plain averaging:

    agreement   r = min(1, ‖G‖² / geometric mean of the owners' ‖tracker‖²)
    drift       δ = min(0.5, ‖u‖·√(1/r − 1) / ‖x‖)
    damping     s ← clamp(s·exp(0.3·(cos(G, last G) + 0.3·(1 − 2δ))), 0.3, 1)
    momentum    β = min(0.8, 1 − s·r)·(1 − 2δ)

The next lookahead is β·m for each weight with G·m < 0. Elsewhere the move has led uphill, and the
weight's momentum restarts (O'Donoghue & Candès, "Adaptive restart", 2015).

Rules kept here:
- all evidence comes from the messages, so it needs no loss, and nothing further leaves a peer;
- each owner shortens its own change before it sends it, so the optimizer is left alone.

The constants were chosen on tasks like the first ones of `benchmarks.quality`.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from learner.aggregation.mean import row_norms
from learner.job.damping import UNKNOWN

MIN_DAMPING = 0.3
DAMPING_SPEED = 0.3
# The cosine of two successive mean trackers is a little negative in healthy runs too.
TOLERANCE = 0.3
MAX_BETA = 0.8
# At this drift, there is no momentum: it would kill a deep network's units within the first
# exchanges. A larger drift is usual while weights grow from zero.
MAX_DRIFT = 0.5
MIN_AGREEMENT = 1e-6  # avoids a division by zero


@dataclass(frozen=True, slots=True)
class Evidence:
    """What an exchange has shown to each of n peers. The vectors are samples of k weights."""

    is_usable: Tensor  # whether the mean tracker has a partner's, and none that is huge, [n, 1]
    agreement: Tensor  # r, [n, 1]
    mean_tracker: Tensor  # G, [n, k]; zeros where it is not usable
    last_mean_tracker: Tensor  # G of the exchange before, or zeros if that is not known
    steps_move: Tensor  # the model's move without the lookahead, s·u, [n, k]
    model: Tensor  # x after the exchange, [n, k]


def agreement_of(mean_norm: Tensor, typical_norm: Tensor) -> Tensor:
    """Return 1 if the owners' trackers are equal, and nearly 0 if they cancel each other."""
    return (mean_norm / typical_norm).square().nan_to_num(1).clamp(MIN_AGREEMENT, 1)


def next_damping_and_beta(
    damping: Tensor, evidence: Evidence, *, overlap_share: float
) -> tuple[Tensor, Tensor]:
    """Return s and β for the next turn, each [n, 1]. `damping` is the partners' agreed s."""
    is_unknown = damping == UNKNOWN
    damping = damping.masked_fill(is_unknown, 1.0)

    # δ estimates how far the owners' models were from their mean, as a share of its norm.
    steps_length = row_norms(evidence.steps_move) / damping.clamp(MIN_DAMPING, 1)
    drift = steps_length * (1 / evidence.agreement - 1).sqrt() / row_norms(evidence.model)
    closeness = 1 - drift.nan_to_num(0).clamp(max=MAX_DRIFT) / MAX_DRIFT

    # With an overlap, the steps react to a swing later, so tolerate less.
    tolerance = TOLERANCE * (closeness - overlap_share)
    trackers = evidence.mean_tracker.double(), evidence.last_mean_tracker.double()
    cosine = (trackers[0] * trackers[1]).sum(1, keepdim=True)
    cosine /= row_norms(trackers[0]) * row_norms(trackers[1])
    # Without two mean trackers to compare, the cosine is NaN. The damping then recovers.
    steadiness = (cosine.to(drift.dtype) + tolerance).nan_to_num(TOLERANCE)
    damping = (damping * (DAMPING_SPEED * steadiness).exp()).clamp(MIN_DAMPING, 1)

    beta = (1 - damping * evidence.agreement).clamp(max=MAX_BETA) * closeness
    stays_unknown = is_unknown & ~evidence.is_usable
    return damping.masked_fill(stays_unknown, UNKNOWN), beta * evidence.is_usable


def shorten(
    weights: Tensor, *, start: Tensor, lookahead: Tensor, gradient: Tensor | None, damping: Tensor
) -> None:
    """Multiply the steps' change by `damping`, [n, 1], in place. The other tensors are [n, k].

    `weights` are those after the turn, `start` those before it, and `gradient` is the turn's mean
    gradient, if that is known. Two rules keep what a script holds still:
    - a result lies between the two values that the script has had. So a value that the turn has not
      changed stays, and so does every bound that a script clamps to;
    - a new zero stays, and so does the change of a value without any gradient. The script has
      set that value itself, or trains it by sparse gradients, which get no momentum in return.
    """
    shortened = (start + lookahead).lerp_(weights, damping)
    shortened.clamp_(torch.minimum(start, weights), torch.maximum(start, weights))
    # Masks are 0 or 1 in a float dtype: on the CPU, `where` takes several times as long.
    is_from_steps = weights.sign()
    if gradient is not None:
        is_from_steps *= gradient.sign()
    weights.lerp_(shortened, is_from_steps.abs_())  # exact for 0 and 1
