"""Computes the median follow-up: the median of the Kaplan-Meier curve of censoring.

That curve (Schemper and Smith, 1996) takes a censored row as an event, and an event as censored.
It needs little beyond the life table of the events. Between two events, rows leave only by
censoring, so the curve falls by the ratio of the numbers at risk, whenever those rows leave. The
sites therefore add only:

- how many rows are censored at the very times of the grid, for all curves together;
- how many are followed beyond a few times in the one gap of the grid that has the median.

The median is one row's time, so it is withheld if the censored patients are exposed. Neither total
is sent then, and the life table gives a lower bound.
"""

from __future__ import annotations

import math

import numpy as np

from gossipd_study.answer.descriptions import FollowUp
from gossipd_study.statistics.computation import Computation, Group, Integers
from gossipd_study.statistics.disclosure import exposed
from gossipd_study.statistics.exact_search import numbers_at_ranks
from gossipd_study.statistics.figures import rounded
from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.life_table import TOLERANCE, LifeTable
from gossipd_study.statistics.shown_curves import Grid


def median_follow_up(
    censored_times: Floats, censored_patients: int, table: LifeTable, grid: Grid, group: Group
) -> Computation[FollowUp]:
    """Compute the median follow-up from this site's censored rows.

    `table` is that of all sites and curves."""
    (is_exposed,) = yield from exposed([[censored_patients]], group)
    if is_exposed:
        return FollowUp(None, is_withheld=True, at_least=_lower_bound(table, grid, group))
    steps = np.sort(grid.in_steps(censored_times))
    on_grid: Integers = yield (
        np.searchsorted(steps, grid.steps, "right") - np.searchsorted(steps, grid.steps)
    )

    share = 1.0  # of the curve of censoring
    next_at_risk = [*table.at_risk[1:].tolist(), 0]
    for index, at_risk in enumerate(table.at_risk.tolist()):
        share *= 1 - on_grid[index] / max(1, at_risk)
        if share <= 0.5 + TOLERANCE:
            return FollowUp(grid.time(index))
        followed = int(at_risk - table.events[index] - on_grid[index])  # beyond this time
        if not followed:
            break
        # The curve is at one half when no more than so many of these rows are left.
        left = math.floor(followed * (0.5 + TOLERANCE) / share)
        if next_at_risk[index] <= left:
            later = steps[steps > grid.steps[index]]
            step = yield from _step_at_rank(later, followed - left - 1, index, grid)
            return FollowUp(rounded(step * grid.step_length))
        share *= next_at_risk[index] / followed
    return FollowUp(None)


def _lower_bound(table: LifeTable, grid: Grid, group: Group) -> float | None:
    """Return the last tick that is surely not after the median, and has enough rows at risk."""
    # Counting each censored row as if it left after the events of its time only lowers the curve.
    staying = table.at_risk[1:] / np.maximum(1, table.at_risk - table.events)[:-1]
    share_before = np.cumprod([1.0, *staying])
    is_bound = np.isin(grid.steps, grid.ticks[1:]) & (share_before > 0.5 + TOLERANCE)
    indices = np.flatnonzero(is_bound & (table.at_risk >= group.least_records))
    return grid.time(int(indices[-1])) if len(indices) else None


def _step_at_rank(steps: Floats, rank: int, index: int, grid: Grid) -> Computation[float]:
    """Return the step with this rank, from 0. It lies in the gap that follows the grid's `index`.

    Each total is a single count: the search doubles its range, and then halves it."""
    if grid.is_exact:
        numbers = yield from numbers_at_ranks([steps], np.array([[rank]]))
        return float(numbers[0, 0])

    def is_reached(step: int) -> Computation[bool]:
        (count,) = yield np.array([(steps <= float(step)).sum()], np.int64)
        return bool(count > rank)

    low = int(grid.steps[index])
    if index + 1 < len(grid.steps):
        high = int(grid.steps[index + 1]) - 1
    else:
        high = 2 * low + 1
        while not (yield from is_reached(high)):
            low = high
            high *= 2
    while high - low > 1:
        middle = (low + high) // 2
        if (yield from is_reached(middle)):
            high = middle
        else:
            low = middle
    return high
