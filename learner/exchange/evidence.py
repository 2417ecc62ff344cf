"""Statistical tests of whether a neighbour's model helps or harms, for `influence`.

A *gain* is how much better a held-out record is predicted with the neighbour's model than without.
It is measured in many rounds, always on the same records.

Theory of operation. Gains [rounds, records] have two sources of chance: which records are held out,
which no further round averages out, and what happened in each round. Each has a standard error, by
groups of records and by rounds, and each is widened by Student's t for its own count. Their root
sum of squares is a conservative bound for the mean (Banerjee, Sankhyā 1961).

A run makes any number of tests, of any number of neighbours. Test number m may err with the
probability ERROR_RATE · (1/√m − 1/√(m + 1)). These sum to ERROR_RATE, so the bound holds at all
times and for all neighbours together, however the tests depend on each other.
"""

from __future__ import annotations

import functools
import math
from dataclasses import dataclass

import torch
from torch import Tensor

# Half of the rate that is promised to the owner: means of few skewed gains are not quite normal.
ERROR_RATE = 0.01


@dataclass(frozen=True, slots=True)
class Mean:
    """A mean, and for each source of chance its standard error and its degrees of freedom."""

    value: float
    errors: tuple[tuple[float, int], ...]

    @classmethod
    def of(cls, gains: Tensor, groups: Tensor | None) -> Mean:
        """Compute the mean of gains [rounds, n]. `groups`, int64 [n], has the group of each record.
        With None, the gains are not by record, and the mean holds only for the records at hand."""
        rounds = torch.arange(len(gains))
        errors = [_error(gains.mean(1), rounds)]
        if groups is not None:
            errors.append(_error(gains.mean(0), groups))
        return cls(float(gains.mean()), tuple(errors))

    def bound(self, tail: float) -> float:
        """Return the one-sided confidence margin,
        which chance exceeds with the probability `tail`."""
        if not all(freedom for _, freedom in self.errors):
            return math.inf
        return math.hypot(*(error * student(tail, freedom) for error, freedom in self.errors))


def tail_of_test(number: int) -> float:
    """The probability with which a run's test `number` (from 1) may err."""
    return ERROR_RATE * (1 / math.sqrt(number) - 1 / math.sqrt(number + 1))


@functools.lru_cache(maxsize=256)
def student(tail: float, freedom: int) -> float:
    """The value that Student's t exceeds with the probability `tail` < 0.5. (scipy would take the
    learner longer to import than all its tests take.)"""
    low = 0.0
    high = math.pi / 2
    for _ in range(48):
        angle = (low + high) / 2
        low, high = (angle, high) if _within(angle, freedom) < 1 - 2 * tail else (low, angle)
    return math.sqrt(freedom) * math.tan(high)


def _within(angle: float, freedom: int) -> float:
    """P(|t| < √freedom · tan(angle)), by Abramowitz & Stegun 26.7.3 and 26.7.4."""
    is_odd = freedom % 2
    cosine = math.cos(angle)
    term = cosine if is_odd else 1.0
    total = 0.0
    for power in range(is_odd, freedom - 1, 2):
        total += term
        term *= cosine**2 * (power + 1) / (power + 2)
    total *= math.sin(angle)
    return (angle + total) * 2 / math.pi if is_odd else total


def _error(values: Tensor, groups: Tensor) -> tuple[float, int]:
    """Return the standard error of the mean of values [n] in independent groups, and its degrees of
    freedom. This is the jackknife over groups, which also holds if one group is much larger."""
    _, place, sizes = torch.unique(groups, return_inverse=True, return_counts=True)
    if (count := len(sizes)) < 2:
        return math.inf, 0
    sums = values.new_zeros(count).index_add_(0, place, values - values.mean())
    shifts = sums / (len(values) - sizes)
    return math.sqrt(float(shifts.square().sum()) * (count - 1) / count), count - 1
