"""Statistical tests of whether a neighbour's model helps or harms this peer, for `influence`.

A *gain* is how much better a held-out record is predicted with the neighbour's model than without
it. Gains are measured in many rounds, always on the same records.

Theory of operation. The gains [rounds, records] have two sources of chance. The first is which
records are held out; more rounds do not average that out. The second is what happened in each
round. Each source has its own standard error, over groups of records and over rounds, which is
multiplied by Student's t for its degrees of freedom. The root of the sum of their squares is a
conservative confidence margin for the mean (Banerjee, Sankhyā 1961).

A run makes any number of tests, of any number of neighbours. Test number m may be wrong with the
probability ERROR_RATE · (1/√m − 1/√(m + 1)). These probabilities sum to ERROR_RATE. So the
chance of any wrong test in a run is at most ERROR_RATE, however the tests depend on each other.
"""

from __future__ import annotations

import functools
import math
from dataclasses import dataclass

import torch
from torch import Tensor

# Half of the error rate that is promised to the owner, because the mean of a few skewed gains is
# not quite normally distributed.
ERROR_RATE = 0.01


@dataclass(frozen=True, slots=True)
class Mean:
    """A mean gain with its uncertainty."""

    value: float
    errors: tuple[tuple[float, int], ...]  # (standard error, degrees of freedom) for each source

    @classmethod
    def of(cls, gains: Tensor, groups: Tensor | None) -> Mean:
        """Compute the mean of gains [rounds, n]. `groups`, int64 [n], has the group of each record.
        Pass None for gains of the mean loss; the error then covers only the chance of the rounds.
        """
        rounds = torch.arange(len(gains))
        errors = [_error(gains.mean(1), rounds)]
        if groups is not None:
            errors.append(_error(gains.mean(0), groups))
        return cls(float(gains.mean()), tuple(errors))

    def bound(self, tail: float) -> float:
        """Return the one-sided confidence margin that chance exceeds with probability `tail`."""
        if not all(freedom for _, freedom in self.errors):
            return math.inf
        return math.hypot(*(error * student(tail, freedom) for error, freedom in self.errors))


def tail_of_test(number: int) -> float:
    """The probability with which a run's test `number` (from 1) may err."""
    return ERROR_RATE * (1 / math.sqrt(number) - 1 / math.sqrt(number + 1))


@functools.lru_cache(maxsize=256)
def student(tail: float, freedom: int) -> float:
    """Return the value that Student's t exceeds with the probability `tail` < 0.5, by bisection.
    Importing scipy for this would take longer than all tests of a run.
    """
    # Search for the angle in t = √freedom · tan(angle), because its range is finite.
    low = 0.0
    high = math.pi / 2
    for _ in range(48):
        angle = (low + high) / 2
        if _probability_within(angle, freedom) < 1 - 2 * tail:
            low = angle
        else:
            high = angle
    return math.sqrt(freedom) * math.tan(high)


def _probability_within(angle: float, freedom: int) -> float:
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
    _, group_index, sizes = torch.unique(groups, return_inverse=True, return_counts=True)
    if (count := len(sizes)) < 2:
        return math.inf, 0
    sums = values.new_zeros(count).index_add_(0, group_index, values - values.mean())
    # How far the mean moves if a group is left out, apart from the sign.
    shifts = sums / (len(values) - sizes)
    return math.sqrt(float(shifts.square().sum()) * (count - 1) / count), count - 1
