"""Totals of float64 arrays, in fixed point.

The result has the same bits at every site, so it may decide what comes next.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import ArrayLike, NDArray

from gossipd.fixed_point import digits_of, floats_of
from learner.statistics.computation import Computation

Floats = NDArray[np.float64]


def total_of_floats(terms: ArrayLike) -> Computation[Floats]:
    """The total over the sites, of the same shape. Each term is rounded to 2e-22. Where a site's
    term is not finite or beyond ±3e26, all sites get NaN."""
    digits = digits_of(np.asarray(terms, np.float64))
    return floats_of((yield digits.ravel()).reshape(digits.shape))


def totals_of_floats(*terms: ArrayLike) -> Computation[list[Floats]]:
    """The same for several arrays, in one total."""
    arrays = [np.asarray(one, np.float64) for one in terms]
    total = yield from total_of_floats(np.concatenate([one.ravel() for one in arrays]))
    parts = np.split(total, np.cumsum([one.size for one in arrays])[:-1])
    return [part.reshape(one.shape) for part, one in zip(parts, arrays, strict=True)]
