"""Computes Kaplan-Meier survival curves over all sites, and decides what of them may be shown.

Every site runs this on its own rows. Each `yield` sends a vector and gets back its sum over all
sites (see `computation`). The sites:

- count their rows at each level of the grouping column. A level with enough patients gets a curve;
- round times up to whole *steps*, and agree on a *grid*: the steps in which any site has an event,
  and a few evenly spaced times, the *ticks* (such as 0, 50, 100, … steps);
- count their rows at risk and their events on that grid only, so that the time of a censored row
  does not leave its site. `life_table` turns the sums into curves and tests.

A row is *at risk* until its time. It is *censored* if its follow-up ends then without the event.

A full curve would show the time of each patient's event. So the result has a curve only at the
ticks and at some regular times between them. It withholds (as None) every figure from which a count
below `min_records` would follow. The totals themselves cannot be made coarser, but the result also
withholds the sizes and numbers of events that are exposed (see `disclosure`).
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np

from gossipd.messages import Message
from learner.job.analysis import Analysis
from learner.metadata.descriptions import Curve, Curves, Point
from learner.statistics.computation import (
    Computation,
    Group,
    Integers,
    total_of_counts,
    totals_of_counts,
)
from learner.statistics.disclosure import exposed, too_few
from learner.statistics.figures import is_small, rounded, withheld_lines
from learner.statistics.fixed_point import Floats, totals_of_floats
from learner.statistics.life_table import LifeTable, excess_events, log_rank_test
from learner.statistics.pooling import no_pools, widen_pools
from learner.statistics.rows import Mask, Rows, Variable

MAX_CELLS = 1 << 19  # steps times curves; beyond it, the step is made longer
MAX_TICKS = 12
POINTS_PER_TICK = 10  # into how many parts the points for drawing divide the gap between two ticks
ROUNDING = 1e-12  # relative tolerance, so that a float error does not round a time up by a step


@dataclass(frozen=True, slots=True)
class _Grid:
    """The times at which all sites count."""

    step_length: float  # in the unit of the time column
    steps: Integers  # the times as rising numbers of steps
    ticks: Integers  # the indices of the ticks in `steps`

    def time(self, index: int) -> float:
        """Return a time of the grid in the unit of the time column."""
        return rounded(float(self.steps[index]) * self.step_length)


@dataclass(frozen=True, slots=True)
class _Level:
    """The counts over all sites for one value of the grouping column."""

    index: int
    name: str
    rows: int
    patients: int
    events: int
    hides_rows: bool  # whether the results withhold `rows`
    hides_events: bool


def curves(
    rows: Rows,
    analysis: Analysis,
    group: Group,
    notes: list[Message],
    *,
    is_grouped: bool,
    hides_events: bool,
) -> Computation[Curves]:
    """Compute a curve for each value of the column `statistics.curves_by`, or one for all rows.

    `is_grouped` says that some patients have several rows. Omissions are explained in `notes`.
    `hides_events` withholds each curve's number of events."""
    min_records = group.least_records
    grouping_column = analysis.settings.curves_by
    times = rows.variables[analysis.time].values
    has_event = rows.variables[analysis.outcome].values == 1
    grouping = Variable(rows.variables[analysis.outcome].column, np.zeros(len(rows)), ("all",))
    if grouping_column:
        grouping = rows.variables[grouping_column].as_category()
    level_of_row = grouping.level_indices()

    # Choose the levels that get a curve.
    row_pool, event_pool = yield from _exposed_levels(rows, grouping, has_event, group)
    event_pool = event_pool | hides_events
    if event_pool.any():
        text = "The curves are coarser: some of their counts are withheld"
        notes.append(Message(f"{text}. Otherwise {too_few(min_records)}."))
    *levels, missing = yield from _count_levels(
        rows, grouping, has_event, min_records, row_pool=row_pool, event_pool=event_pool
    )
    left_out = None if grouping_column and missing.hides_rows else missing.rows
    too_small = [level.name for level in levels if 0 < level.patients < min_records]
    if too_small:
        text = f"Curves and test leave out {', '.join(too_small)}: under {min_records} records."
        notes.append(Message(text))
    levels = [level for level in levels if level.patients >= max(1, min_records)]
    if not any(level.events for level in levels):
        notes.append(Message("There are no curves, because none of their rows has the event."))
        return Curves(analysis.time, analysis.time_step, grouping_column, left_out, [])

    # Sum the life tables, [curves, times].
    is_in_curve = np.isin(level_of_row, [level.index for level in levels])
    grid = yield from _agree_on_grid(
        times[has_event & is_in_curve], analysis.time_step, len(levels)
    )
    own_tables = []
    for level in levels:
        is_in_level = level_of_row == level.index
        own_tables.append(_count_on_grid(times[is_in_level], has_event[is_in_level], grid))
    own_at_risk = np.stack([table.at_risk for table in own_tables])
    own_events = np.stack([table.events for table in own_tables])
    at_risk, events = yield from totals_of_counts(own_at_risk, own_events)

    shown = []
    for index, level in enumerate(levels):
        table = LifeTable(at_risk[index], events[index])
        shown.append(_shown_curve(level, table, grid, min_records, notes))

    pooled_test = None
    stratified_test = None  # compares rows only with others of their site
    if len(levels) > 1 and is_grouped:
        notes.append(Message("There is no log-rank test, because rows of one id are dependent."))
    elif len(levels) > 1:
        pooled_test = log_rank_test(*excess_events(at_risk, events))
        excess, covariance = yield from totals_of_floats(*excess_events(own_at_risk, own_events))
        stratified_test = log_rank_test(excess, covariance)
    return Curves(
        analysis.time,
        rounded(grid.step_length),
        grouping_column,
        left_out,
        shown,
        pooled_test,
        stratified_test,
    )


