"""Solves symmetric systems with the same bits on every machine, and finds dependent columns.

LAPACK's last bits depend on the processor. The sweep operator (Goodnight, "A tutorial on the SWEEP
operator", 1979) needs only elementwise arithmetic, which IEEE 754 fixes. So all sites of a study
take the same Newton steps and stop together, without having to exchange their decisions.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.rows import Mask

# A column is linearly dependent on those before it if they leave less than this share of its
# diagonal entry.
MIN_PIVOT_SHARE = 1e-11


@dataclass(frozen=True, slots=True)
class Solution:
    """The solution of A x = b. Dependent columns are dropped, and have zeros in all arrays."""

    x: Floats  # [n]
    inverse: Floats  # of A, [n, n]
    quadratic_form: float  # bᵀ A⁻¹ b
    kept: Mask  # [n], false for the dropped columns
    pivots: Floats  # [n]; the product of the kept ones is the determinant


def solve(matrix: Floats, vector: Floats, min_pivots: Floats | None = None) -> Solution:
    """Solve A x = b for a positive semi-definite `matrix` A [n, n] and a `vector` b [n].

    A column is dropped unless its pivot exceeds its entry in `min_pivots`."""
    size = len(vector)
    if min_pivots is None:
        min_pivots = MIN_PIVOT_SHARE * np.abs(np.diag(matrix))

    # Sweeping all columns of A turns [[A, b], [bᵀ, 0]] into [[−A⁻¹, x], [xᵀ, −bᵀx]].
    table = np.zeros((size + 1, size + 1))
    table[:size, :size] = matrix
    table[size, :size] = vector
    table[:size, size] = vector
    pivots = np.zeros(size)
    for index in range(size):
        row = table[index].copy()
        pivot = table[index, index]
        if pivot > min_pivots[index]:
            table -= np.outer(row, row) / pivot
            table[index, :] = row / pivot
            table[:, index] = row / pivot
            table[index, index] = -1 / pivot
            pivots[index] = pivot
        else:
            table[index, :] = 0
            table[:, index] = 0
    return Solution(
        x=table[size, :size],
        inverse=-table[:size, :size],
        quadratic_form=-float(table[size, size]),
        kept=pivots > 0,
        pivots=pivots,
    )
