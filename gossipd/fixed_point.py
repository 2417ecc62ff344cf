"""Converts floats to integers and back, so that a sum over several sites is exact.

Integer addition does not depend on the order of its terms, so every site gets the same bits. A
float is written as three integer *digits*, with the place values in UNITS. Together they cover the
whole range that statistics need. So the sites need not agree on a scale, which would reveal their
largest values.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

# value = digits[0] * UNITS[0] + digits[1] * UNITS[1] + digits[2] * UNITS[2]. A digit has 56 bits,
# so the sum over 64 sites fits an int64. The first digit has only 48 bits, so its sum stays below
# INVALID / 2, unless a site has sent the marker INVALID.
UNITS = (2.0**40, 2.0**-16, 2.0**-72)
LARGEST = 2.0**48 * UNITS[0]
INVALID = 1 << 56


def digits_of(values: NDArray[np.float64]) -> NDArray[np.int64]:
    """Convert floats to digits, int64 [3, *shape], rounded to 2e-22. A value that is not finite or
    is beyond LARGEST gets INVALID as its first digit."""
    is_valid = np.abs(values) < LARGEST
    rest = np.where(is_valid, values, 0.0)
    digits = np.empty((len(UNITS), *values.shape), np.int64)
    for place, unit in enumerate(UNITS):
        digits[place] = np.rint(rest / unit)
        rest -= digits[place] * unit
    digits[0] = np.where(is_valid, digits[0], INVALID)
    return digits


def floats_of(digits: NDArray[np.int64]) -> NDArray[np.float64]:
    """Convert a sum of digits back to floats; NaN where one of its terms was INVALID."""
    high, middle, low = digits
    total = high * UNITS[0] + middle * UNITS[1] + low * UNITS[2]
    return np.where(high < INVALID // 2, total, np.nan)