# Counting over the sites.


def _exposed_levels(
    rows: Rows, grouping: Variable, has_event: Mask, group: Group
) -> Computation[tuple[Mask, Mask]]:
    """Mark the levels whose rows, and those whose events, Table 1 would only count together."""
    name = "grouping"
    rows = replace(rows, variables={name: grouping})
    pools = no_pools(rows, [name])
    if not group.checks_parts:
        return pools[name], pools[name]
    strata = [rows.only(has_event), rows.only(~has_event)]
    few_events, few_censored = yield from exposed([[part.patients] for part in strata], group)
    all_levels = ~pools[name]
    if few_events:  # exact steps and numbers at risk would tell their times
        return all_levels, all_levels
    pools = yield from widen_pools([rows], pools, group)
    if few_censored:
        return pools[name], all_levels
    by_outcome = yield from widen_pools(strata, pools, group)
    return pools[name], by_outcome[name]


def _count_levels(
    rows: Rows,
    grouping: Variable,
    has_event: Mask,
    min_records: int,
    *,
    row_pool: Mask,
    event_pool: Mask,
) -> Computation[list[_Level]]:
    """Count each level over all sites. A last entry has the rows whose level is missing."""
    names = (*grouping.levels, "missing")
    # Each level has two cells: censored, and with the event.
    total = yield from total_of_counts(
        rows.count_by_cell(2 * grouping.level_indices() + has_event, 2 * len(names))
    )
    row_counts, patients = total.reshape(2, len(names), 2)  # each [levels, censored and event]
    hides_rows = withheld_lines(patients.sum(1, keepdims=True), min_records, row_pool)
    hides_events = withheld_lines(patients, min_records, hides_rows | event_pool)
    levels = []
    for index, name in enumerate(names):
        censored, events = row_counts[index].tolist()
        level = _Level(
            index,
            name,
            rows=censored + events,
            patients=int(patients[index].sum()),
            events=events,
            hides_rows=bool(hides_rows[index]),
            hides_events=bool(hides_events[index]),
        )
        levels.append(level)
    return levels


