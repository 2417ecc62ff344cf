"""Finds single numbers of the sites exactly, for a study whose threshold is 1.

The bits of a float64, read as an integer *key*, can be made to rise with the number. The sites
count their keys by the first four bits, then by the next four, and so on. So sixteen totals give
any number in full, whatever its size.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from gossipd_study.statistics.computation import Computation, Integers, total_of_counts
from gossipd_study.statistics.fixed_point import Floats

Keys = NDArray[np.uint64]

SIGN = np.uint64(1 << 63)
SHIFTS = np.arange(60, -1, -4, dtype=np.uint64)
DIGITS = np.arange(16, dtype=np.uint64)


def numbers_at_ranks(samples: Sequence[Floats], ranks: Integers) -> Computation[Floats]:
    """Return the numbers with these `ranks` [samples, n], from 0, in each sample of all sites."""
    own_keys = [_sorted_keys(values) for values in samples]
    keys = np.zeros(ranks.shape, np.uint64)
    for shift in SHIFTS:
        bounds = keys[..., None] + (DIGITS[1:] << shift)
        own = [np.searchsorted(*pair) for pair in zip(own_keys, bounds, strict=True)]
        below = yield from total_of_counts(np.stack(own))
        keys += (below <= ranks[..., None]).sum(-1).astype(np.uint64) << shift
    return _numbers(keys)


def distinct_numbers(values: Floats, max_terms: int) -> Computation[Floats | None]:
    """Return the rising numbers that any site has; None if a total would exceed `max_terms`."""
    own_keys = _sorted_keys(values)
    keys = np.zeros(1, np.uint64)
    for shift in SHIFTS:
        starts = (keys[:, None] + (DIGITS << shift)).ravel()
        if len(starts) > max_terms:
            return None
        parts = np.searchsorted(starts, own_keys, "right") - 1
        counts = yield np.bincount(parts, minlength=len(starts))
        keys = starts[counts > 0]
    return _numbers(keys)


def _sorted_keys(values: Floats) -> Keys:
    bits = (values + 0.0).view(np.uint64)  # the sum turns −0 into 0
    return np.sort(np.where(bits & SIGN, ~bits, bits | SIGN))


def _numbers(keys: Keys) -> Floats:
    numbers: Floats = np.where(keys & SIGN, keys ^ SIGN, ~keys).view(np.float64)
    return numbers
