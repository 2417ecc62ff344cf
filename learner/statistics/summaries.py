"""Means, deviations and quartiles of numbers that lie at several sites."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal

import numpy as np

from learner.statistics.computation import Computation
from learner.statistics.fixed_point import Floats, total_of_floats
from learner.statistics.rows import Variable

QUARTILES = np.array([0.25, 0.5, 0.75])
REACH = 3  # deviations from the mean, within which the numbers beside a quartile lie (Cantelli)
# Each total narrows the search to one of PARTS. More parts need fewer totals, and reveal more.
PARTS, SEARCHES = 16, 7


@dataclass(frozen=True, slots=True)
class Moments:
    """Of all sites' numbers. The `deviation` is NaN if they are too large for a total."""

    count: int
    mean: float
    deviation: float


def moments(samples: Sequence[Variable]) -> Computation[list[Moments]]:
    """Of each sample. The squares are taken around the mean, so that no digits cancel."""
    if not samples:
        return []
    units = np.array([one.column.log_around or one.column.spread or 1.0 for one in samples])
    with np.errstate(all="ignore"):
        known = [_known(one) / unit for one, unit in zip(samples, units, strict=True)]
        own = [(len(values), values.sum()) for values in known]
    counts, sums = (yield from total_of_floats(own)).T
    means = sums / np.maximum(counts, 1)
    with np.errstate(all="ignore"):
        squares = [np.square(one - mean).sum() for one, mean in zip(known, means, strict=True)]
    deviations = np.sqrt((yield from total_of_floats(squares)) / np.maximum(counts - 1, 1))
    found = zip(counts, means * units, deviations * units, strict=True)
    return [Moments(int(count), float(mean), float(spread)) for count, mean, spread in found]


def quartiles(samples: Sequence[Variable], known: Sequence[Moments]) -> Computation[Floats]:
    """[samples, 3], as numpy and R interpolate them, to a millionth of the deviation.

    The numbers are rounded to a decimal grid. For each of the two numbers beside a quartile, the
    sites count their numbers below some bounds, and go on between two of these."""
    if not samples:
        return np.zeros((0, len(QUARTILES)))
    steps = np.array([_grid_step(one) for one in known])
    means, reach = np.array([(one.mean, REACH * one.deviation) for one in known]).T / steps
    own = [np.sort(np.rint(_known(one) / step)) for one, step in zip(samples, steps, strict=True)]
    places = np.outer([one.count - 1 for one in known], QUARTILES)
    ranks = np.stack([np.floor(places), np.ceil(places)], -1)  # [samples, 3, 2]
    low = np.floor(means - reach - 1)[:, None, None] + np.zeros_like(ranks)
    width = np.ceil(2 * reach + 4)[:, None, None]
    while (width > 1).any():
        width = np.ceil(width / PARTS)
        bounds = low[..., None] + width[..., None] * np.arange(1, PARTS)
        below = yield np.ravel([np.searchsorted(*pair) for pair in zip(own, bounds, strict=True)])
        low += width * (below.reshape(bounds.shape) <= ranks[..., None]).sum(-1)
    found: Floats = (low[..., 0] + places % 1 * (low[..., 1] - low[..., 0])) * steps[:, None]
    return found


def _known(sample: Variable) -> Floats:
    return sample.values[~np.isnan(sample.values)]


def _grid_step(known: Moments) -> float:
    finest = max(2 * REACH * known.deviation / PARTS**SEARCHES, abs(known.mean) * 1e-14)
    return float(f"1e{Decimal(finest).adjusted() + 1}")  # log10 may differ between machines
