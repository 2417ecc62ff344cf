"""Computes Kaplan-Meier survival curves over all sites.

The sites:
- count their rows at each level of the grouping column. A level with enough patients gets a curve;
- round times up to whole *steps*, and agree on a *grid*: the steps in which any site has an event,
  and a few evenly spaced times, the *ticks* (such as 0, 50, 100, … steps);
- count their rows at risk and their events on that grid only, so that the time of a censored row
  does not leave its site. `life_table` turns the sums into curves and tests;
- find the median follow-up (see `reverse_kaplan_meier`).

With the threshold 1, times are not rounded: the grid has the time of each event.

`shown_curves` decides what the results show of the curves. The totals themselves cannot be made
coarser, but the result withholds the sizes and numbers of events that are exposed.
"""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np

from gossipd.messages import Message
from gossipd_study.answer.descriptions import Curves
from gossipd_study.statistics.computation import (
    Computation,
    Group,
    Integers,
    all_agree,
    total_of_counts,
    totals_of_counts,
)
from gossipd_study.statistics.disclosure import exposed, too_few
from gossipd_study.statistics.exact_search import distinct_numbers
from gossipd_study.statistics.figures import rounded, withheld_lines
from gossipd_study.statistics.fixed_point import Floats, totals_of_floats
from gossipd_study.statistics.life_table import LifeTable, excess_events, log_rank_test
from gossipd_study.statistics.pooling import no_pools, widen_pools
from gossipd_study.statistics.reverse_kaplan_meier import median_follow_up
from gossipd_study.statistics.rows import Mask, Rows, Variable
from gossipd_study.statistics.shown_curves import ROUNDING, Grid, Level, in_steps, shown_curve
from gossipd_study.statistics.suppression import suppress
from learner.job.analysis import Analysis
from learner.protocol.totals import MINIMAL_WITHHOLDING

MAX_CELLS = 1 << 19  # steps times curves; beyond it, the step is made longer
MAX_STEP = 2**53  # beyond it, float64 cannot count steps
MAX_TICKS = 12  # up to the last event; one more follows it
MAX_EXACT_STEPS = 2000  # of all curves; a plot cannot show more, and the answer stays small
FINER_STEPS = (1, 10, 100)  # divisors of the default step; finer ones would exceed MAX_CELLS


