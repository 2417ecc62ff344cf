"""Removes the neighbours' messages that contain NaN or infinity, before they are averaged.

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
    """The result of `guard`."""

    received: Tensor  # the finite messages, float32 [k, m]
    weights: list[float]  # their weights in the average
    passed: list[int]  # their row indices in the input
    rejected: list[int]  # the row indices of the other messages
    dropped: float  # the total weight of the rejected messages


def guard(received: Tensor, weights: Sequence[float]) -> Guarded:
    """Split the rows of [n, m] into finite and rejected ones."""
    finite = finite_rows(received)
    passed = [row for row, good in enumerate(finite) if good]
    rejected = [row for row, good in enumerate(finite) if not good]
    if rejected:
        received = received[torch.tensor(passed, dtype=torch.long)]
    kept = [weights[row] for row in passed]
    return Guarded(received, kept, passed, rejected, math.fsum(weights[row] for row in rejected))
