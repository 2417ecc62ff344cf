"""Aggregators that treat each coordinate separately.

A mean is computed as Σ (x/k) and not as (Σ x)/k, so that huge finite values do not overflow.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from learner.aggregation.aggregator import Aggregator
from learner.aggregation.distances import combine
from learner.aggregation.order import by_columns


@dataclass(frozen=True)
class Average(Aggregator):
    """The mean, (1/n) Σ x_i. Not robust: a single vector can move it anywhere."""

    def of(self, vectors: Tensor, round: int) -> Tensor:
        return combine(torch.full((len(vectors),), 1 / len(vectors)), vectors)


@dataclass(frozen=True)
class Median(Aggregator):
    """The median of each coordinate; for an even n the mean of the two middle values.

    Tolerates f < n/2 (Yin, Chen, Kannan and Bartlett, "Byzantine-robust distributed
    learning: towards optimal statistical rates", ICML 2018).
    """

    def of(self, vectors: Tensor, round: int) -> Tensor:
        count = len(vectors)
        return by_columns(vectors, (count - 1) // 2, count // 2 + 1, _mean_of_rows)


@dataclass(frozen=True)
class TrMean(Aggregator):
    """The trimmed mean: the mean of each coordinate without its f largest and f smallest values.

    Tolerates f < n/2 (Yin et al., ICML 2018, as Median).
    """

    f: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        if not self.f:
            return Average().of(vectors, round)
        return by_columns(vectors, self.f, len(vectors) - self.f, _mean_of_rows)


@dataclass(frozen=True)
class Meamed(Aggregator):
    """The mean around the median: the mean of each coordinate's n − f values nearest to its median.

    Tolerates f < n/2 (Xie, Koyejo and Gupta, "Generalized Byzantine-tolerant SGD", 2018). Of two
    values equally far from the median, below and above, it takes the lower.
    """

    f: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        if not self.f:
            return Average().of(vectors, round)
        return by_columns(vectors, 0, len(vectors), self._around_median)

    def _around_median(self, rows: list[Tensor], out: Tensor) -> None:
        """The mean of the n − f values nearest to the median, given sorted rows.

        These values are a window of n − f adjacent rows. Every such window has the middle rows
        f … n − f − 1. Of two rows that are n − f apart it has exactly one: the one that is nearer
        to the median. For n = 5 and f = 2, it has row 2, row 0 or 3, and row 1 or 4.
        """
        f = self.f
        count = len(rows)
        kept_count = len(rows) - self.f
        median = torch.empty_like(rows[0])
        _mean_of_rows(rows[(count - 1) // 2 : count // 2 + 1], median)
        _mean_of_rows(rows[f:kept_count], out)
        out.mul_((kept_count - f) / kept_count)
        for low, high in zip(rows[:f], rows[kept_count:], strict=True):
            nearer = torch.where(high - median < median - low, high, low)
            out.add_(nearer, alpha=1 / kept_count)


def _mean_of_rows(rows: list[Tensor], out: Tensor) -> None:
    torch.mul(rows[0], 1 / len(rows), out=out)
    for row in rows[1:]:
        out.add_(row, alpha=1 / len(rows))