def curves(
    rows: Rows,
    analysis: Analysis,
    group: Group,
    notes: list[Message],
    *,
    by: str,
    is_grouped: bool,
    hides_events: bool,
) -> Computation[Curves]:
    """Compute a curve for each value of the column `by`, or with '' one for all rows.

    `is_grouped` says that some patients have several rows. Omissions are explained in `notes`.
    `hides_events` withholds each curve's number of events."""
    min_records = group.least_records
    times = rows.variables[analysis.time].values
    has_event = rows.variables[analysis.outcome].values == 1
    grouping = Variable(rows.variables[analysis.outcome].column, np.zeros(len(rows)), ("all",))
    if by:
        grouping = rows.variables[by].as_category()
    level_of_row = grouping.level_indices()

    # Choose the levels that get a curve.
    row_pool, event_pool = yield from _exposed_levels(rows, grouping, has_event, group)
    event_pool = event_pool | hides_events
    if event_pool.any():
        text = "The curves are coarser: some of their counts are withheld"
        notes.append(Message(f"{text}. Otherwise {too_few(min_records)}."))
    *levels, missing = yield from _count_levels(
        rows, grouping, has_event, group, row_pool=row_pool, event_pool=event_pool
    )
    left_out = None if by and missing.hides_rows else missing.rows
    too_small = [level.name for level in levels if 0 < level.patients < min_records]
    if too_small:
        text = f"Curves and test leave out {', '.join(too_small)}: under {min_records} records."
        notes.append(Message(text))
    levels = [level for level in levels if level.patients >= max(1, min_records)]
    if not any(level.events for level in levels):
        notes.append(Message("There are no curves, because none of their rows has the event."))
        return Curves(analysis.time, analysis.time_step, by, left_out, [])

    # Sum the life tables, [curves, times].
    is_in_curve = np.isin(level_of_row, [level.index for level in levels])
    grid = yield from _choose_grid(
        times[is_in_curve], has_event[is_in_curve], len(levels), analysis, group
    )
    own_tables = []
    for level in levels:
        is_in_level = level_of_row == level.index
        own_tables.append(_count_on_grid(times[is_in_level], has_event[is_in_level], grid))
    own_at_risk = np.stack([table.at_risk for table in own_tables])
    own_events = np.stack([table.events for table in own_tables])
    at_risk, events = yield from totals_of_counts(own_at_risk, own_events)

    # The life tables count rounded times, so a row that ends just before a tick is at risk there.
    has_rounded_times = None
    if group.checks_parts:
        own = [_at_risk_at_ticks(times[level_of_row == level.index], grid) for level in levels]
        at_ticks = yield from total_of_counts(np.stack(own))
        are_exact = yield from all_agree(
            grid.is_exact or _are_whole_steps(times[is_in_curve], grid.step_length)
        )
        has_rounded_times = not are_exact
    else:
        at_ticks = at_risk[:, np.isin(grid.steps, grid.ticks)]

    is_coarsened = min_records > 1 or int(np.count_nonzero(events)) > MAX_EXACT_STEPS
    shown = []
    for index, level in enumerate(levels):
        table = LifeTable(at_risk[index], events[index])
        curve = shown_curve(
            level,
            table,
            grid,
            notes,
            at_ticks=at_ticks[index],
            min_records=min_records,
            is_coarsened=is_coarsened,
        )
        shown.append(curve)

    pooled_test = None
    stratified_test = None  # compares rows only with others of their site
    if len(levels) > 1 and is_grouped:
        notes.append(Message("There is no log-rank test, because rows of one id are dependent."))
    elif len(levels) > 1:
        pooled_test = log_rank_test(*excess_events(at_risk, events))
        excess, covariance = yield from totals_of_floats(*excess_events(own_at_risk, own_events))
        stratified_test = log_rank_test(excess, covariance)
    follow_up = None
    if group.version >= MINIMAL_WITHHOLDING:
        is_censored = is_in_curve & ~has_event
        table = LifeTable(at_risk.sum(0), events.sum(0))
        patients = rows.patients_among(is_censored)
        follow_up = yield from median_follow_up(times[is_censored], patients, table, grid, group)
    outcome = analysis.outcome
    return Curves(
        analysis.time,
        rounded(grid.step_length),
        by,
        left_out,
        shown,
        pooled_test,
        stratified_test,
        is_coarsened,
        has_rounded_times,
        time_unit=rows.variables[analysis.time].column.unit,
        event=f"{outcome}={' or '.join(analysis.columns[outcome].events)}",
        follow_up=follow_up,
    )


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
    if group.version >= MINIMAL_WITHHOLDING:  # the same questions as for Table 1, in the same order
        overall = yield from suppress([rows], [name], group)
        hides_rows = overall[name].withheld_lines
        if few_censored:
            return hides_rows, all_levels
        divided = yield from suppress(strata[::-1], [name], group, overall)
        return hides_rows, divided[name].withheld_lines
    pools = yield from widen_pools([rows], pools, group)
    if few_censored:
        return pools[name], all_levels
    by_outcome = yield from widen_pools(strata, pools, group)
    return pools[name], by_outcome[name]


