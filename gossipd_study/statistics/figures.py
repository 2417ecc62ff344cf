"""Rounds the figures of a study's results, and decides which counts to withhold.

A count of only a few patients could identify them, so the results withhold counts below
`min_records`. They also withhold further counts if a reader could otherwise get a small one by
subtraction. Statistical offices call this primary and secondary cell suppression.
"""

from __future__ import annotations

import numpy as np

from gossipd_study.answer.descriptions import FULL_DIGITS
from gossipd_study.statistics.computation import Integers
from gossipd_study.statistics.rows import Mask

NORMAL_95 = 1.959963984540054  # standard errors on each side of a 95 % interval


def rounded(value: float, digits: int = FULL_DIGITS) -> float:
    """Round to significant `digits`, so that all sites agree although their exp and log differ."""
    return float(f"{value:.{digits}g}")


def is_small(counts: Integers, min_records: int) -> Mask:
    """Mark the counts that are too small to show. Zero may be shown: it identifies no patient."""
    return (counts > 0) & (counts < min_records)


def withheld_lines(counts: Integers, min_records: int, already: Mask | None = None) -> Mask:
    """Choose the lines to withhold from a table [lines, columns] whose column sums are public.

    These are the lines with a small cell, and those `already` withheld. The smallest other lines
    are added until the withheld cells of each column sum to at least `min_records`."""
    withheld: Mask = np.any(is_small(counts, min_records), axis=1)
    if already is not None:
        withheld |= already
    while withheld.any():
        exposed_columns = counts[withheld].sum(axis=0) < min_records
        would_help = counts[:, exposed_columns].any(axis=1)
        candidates = np.flatnonzero(would_help & ~withheld)
        if len(candidates) == 0:
            break
        smallest = candidates[counts[candidates].sum(axis=1).argmin()]
        withheld[smallest] = True
    return withheld
