"""Decides what the results show of a survival curve that `kaplan_meier` has counted.

A full curve would show the time of each patient's event. So a *coarsened* curve has points only at
the ticks and at some regular times between them, and withholds (as None) every figure from which a
count below `min_records` would follow. Its last step takes in all remaining events and ends at the
next tick, so that the curve reaches its end without telling the time of the last event.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np

from gossipd.messages import Message
from gossipd_study.answer.descriptions import COARSE_DIGITS, FULL_DIGITS, Curve, Point
from gossipd_study.statistics.computation import Integers
from gossipd_study.statistics.figures import is_small, rounded
from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.life_table import LifeTable

POINTS_PER_TICK = 10  # into how many parts the points for drawing divide the gap between two ticks
ROUNDING = 1e-12  # relative tolerance, so that a float error does not round a time up by a step


def in_steps(times: Floats, step_length: float, *, is_exact: bool = False) -> Floats:
    """Convert times to numbers of steps, which are rounded up unless they are to be exact."""
    with np.errstate(over="ignore"):
        steps = times / step_length
    if not is_exact:
        return np.ceil(steps * (1 - ROUNDING))
    whole = np.rint(steps)
    return np.where(np.isclose(steps, whole, rtol=ROUNDING, atol=0), whole, steps)


@dataclass(frozen=True, slots=True)
class Grid:
    """The times at which all sites count."""

    step_length: float  # in the unit of the time column
    steps: Integers | Floats  # the times as rising numbers of steps
    ticks: Integers  # as numbers of steps; the last one may lie beyond `steps`
    is_exact: bool = False  # whether times keep their fractions of a step

    def in_steps(self, times: Floats) -> Floats:
        """Convert times to numbers of steps."""
        return in_steps(times, self.step_length, is_exact=self.is_exact)

    def time(self, index: int) -> float:
        """Return a time of the grid in the unit of the time column."""
        return rounded(float(self.steps[index]) * self.step_length)

    def last_indices(self, steps: Integers) -> Integers:
        """Return the index of the grid's last time up to each of these numbers of steps."""
        return np.searchsorted(self.steps, steps, "right") - 1


@dataclass(frozen=True, slots=True)
class Level:
    """The counts over all sites for one value of the grouping column."""

    index: int
    name: str
    rows: int
    patients: int
    events: int
    hides_rows: bool  # whether the results withhold `rows`
    hides_events: bool


def shown_curve(
    level: Level,
    table: LifeTable,
    grid: Grid,
    notes: list[Message],
    *,
    at_ticks: Integers,
    min_records: int,
    is_coarsened: bool,
) -> Curve:
    """Turn the life table of all sites into the curve that the results may show.

    `at_ticks` has the numbers at risk at the ticks. Beside 0.3.0 it can lack the last one."""
    # The threshold counts patients, and the table counts rows. Scale by the mean rows per patient.
    min_rows = math.ceil(min_records * level.rows / level.patients) if min_records > 1 else 1

    is_median_withheld = 0 < int(table.events.sum()) < min_rows
    median, low, high = (
        None if index is None or is_median_withheld else grid.time(index)
        for index in table.median_indices()
    )
    if low is not None and not _may_show_median_interval(table, min_rows):
        low = None
        high = None
        if median is not None:
            text = f"The median of {level.name} has no interval: too few records bound it."
            notes.append(Message(text))

    # Numbers at risk, many digits and many points would each reveal a withheld size.
    digits = COARSE_DIGITS if level.hides_rows else FULL_DIGITS
    points = _points_at_ticks(
        table, grid, at_ticks, min_rows, digits=digits, is_coarsened=is_coarsened
    )
    if level.hides_rows:
        points = [replace(point, at_risk=None) for point in points]
        between = []
    elif is_coarsened:
        between = _points_between_ticks(table, grid, min_rows)
    else:
        between = _all_steps(table, grid)
    return Curve(
        value=level.name,
        records=None if level.hides_rows else level.rows,
        events=None if level.hides_events else level.events,
        median=median,
        points=points,
        is_median_withheld=is_median_withheld,
        median_low=low,
        median_high=high,
        between=between,
        digits=digits,
    )


