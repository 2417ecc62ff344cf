"""Which figures the results show, and with how many digits."""

from __future__ import annotations

import numpy as np

from learner.statistics.computation import Integers
from learner.statistics.rows import Mask

NORMAL_95 = 1.959963984540054  # standard errors on each side of a 95 % interval


def rounded(value: float, digits: int = 8) -> float:
    """Without the last bits, in which the machines' exp and log differ."""
    return float(f"{value:.{digits}g}")


def is_small(counts: Integers, least: int) -> Mask:
    """Which counts are of too few patients. Zero tells of nobody."""
    return (counts > 0) & (counts < least)


def withheld_lines(counts: Integers, least: int, already: Mask | None = None) -> Mask:
    """Which lines of a table [lines, groups] to withhold, if each group's sum is known.

    These are the lines with a small cell, and then the smallest others, until the withheld cells
    of each group add up to `least`. So no subtraction gives a small cell."""
    hidden: Mask = np.any(is_small(counts, least), axis=1)
    if already is not None:
        hidden |= already
    while hidden.any():
        is_short = counts[hidden].sum(0) < least
        useful = np.flatnonzero(~hidden & counts[:, is_short].any(1))
        if not len(useful):
            break
        hidden[useful[counts[useful].sum(1).argmin()]] = True
    return hidden