def _agree_on_grid(event_times: Floats, step_length: float, curve_count: int) -> Computation[_Grid]:
    """Find the steps in which any site has an event, and add the ticks."""
    # A histogram of the events needs a common size. Count the events beyond each power of two,
    # and lengthen the step until the largest allowed size holds them all.
    histogram_sizes = 2 ** np.arange((MAX_CELLS // curve_count).bit_length())
    while True:
        own_steps = np.sort(_in_steps(event_times, step_length))
        events_beyond = yield len(own_steps) - np.searchsorted(own_steps, histogram_sizes)
        if events_beyond[-1] == 0:
            break
        step_length *= 10
    size = histogram_sizes[events_beyond == 0][0]

    histogram = yield np.bincount(own_steps.astype(np.int64), minlength=size)
    event_steps = np.flatnonzero(histogram)
    last_step = int(event_steps[-1])
    tick_steps = np.arange(0, last_step + 1, _tick_spacing(last_step))
    steps = np.union1d(event_steps, tick_steps)
    return _Grid(step_length, steps, ticks=np.searchsorted(steps, tick_steps))


def _tick_spacing(last_step: int) -> int:
    """Return the smallest of 1, 2, 5, 10, 20, 50, … steps that needs at most MAX_TICKS ticks."""
    power_of_ten = 1
    while True:
        for spacing in (power_of_ten, 2 * power_of_ten, 5 * power_of_ten):
            if last_step < spacing * MAX_TICKS:
                return spacing
        power_of_ten *= 10


def _in_steps(times: Floats, step_length: float) -> Floats:
    """Round times up to whole numbers of steps."""
    with np.errstate(over="ignore"):
        return np.ceil(times / step_length * (1 - ROUNDING))


def _count_on_grid(times: Floats, has_event: Mask, grid: _Grid) -> LifeTable:
    """Build the life table of this site's rows of one curve."""
    steps = _in_steps(times, grid.step_length)
    ended_before = np.searchsorted(np.sort(steps), grid.steps)
    event_indices = np.searchsorted(grid.steps, steps[has_event])
    return LifeTable(
        at_risk=len(steps) - ended_before,
        events=np.bincount(event_indices, minlength=len(grid.steps)),
    )


# Choosing what the results show.


def _shown_curve(
    level: _Level, table: LifeTable, grid: _Grid, min_records: int, notes: list[Message]
) -> Curve:
    """Turn the life table of all sites into the curve that the results may show."""
    # The limit counts patients, and the table counts rows. Scale by the mean rows per patient.
    min_rows = math.ceil(min_records * level.rows / level.patients)

    is_median_withheld = 0 < int(table.events.sum()) < min_rows
    median, low, high = (
        None if index is None or is_median_withheld else grid.time(index)
        for index in table.median_indices()
    )
    if low is not None and not _may_show_median_interval(table, min_rows):
        low = None
        high = None
        text = f"The median of {level.name} has no interval: too few records bound it."
        notes.append(Message(text))
    return Curve(
        value=level.name,
        records=None if level.hides_rows else level.rows,
        events=None if level.hides_events else level.events,
        median=median,
        points=_points_at_ticks(table, grid, min_rows, hides_rows=level.hides_rows),
        is_median_withheld=is_median_withheld,
        median_low=low,
        median_high=high,
        between=[] if level.hides_rows else _points_between_ticks(table, grid, min_rows),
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
    table: LifeTable, grid: _Grid, min_rows: int, *, hides_rows: bool
) -> list[Point]:
    """Return the survival and the number at risk at each tick, where they may be shown.

    A curve that `hides_rows` gets no numbers at risk and few digits: both would reveal its size."""
    estimates = table.survival_with_interval()
    digits = 2 if hides_rows else 8
    row_count = int(table.at_risk[0])
    events_so_far = np.cumsum(table.events)[grid.ticks]
    ended_so_far = row_count - table.at_risk[grid.ticks]
    shows_survival = _safe_to_show(events_so_far, int(table.events.sum()), min_rows)
    shows_at_risk = _safe_to_show(ended_so_far, row_count, min_rows)

    points = []
    for tick, index in enumerate(grid.ticks):
        at_risk = int(table.at_risk[index])
        shown_at_risk = at_risk if shows_at_risk[tick] and not hides_rows else None
        if shows_survival[tick] and at_risk >= max(1, min_rows):
            survival, low, high = (rounded(value, digits) for value in estimates[:, index])
            points.append(Point(grid.time(index), shown_at_risk, survival, low, high))
        else:
            points.append(Point(grid.time(index), shown_at_risk))
    return points


def _points_between_ticks(table: LifeTable, grid: _Grid, min_rows: int) -> list[Point]:
    """Return further points for drawing, each at least `min_rows` events from every shown point."""
    min_rows = max(1, min_rows)
    estimates = table.survival_with_interval()
    events_so_far = np.cumsum(table.events)
    event_count = int(events_so_far[-1])
    tick_counts = events_so_far[grid.ticks]
    shown_counts = [0, event_count, *tick_counts[_safe_to_show(tick_counts, event_count, min_rows)]]

    last_step = int(grid.steps[-1])
    spacing = max(1, _tick_spacing(last_step) // POINTS_PER_TICK)
    points = []
    for step in range(spacing, last_step, spacing):
        index = np.searchsorted(grid.steps, step, "right") - 1  # the last grid time up to `step`
        event_gap = min(abs(count - events_so_far[index]) for count in shown_counts)
        if event_gap >= min_rows and table.at_risk[index + 1] >= min_rows:
            shown_counts.append(events_so_far[index])
            survival, low, high = map(rounded, estimates[:, index])
            points.append(Point(rounded(step * grid.step_length), None, survival, low, high))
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