def _may_show_median_interval(table: LifeTable, min_rows: int) -> bool:
    """Whether neither end of the interval is the time of one of the first or last few patients."""
    _, low, high = table.median_indices()
    events_so_far = np.cumsum(table.events)
    for index in (low, high):
        if index is not None and min(events_so_far[index], table.at_risk[index]) < min_rows:
            return False
    return True


def _points_at_ticks(
    table: LifeTable,
    grid: Grid,
    at_ticks: Integers,
    min_rows: int,
    *,
    digits: int,
    is_coarsened: bool,
) -> list[Point]:
    """Return the survival and the number at risk at each tick, where they may be shown."""
    indices = grid.last_indices(grid.ticks)
    estimates = table.survival_with_interval()[:, indices]
    row_count = int(table.at_risk[0])
    events_so_far = np.cumsum(table.events)[indices]
    shows_survival = _safe_to_show(events_so_far, int(table.events.sum()), min_rows)
    shows_at_risk = _safe_to_show(row_count - at_ticks, row_count, min_rows)
    has_new_events = np.diff(events_so_far, prepend=0) > 0

    points = []
    for tick, step in enumerate(grid.ticks):
        time = rounded(step * grid.step_length)
        is_counted = tick < len(at_ticks)
        at_risk = int(at_ticks[tick]) if is_counted and shows_at_risk[tick] else None
        is_followed = is_counted and at_ticks[tick] >= min_rows
        ends_step = is_coarsened and has_new_events[tick]
        if shows_survival[tick] and (is_followed or ends_step):
            survival, low, high = (rounded(value, digits) for value in estimates[:, tick])
            points.append(Point(time, at_risk, survival, low, high))
        else:
            points.append(Point(time, at_risk))
    return points


def _points_between_ticks(table: LifeTable, grid: Grid, min_rows: int) -> list[Point]:
    """Return further points for drawing, each at least `min_rows` events from every shown point."""
    if len(grid.ticks) < 2:
        return []
    estimates = table.survival_with_interval()
    events_so_far = np.cumsum(table.events)
    event_count = int(events_so_far[-1])
    tick_counts = events_so_far[grid.last_indices(grid.ticks)]
    shown_counts = [0, event_count, *tick_counts[_safe_to_show(tick_counts, event_count, min_rows)]]

    spacing = max(1, grid.ticks[1] // POINTS_PER_TICK)
    steps = np.arange(spacing, grid.steps[-1], spacing)
    points = []
    for step, index in zip(steps, grid.last_indices(steps), strict=True):
        if min(abs(count - events_so_far[index]) for count in shown_counts) >= min_rows:
            shown_counts.append(events_so_far[index])
            survival, low, high = map(rounded, estimates[:, index])
            points.append(Point(rounded(step * grid.step_length), None, survival, low, high))
    return points


def _all_steps(table: LifeTable, grid: Grid) -> list[Point]:
    """Return a point at each event, and at the grid's last time with a row at risk."""
    estimates = table.survival_with_interval()
    has_point = table.events > 0
    has_point[np.flatnonzero(table.at_risk)[-1]] = True
    points = []
    for index in np.flatnonzero(has_point).tolist():
        survival, low, high = map(rounded, estimates[:, index])
        points.append(Point(grid.time(index), None, survival, low, high))
    return points


def _safe_to_show(running_counts: Integers, final_count: int, min_rows: int) -> list[bool]:
    """Choose which running counts to show, so that no difference between shown counts is small.

    The counts rise from 0 to `final_count`, and a reader is taken to know both ends."""
    last_shown = 0
    decisions = []
    for count in running_counts.tolist():
        differences = np.array([count - last_shown, final_count - count])
        is_safe = count == last_shown or not is_small(differences, min_rows).any()
        decisions.append(is_safe)
        if is_safe:
            last_shown = count
    return decisions
