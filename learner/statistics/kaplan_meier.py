"""Kaplan-Meier curves over all sites, and the log-rank test.

Times are rounded up to whole steps. The sites first total in which steps events happen, and then
count who is at risk only there, so the time of a censored row does not leave its site. The results
have the curves at a few round times, with enough patients between any two.
"""

from __future__ import annotations

import itertools

import numpy as np
from scipy import special

from learner.job.analysis import Analysis
from learner.metadata.statistics import Curve, Curves, LogRank, Point
from learner.statistics.computation import Computation, Integers
from learner.statistics.elimination import solve
from learner.statistics.figures import NORMAL_95, is_small, rounded, withheld_lines
from learner.statistics.fixed_point import Floats, totals_of_floats
from learner.statistics.rows import Rows

MOST_CELLS = 1 << 19  # steps times curves; beyond it, the step is made longer
MOST_POINTS = 12  # of a curve in the results
FINER = 10  # times as many points may be drawn
ROUNDING = 1e-12  # 1.1 / 0.1 is a little more than 11


def curves(
    rows: Rows, analysis: Analysis, least: int, notes: list[str], *, is_grouped: bool
) -> Computation[Curves]:
    """One curve for each value of `statistics.curves_by`, or one of all rows."""
    by, times = analysis.settings.curves_by, rows.variables[analysis.time].values
    has_event = rows.variables[analysis.outcome].values == 1
    variable = rows.variables[by].as_category() if by else None
    levels = variable.levels if variable else ("all",)
    places = variable.places() if variable else np.zeros(len(rows), np.int64)
    own = rows.counted(2 * places + has_event, 2 * len(levels) + 2)
    counts, patients = (yield own.ravel()).reshape(2, -1, 2)  # [levels and missing, event]
    hides_rows = withheld_lines(patients.sum(1, keepdims=True), least)
    hides_events = withheld_lines(patients, least, hides_rows)
    left_out = None if hides_rows[-1] else int(counts[-1].sum())
    if small := [levels[at] for at in np.flatnonzero(is_small(patients[:-1].sum(1), least))]:
        notes.append(f"Curves and test leave out {', '.join(small)}: under {least} records.")
    drawn = np.flatnonzero(patients[:-1].sum(1) >= max(1, least))
    if not counts[drawn, 1].any():
        notes.append("There are no curves, because none of their rows has the event.")
        return Curves(analysis.time, analysis.time_step, by, left_out, [])

    event_times = times[has_event & np.isin(places, drawn)]
    step, grid, marks = yield from _grid(event_times, analysis.time_step, len(drawn))
    parts = [(_in_steps(times[places == at], step), has_event[places == at]) for at in drawn]
    own = np.stack([_life_table(steps, steps[ended], grid) for steps, ended in parts], 1)
    at_risk, events = (yield own.ravel()).reshape(own.shape)
    found, moments = [], grid.astype(np.float64) * step
    for at, risk, ended in zip(drawn, at_risk, events, strict=True):
        # With several rows a patient, as many rows as so many patients have on average.
        fewest = -(-least * int(counts[at].sum()) // int(patients[at].sum()))
        shares = _shares(risk, ended)
        points = _points(moments, risk, ended, marks, fewest, hides=bool(hides_rows[at]))
        records = None if hides_rows[at] else int(counts[at].sum())
        happened = None if hides_events[at] else int(counts[at, 1])
        is_withheld = bool(is_small(ended.sum(), fewest))
        median, low, high = (None if is_withheld else _halved(moments, one) for one in shares)
        if low is not None and not _is_among_many(risk, ended, shares[1:], fewest):
            low = high = None
            notes.append(f"The median of {levels[at]} has no interval: too few records bound it.")
        between = [] if hides_rows[at] else _between(grid, step, risk, ended, marks, fewest)
        medians = is_withheld, low, high
        found.append(Curve(levels[at], records, happened, median, points, *medians, between))
    tests: tuple[LogRank | None, ...] = ()
    if len(drawn) > 1 and is_grouped:
        notes.append("There is no log-rank test, because rows of one id are dependent.")
    elif len(drawn) > 1:
        within = yield from totals_of_floats(*_excess(*own))
        tests = _log_rank(*_excess(at_risk, events)), _log_rank(*within)
    return Curves(analysis.time, rounded(step), by, left_out, found, *tests)


def _in_steps(times: Floats, step: float) -> Floats:
    with np.errstate(over="ignore"):
        return np.ceil(times / step * (1 - ROUNDING))


def _grid(times: Floats, step: float, count: int) -> Computation[tuple[float, Integers, Integers]]:
    """From the times of the events in `count` curves: the step's length, the steps that have an
    event or a round time, and the places of the round times among them."""
    sizes = 2 ** np.arange((MOST_CELLS // count).bit_length())
    while True:
        steps = np.sort(_in_steps(times, step))
        beyond = yield len(steps) - np.searchsorted(steps, sizes)
        if not beyond[-1]:
            break
        step *= 10
    size = sizes[beyond == 0][0]
    used = np.flatnonzero((yield np.bincount(steps.astype(np.int64), minlength=size)))
    gaps = (digit * 10**power for power in itertools.count() for digit in (1, 2, 5))
    gap = next(gap for gap in gaps if used[-1] < gap * MOST_POINTS)
    marks = np.arange(0, used[-1] + 1, gap)
    grid = np.union1d(used, marks)
    return step, grid, np.searchsorted(grid, marks)


def _life_table(steps: Floats, of_events: Floats, grid: Integers) -> Integers:
    """[2, grid]: the rows at risk, and the events."""
    at_risk = len(steps) - np.searchsorted(np.sort(steps), grid)
    return np.stack([at_risk, np.bincount(np.searchsorted(grid, of_events), minlength=len(grid))])


def _shares(at_risk: Integers, events: Integers) -> Floats:
    """[3, times]: the curve, and the ends of Greenwood's interval of its log(−log)."""
    survival = np.cumprod(1 - events / np.maximum(at_risk, 1))
    variance = np.cumsum(events / np.maximum(at_risk * (at_risk - events), 1))
    errors, inside = np.zeros_like(survival), (survival > 0) & (survival < 1)
    errors[inside] = np.sqrt(variance[inside]) / -np.log(survival[inside])
    shares: Floats = survival ** np.exp(NORMAL_95 * np.outer([0, 1, -1], errors))
    return shares


def _halved(times: Floats, shares: Floats) -> float | None:
    """The median. For the ends of a curve's interval, these are the ends of the median's
    (Brookmeyer and Crowley, 1982)."""
    halved = times[shares <= 0.5 + ROUNDING]
    return rounded(halved[0]) if len(halved) else None


def _is_among_many(at_risk: Integers, events: Integers, shares: Floats, least: int) -> bool:
    """Whether the times at which these curves halve are none of the first or last patients'."""
    places = [at for one in shares for at in np.flatnonzero(one <= 0.5 + ROUNDING)[:1]]
    return all(min(events[: at + 1].sum(), at_risk[at]) >= least for at in places)


def _points(
    times: Floats, at_risk: Integers, events: Integers, marks: Integers, least: int, *, hides: bool
) -> list[Point]:
    """The curve at the `marks`. If it `hides` its number of rows, it has no numbers at risk, and
    few digits."""
    shares = _shares(at_risk, events)
    shows_share = _far_apart(np.cumsum(events)[marks], int(events.sum()), least)
    shows_risk = _far_apart(at_risk[0] - at_risk[marks], int(at_risk[0]), least)
    points = []
    for at, has_share, has_risk in zip(marks, shows_share, shows_risk, strict=True):
        figures = []
        if has_share and at_risk[at] >= max(1, least):
            figures = [rounded(share, 2 if hides else 8) for share in shares[:, at]]
        risk = int(at_risk[at]) if has_risk and not hides else None
        points.append(Point(rounded(times[at]), risk, *figures))
    return points


def _between(
    grid: Integers, step: float, at_risk: Integers, events: Integers, marks: Integers, least: int
) -> list[Point]:
    """The curve at finer round times, each `least` events or more from all other points."""
    shares, so_far, least = _shares(at_risk, events), np.cumsum(events), max(1, least)
    shown = [0, so_far[-1], *so_far[marks][_far_apart(so_far[marks], int(so_far[-1]), least)]]
    gap = max(1, int(grid[marks[:2]][-1]) // FINER)
    points = []
    for moment in range(gap, grid[-1], gap):
        at = np.searchsorted(grid, moment, "right") - 1
        if abs(np.array(shown) - so_far[at]).min() >= least and at_risk[at + 1] >= least:
            shown.append(so_far[at])
            points.append(Point(rounded(moment * step), None, *map(rounded, shares[:, at])))
    return points


def _far_apart(counts: Integers, end: int, least: int) -> list[bool]:
    """Which of the counts, which rise from 0 to `end`, to show so that no difference is small."""
    last, shown = 0, []
    for count in counts:
        shown.append(count == last or not is_small(np.diff([last, count, end]), least).any())
        last = count if shown[-1] else last
    return shown


def _excess(at_risk: Integers, events: Integers) -> tuple[Floats, Floats]:
    """From [curves, times]: each curve's events less the expected ones, and their covariance."""
    everybody, ended = at_risk.sum(0), events.sum(0)
    shares = at_risk / np.maximum(everybody, 1)
    weighted = shares * ended * (everybody - ended) / np.maximum(everybody - 1, 1)
    between = weighted @ shares.T
    np.fill_diagonal(between, 0)
    return (events - shares * ended).sum(1), np.diag(between.sum(1)) - between


def _log_rank(excess: Floats, covariance: Floats) -> LogRank | None:
    solved = solve(covariance[1:, 1:], excess[1:])
    if not (freedom := int(solved.kept.sum())):
        return None
    return LogRank(rounded(solved.square), freedom, rounded(special.chdtrc(freedom, solved.square)))
