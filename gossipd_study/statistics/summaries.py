"""Computes means, standard deviations and quartiles of numbers that are spread over several sites.

A *sample* is one numeric column, in all rows or in one group of Table 1. All samples are handled at
once, so that they share their totals.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal

import numpy as np

from gossipd_study.answer.descriptions import MAX_EXACT_DIGITS, ROUNDED_DIGITS
from gossipd_study.statistics.computation import Computation, total_of_counts
from gossipd_study.statistics.exact_search import numbers_at_ranks
from gossipd_study.statistics.figures import rounded
from gossipd_study.statistics.fixed_point import Floats, total_of_floats
from gossipd_study.statistics.rows import Variable

QUARTILES = np.array([0.25, 0.5, 0.75])
# The numbers next to a quartile are within so many deviations of the mean (Cantelli's inequality).
MAX_DEVIATIONS = 3
# Each pass of the search splits a range into PARTS. More parts need fewer passes, and reveal more.
PARTS = 16
PASSES = 7
FLOAT_ERROR = 1e-12  # relative; a smaller difference comes from arithmetic, not from the data


@dataclass(frozen=True, slots=True)
class Moments:
    """A sample's size, mean and standard deviation over all sites."""

    count: int
    mean: float
    deviation: float  # NaN if the numbers are too large for a total


@dataclass(frozen=True, slots=True)
class Quartiles:
    """A sample's three quartiles over all sites."""

    values: list[float]
    are_rounded: bool = False


def moments(samples: Sequence[Variable]) -> Computation[list[Moments]]:
    """Compute the moments of each sample over all sites.

    The squares are summed around the mean, in a second total, so that no digits cancel."""
    if not samples:
        return []
    # Totals are in fixed point, so divide by the rough scale that the job gives for each column.
    scales = np.array(
        [sample.column.log_around or sample.column.spread or 1.0 for sample in samples]
    )
    with np.errstate(all="ignore"):
        scaled = [
            sample.known_values() / scale for sample, scale in zip(samples, scales, strict=True)
        ]
        own_sums = [(len(values), values.sum()) for values in scaled]
    totals = yield from total_of_floats(own_sums)
    counts, sums = totals.T
    means = sums / np.maximum(counts, 1)

    with np.errstate(all="ignore"):
        own_squares = [
            np.square(values - mean).sum() for values, mean in zip(scaled, means, strict=True)
        ]
    squares = yield from total_of_floats(own_squares)
    deviations = np.sqrt(squares / np.maximum(counts - 1, 1))
    return [
        Moments(int(count), float(mean), float(deviation))
        for count, mean, deviation in zip(counts, means * scales, deviations * scales, strict=True)
    ]


def quartiles(
    samples: Sequence[Variable], all_moments: Sequence[Moments], *, rounds_long: bool
) -> Computation[list[Quartiles]]:
    """Compute the three quartiles of each sample over all sites.

    As in numpy and R, a quartile is interpolated between the two numbers whose ranks are next to
    it. Each of these is found by a search like bisection: the sites count their numbers below some
    bounds, and go on between the two bounds that enclose the rank. The result is exact to a
    millionth of the deviation.

    A quartile is often one patient's number, and a long number can identify that patient. With
    `rounds_long`, the quartiles of a sample are rounded if any lies next to a long number, or to
    one with more decimals than the search resolves."""
    if not samples:
        return []
    # The search works on integers: each number is rounded to a multiple of its sample's resolution.
    resolutions = np.array([_resolution(sample) for sample in all_moments])
    means = np.array([sample.mean for sample in all_moments]) / resolutions
    radii = np.array([MAX_DEVIATIONS * sample.deviation for sample in all_moments]) / resolutions
    own_sorted = [
        np.sort(np.rint(sample.known_values() / resolution))
        for sample, resolution in zip(samples, resolutions, strict=True)
    ]

    positions = np.outer([sample.count - 1 for sample in all_moments], QUARTILES)  # [samples, 3]
    ranks = np.stack([np.floor(positions), np.ceil(positions)], -1)  # [samples, 3, 2]
    # The number with each rank lies in [low, low + width). The margins allow for rounding.
    low = np.floor(means - radii - 1)[:, None, None] + np.zeros_like(ranks)
    width = np.ceil(2 * radii + 4)[:, None, None]
    while (width > 1).any():
        width = np.ceil(width / PARTS)
        bounds = low[..., None] + width[..., None] * np.arange(1, PARTS)
        own_below = [
            np.searchsorted(values, sample_bounds)
            for values, sample_bounds in zip(own_sorted, bounds, strict=True)
        ]
        below = yield from total_of_counts(np.stack(own_below))  # [samples, 3, 2, PARTS − 1]
        bounds_passed = (below <= ranks[..., None]).sum(-1)
        low += width * bounds_passed

    lower = low[..., 0]
    upper = low[..., 1]
    fractions = positions % 1
    interpolated: Floats = (lower + fractions * (upper - lower)) * resolutions[:, None]
    unresolved = np.zeros(len(samples), np.int64)
    if rounds_long:
        unresolved = yield np.array(list(map(_is_unresolved, samples, resolutions, low)), np.int64)
    results = []
    for values, neighbours, is_unresolved in zip(
        interpolated.tolist(), low, unresolved, strict=True
    ):
        digits = max(len(str(abs(int(number))).rstrip("0")) for number in neighbours.flat)
        if rounds_long and (digits > MAX_EXACT_DIGITS or is_unresolved):
            short = [rounded(value, ROUNDED_DIGITS) for value in values]
            results.append(Quartiles(short, are_rounded=True))
        else:
            results.append(Quartiles(values))
    return results


def exact_quartiles(
    samples: Sequence[Variable], all_moments: Sequence[Moments]
) -> Computation[list[Quartiles]]:
    """Compute the quartiles as `quartiles` does, but from the numbers with all their digits."""
    if not samples:
        return []
    positions = np.outer([sample.count - 1 for sample in all_moments], QUARTILES)
    ranks = np.hstack([np.floor(positions), np.ceil(positions)]).astype(np.int64)
    numbers = yield from numbers_at_ranks([sample.known_values() for sample in samples], ranks)
    lower, upper = np.hsplit(numbers, 2)
    return [Quartiles(values) for values in (lower + positions % 1 * (upper - lower)).tolist()]


def _is_unresolved(sample: Variable, resolution: float, neighbours: Floats) -> bool:
    """Whether the search has rounded a number of this site that lies next to a quartile.

    That happens to short numbers too, if an extreme one makes the deviation huge."""
    multiples = sample.known_values() / resolution
    multiples = multiples[np.isin(np.rint(multiples), neighbours)]
    return not np.allclose(np.rint(multiples), multiples, rtol=FLOAT_ERROR, atol=0)


def _resolution(sample: Moments) -> float:
    """Return the smallest power of ten that PASSES passes, and float64, can resolve."""
    searchable = 2 * MAX_DEVIATIONS * sample.deviation / PARTS**PASSES
    representable = abs(sample.mean) * 1e-14
    # Unlike log10, Decimal gives the same exponent on all machines.
    exponent = Decimal(max(searchable, representable)).adjusted() + 1
    return float(f"1e{exponent}")
