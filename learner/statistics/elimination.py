"""Solves symmetric systems with the same bits on every machine, and finds dependent columns.

LAPACK's last bits depend on the processor. The sweep operator (Goodnight, "A tutorial on the SWEEP
operator", 1979) needs only elementwise arithmetic, which IEEE 754 fixes. So all sites take the same
steps and stop together, without a total in which they agree on it.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from learner.statistics.fixed_point import Floats
from learner.statistics.rows import Mask

DEPENDENT = 1e-11  # a column is, if the columns before it leave less than this share of its square


@dataclass(frozen=True, slots=True)
class Solved:
    """Of A x = b: `square` is b·x, and the product of the `pivots` is the determinant. Columns that
    are not `kept` have zeros."""

    x: Floats
    inverse: Floats
    square: float
    kept: Mask
    pivots: Floats


def solve(matrix: Floats, vector: Floats, least_pivots: Floats | None = None) -> Solved:
    """For a positive semi-definite matrix. A column is kept if its pivot is above the least."""
    size = len(vector)
    least = DEPENDENT * np.abs(np.diag(matrix)) if least_pivots is None else least_pivots
    table = np.zeros((size + 1, size + 1))
    table[:size, :size], table[size, :size], table[:size, size] = matrix, vector, vector
    pivots = np.zeros(size)
    for at in range(size):
        line, pivot = table[at].copy(), table[at, at]
        if pivot > least[at]:
            table -= np.outer(line, line) / pivot
            table[at] = table[:, at] = line / pivot
            table[at, at], pivots[at] = -1 / pivot, pivot
        else:
            table[at] = table[:, at] = 0
    x, inverse = table[size, :size], -table[:size, :size]
    return Solved(x, inverse, -float(table[size, size]), pivots > 0, pivots)
