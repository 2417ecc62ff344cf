"""Remove messages with NaN or infinity before mixing.

Messages of a wrong length or round, and duplicates, are already refused by the daemon
(`daemon.job.exchange.inbox`).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from learner.aggregation.mean import finite_rows


@dataclass(frozen=True, slots=True)
class Guarded:
    """The finite messages, float32 [k, m], and their weights. `passed` and `rejected` are row
    indices in the input; `dropped` is the total weight of the rejected rows."""

    received: Tensor
    weights: list[float]
    passed: list[int]
    rejected: list[int]
    dropped: float


def guard(received: Tensor, weights: Sequence[float]) -> Guarded:
    """Split the rows of [n, m] into finite and rejected ones."""
    finite = finite_rows(received)
    passed = [row for row, good in enumerate(finite) if good]
    rejected = [row for row, good in enumerate(finite) if not good]
    if rejected:
        received = received[torch.tensor(passed, dtype=torch.long)]
    kept = [weights[row] for row in passed]
    return Guarded(received, kept, passed, rejected, math.fsum(weights[row] for row in rejected))
