"""Sums float64 arrays over the sites of a study.

The sites can add only integers (see `computation`), so each float travels as several integer digits
of a fixed-point number. The result has the same bits at every site, so code may branch on it.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import ArrayLike, NDArray

from gossipd.fixed_point import digits_of, floats_of
from gossipd_study.statistics.computation import Computation

Floats = NDArray[np.float64]


def total_of_floats(terms: ArrayLike) -> Computation[Floats]:
    """Sum an array elementwise over the sites.

    Each term is rounded to 2e-22. Where a site's term is not finite or beyond ±3e26, all sites get
    NaN."""
    digits = digits_of(np.asarray(terms, np.float64))
    total = yield digits.ravel()
    return floats_of(total.reshape(digits.shape))


def totals_of_floats(*terms: ArrayLike) -> Computation[list[Floats]]:
    """Sum several arrays over the sites in one total. Each keeps its shape."""
    arrays = [np.asarray(array, np.float64) for array in terms]
    total = yield from total_of_floats(np.concatenate([array.ravel() for array in arrays]))
    ends = np.cumsum([array.size for array in arrays])
    parts = np.split(total, ends[:-1])
    return [part.reshape(array.shape) for part, array in zip(parts, arrays, strict=True)]
