"""Totals of float64 arrays, in fixed point.

A number is written as three integers, the digits of a very large base. That covers the range of
statistics in one total, and the sites need not agree on a scale, which would reveal their largest
values. The result has the same bits at every site, so it may decide what comes next.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import ArrayLike, NDArray

from learner.statistics.computation import Computation

Floats = NDArray[np.float64]

# A digit has 56 bits, so those of 64 sites fit an int64. The first has 48, and room for a mark.
UNITS = (2.0**40, 2.0**-16, 2.0**-72)
LARGEST = 2.0**48 * UNITS[0]
INVALID = 1 << 56


def total_of_floats(terms: ArrayLike) -> Computation[Floats]:
    """The total over the sites, of the same shape. Each term is rounded to 2e-22. Where a site's
    term is not finite or beyond ±3e26, all sites get NaN."""
    values = np.asarray(terms, np.float64)
    is_valid = np.abs(values.ravel()) < LARGEST
    rest = np.where(is_valid, values.ravel(), 0.0)
    digits = np.empty((len(UNITS), values.size), np.int64)
    for place, unit in enumerate(UNITS):
        digits[place] = np.rint(rest / unit)
        rest -= digits[place] * unit
    digits[0, ~is_valid] = INVALID
    high, middle, low = (yield digits.ravel()).reshape(digits.shape)
    total = high * UNITS[0] + middle * UNITS[1] + low * UNITS[2]
    return np.where(high < INVALID // 2, total, np.nan).reshape(values.shape)


def totals_of_floats(*terms: ArrayLike) -> Computation[list[Floats]]:
    """The same for several arrays, in one total."""
    arrays = [np.asarray(one, np.float64) for one in terms]
    total = yield from total_of_floats(np.concatenate([one.ravel() for one in arrays]))
    parts = np.split(total, np.cumsum([one.size for one in arrays])[:-1])
    return [part.reshape(one.shape) for part, one in zip(parts, arrays, strict=True)]