def _count_levels(
    rows: Rows,
    grouping: Variable,
    has_event: Mask,
    group: Group,
    *,
    row_pool: Mask,
    event_pool: Mask,
) -> Computation[list[Level]]:
    """Count each level over all sites. A last entry has the rows whose level is missing."""
    names = (*grouping.levels, "missing")
    # Each level has two cells: censored, and with the event.
    total = yield from total_of_counts(
        rows.count_by_cell(2 * grouping.level_indices() + has_event, 2 * len(names))
    )
    row_counts, patients = total.reshape(2, len(names), 2)  # each [levels, censored and event]
    hides_rows = row_pool
    hides_events = row_pool | event_pool
    if group.version < MINIMAL_WITHHOLDING:  # beside 0.3.0, the sites have agreed on no pools
        hides_rows = withheld_lines(patients.sum(1, keepdims=True), group.least_records, row_pool)
        hides_events = withheld_lines(patients, group.least_records, hides_rows | event_pool)
    levels = []
    for index, name in enumerate(names):
        censored, events = row_counts[index].tolist()
        level = Level(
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


def _choose_grid(
    times: Floats, has_event: Mask, curve_count: int, analysis: Analysis, group: Group
) -> Computation[Grid]:
    """Agree on the times at which the sites count, as exactly as threshold and job allow."""
    step_length = analysis.time_step
    if group.is_exact and analysis.allows_exact_times:
        own_steps = in_steps(times[has_event], step_length, is_exact=True)
        event_steps = yield from distinct_numbers(own_steps, MAX_CELLS)
        if event_steps is not None and _fit_a_grid(event_steps, curve_count):
            return _with_ticks(event_steps, step_length, is_exact=True)
    elif group.least_records <= 1 and group.checks_parts and not analysis.settings.time_step:
        step_length = yield from _exact_step(times, step_length)
    return (yield from _agree_on_grid(times[has_event], step_length, curve_count))


def _fit_a_grid(event_steps: Floats, curve_count: int) -> bool:
    return len(event_steps) * curve_count <= MAX_CELLS and event_steps[-1] < MAX_STEP


def _agree_on_grid(event_times: Floats, step_length: float, curve_count: int) -> Computation[Grid]:
    """Find the steps in which any site has an event, and add the ticks."""
    # A histogram of the events needs a common size. Count the events beyond each power of two,
    # and lengthen the step until the largest allowed size holds them all.
    histogram_sizes = 2 ** np.arange((MAX_CELLS // curve_count).bit_length())
    while True:
        own_steps = np.sort(in_steps(event_times, step_length))
        events_beyond = yield len(own_steps) - np.searchsorted(own_steps, histogram_sizes)
        if events_beyond[-1] == 0:
            break
        step_length *= 10
    size = histogram_sizes[events_beyond == 0][0]

    histogram = yield np.bincount(own_steps.astype(np.int64), minlength=size)
    return _with_ticks(np.flatnonzero(histogram), step_length, is_exact=False)


def _with_ticks(event_steps: Integers | Floats, step_length: float, *, is_exact: bool) -> Grid:
    last_step = math.ceil(event_steps[-1])
    spacing = _tick_spacing(last_step)
    ticks = np.arange(0, last_step + spacing, spacing)
    steps = np.union1d(event_steps, ticks[ticks <= last_step])
    return Grid(step_length, steps, ticks, is_exact)


def _exact_step(times: Floats, step_length: float) -> Computation[float]:
    """Return a step that rounds no site's times, or else `step_length`, as 0.4.0 does."""
    for divisor in FINER_STEPS:
        if (yield from all_agree(_are_whole_steps(times, step_length / divisor))):
            return step_length / divisor
    return step_length


def _are_whole_steps(times: Floats, step_length: float) -> bool:
    return np.allclose(in_steps(times, step_length) * step_length, times, rtol=ROUNDING, atol=0)


def _at_risk_at_ticks(times: Floats, grid: Grid) -> Integers:
    """Count the rows that are followed until each tick or longer, by their exact times."""
    tick_times = grid.ticks * grid.step_length * (1 - ROUNDING)
    return len(times) - np.searchsorted(np.sort(times), tick_times)


def _tick_spacing(last_step: int) -> int:
    """Return the smallest of 1, 2, 5, 10, 20, 50, … steps that needs at most MAX_TICKS ticks."""
    power_of_ten = 1
    while True:
        for spacing in (power_of_ten, 2 * power_of_ten, 5 * power_of_ten):
            if last_step < spacing * MAX_TICKS:
                return spacing
        power_of_ten *= 10


def _count_on_grid(times: Floats, has_event: Mask, grid: Grid) -> LifeTable:
    """Build the life table of this site's rows of one curve."""
    steps = grid.in_steps(times)
    ended_before = np.searchsorted(np.sort(steps), grid.steps)
    event_indices = np.searchsorted(grid.steps, steps[has_event])
    return LifeTable(
        at_risk=len(steps) - ended_before,
        events=np.bincount(event_indices, minlength=len(grid.steps)),
    )
