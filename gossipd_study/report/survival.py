"""Lays out a study's survival curves, from the JSON form of `answer.descriptions.Curves`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from gossipd_study.answer import medians
from gossipd_study.answer.bands import line_order
from gossipd_study.answer.digits import p_statement
from gossipd_study.report.arms import arm_order
from gossipd_study.report.document import Block, Details, Paragraph, Section, Survival, Table
from gossipd_study.report.number_formats import (
    ABOUT,
    WITHHELD,
    format_count,
    withheld_note,
)

if TYPE_CHECKING:
    from gossipd.api.descriptions import SurvivalCurve, SurvivalCurves
    from gossipd.api.study import StudyResults

Line = list[tuple[float, float, float, float]]  # (time, survival, low, high)


def survival_sections(answer: StudyResults) -> list[Section]:
    """Build the section of the curves of an answer, if that has any."""
    survival = medians.curves_of(answer)
    if not survival:
        return []
    curves = survival["curves"]
    curves = [curves[at] for at in line_order([curve["value"] for curve in curves])]
    fit = answer.get("regression_fit")
    if fit and (comparison := fit.get("comparison")) and comparison["column"] == survival["by"]:
        curves = [curves[at] for at in arm_order(answer, [curve["value"] for curve in curves])]
    survival["curves"] = curves
    title = "Kaplan-Meier curves"
    if survival["by"]:
        title += f" by {survival['by']}"
    return [Section(title, list(_survival_blocks(survival, answer["least_records"])))]


def _survival_blocks(survival: SurvivalCurves, min_records: int) -> Iterator[Block]:
    """Yield the plot of the curves, their medians, the log-rank tests, and a table of points."""
    yield _survival_plot(survival, min_records)

    for sentence in _coarsening(survival, min_records):
        yield Paragraph(sentence)

    about_sign = ABOUT if survival.get("has_rounded_times") else ""
    grouping = survival["by"] or "curve"
    overview = []
    point_rows: list[list[str]] = []
    for curve in survival["curves"]:
        records = format_count(curve["records"])
        events = format_count(curve["events"])
        overview.append([curve["value"], records, events, _format_median(curve, survival)])
        point_rows.extend(_point_rows(curve, about_sign))
    median = f"{medians.median_title(survival)} in {medians.unit_words(survival)}"
    yield Table([grouping, "records", "events", f"{median} (95 % interval)"], overview)
    yield Paragraph(_follow_up(survival))

    for test, title in (
        (survival["log_rank"], "Log-rank test"),
        (survival["log_rank_within_sites"], "The same test, stratified by site"),
    ):
        if test:
            equals = about_sign or "="
            statistic = f"χ²({test['degrees_of_freedom']}) {equals} {test['chi_square']:.2f}"
            yield Paragraph(f"{title}: {statistic}, {p_statement(test['p'], equals)}.")
    if survival["left_out"] != 0:  # also if it is withheld (None)
        left_out = format_count(survival["left_out"])
        yield Paragraph(f"Records left out for a missing value: {left_out}.")
    share = "survival" if medians.is_of_death(survival) else "event-free"
    head = [grouping, _time_title(survival), "at risk", f"{share} (95 % interval)"]
    note = _points_note(survival, min_records)
    yield Details("The curves as a table", [Table(head, point_rows, note)])


def _points_note(survival: SurvivalCurves, min_records: int) -> str:
    """Say how exact the table of points is, and what its stars mean (see `shown_curves`)."""
    note = "Each estimate shown is that of the full Kaplan-Meier curve at its time"
    if survival.get("has_rounded_times") is False:
        note += ", and so exact."
    else:
        note += ", computed from the rounded times."
    if min_records > 1:
        note += (
            f" A {WITHHELD} withholds an estimate if the events since the last one shown, or until"
            f" the curve's end, are of fewer than {min_records} patients. It withholds a number at"
            " risk if that, or its difference from another, is so small"
        )
        if any(curve["records"] is None for curve in survival["curves"]):
            note += ", or if the curve's size is withheld"
        note += ". Times without a figure that may be shown are omitted."
    users = "Medians and log-rank tests" if survival["log_rank"] else "Medians"
    return f"{note} A curve's last estimate can rest on few patients. {users} use the full curves."


def _time_title(survival: SurvivalCurves) -> str:
    unit = survival.get("time_unit")
    if not unit or unit in re.findall(r"\w+", survival["time"]):
        return survival["time"]
    return f"{survival['time']} ({unit})"


def _follow_up(survival: SurvivalCurves) -> str:
    """State the median follow-up, or why there is none."""
    follow_up = survival.get("follow_up")
    if not follow_up:
        return "Median follow-up was not computed: that needs gossipd 0.5.0 at all sites."
    if follow_up["at_least"]:
        bound = medians.time_with_unit(survival, follow_up["at_least"])
        return (
            f"Median follow-up is at least {bound}. Its exact value is withheld: too few records"
            " are censored."
        )
    if follow_up["is_withheld"]:
        return "Median follow-up is withheld: too few records are censored."
    median = medians.time_with_unit(survival, follow_up["median"])
    return f"Median follow-up, by the reverse Kaplan-Meier method: {median}."


def _coarsening(survival: SurvivalCurves, min_records: int) -> Iterator[str]:
    """Yield the sentences that say in what the curves differ from those of the pooled rows."""
    if min_records > 1:
        yield (
            f"The curves are coarsened: they are given at regular times, in steps of at least"
            f" {min_records} events. A curve's last point can rest on few records, and lie after"
            " the end of their follow-up."
        )
    elif survival.get("is_coarsened", True):
        yield "The curves are coarsened: they are given at regular times, not at each event."
    rounding = f"Times were rounded up to multiples of {survival['time_step']:g}"
    if survival.get("has_rounded_times"):
        yield f"{rounding}, so figures with {ABOUT} can differ from those of the exact times."
    elif survival.get("has_rounded_times") is None:
        yield f"{rounding}. If the data have finer ones, all figures here are of the rounded times."


def _point_rows(curve: SurvivalCurve, about_sign: str) -> Iterator[list[str]]:
    """Yield a row for each point of a curve that has an estimate or a number at risk."""
    # If the curve's size is withheld, more digits would reveal it.
    number_format = "#.2g" if curve["records"] is None else ".3f"
    for point in curve["points"]:
        share = point["survival"]
        low = point["low"]
        high = point["high"]
        if None not in (share, low, high):
            estimate = f"{share:{number_format}} ({low:{number_format}} to {high:{number_format}})"
            estimate = about_sign + estimate
            if point["at_risk"] == 0:
                estimate += " when follow-up ended"
        elif point["at_risk"]:
            estimate = WITHHELD
        else:
            continue
        yield [curve["value"], f"{point['time']:g}", format_count(point["at_risk"]), estimate]


def _format_median(curve: SurvivalCurve, survival: SurvivalCurves) -> str:
    """Format a curve's median survival time, with its interval if it has one."""
    if curve["is_median_withheld"]:
        return WITHHELD
    median = medians.time_text(survival, curve["median"])
    ends = medians.median_ends(survival, curve)
    return f"{median} ({ends})" if ends else median


def _survival_plot(survival: SurvivalCurves, min_records: int) -> Survival:
    """Build the plot of the points that are not withheld, up to the last time that has any."""
    curves = survival["curves"]
    is_coarsened = survival.get("is_coarsened", True)
    lines = {}
    last_time = 0.0
    for curve in curves:
        line = []
        # "points" are at the ticks of the axis, which all curves share. "between" has finer ones.
        for point in (*curve["points"], *curve.get("between", ())):
            share = point["survival"]
            if share is not None and point["low"] is not None and point["high"] is not None:
                line.append((point["time"], share, point["low"], point["high"]))
            if point["at_risk"] or point["survival"] is not None:
                last_time = max(last_time, point["time"])
        lines[curve["value"]] = sorted(line) if is_coarsened else _as_steps(sorted(set(line)))

    ticks = [point["time"] for point in curves[0]["points"] if point["time"] <= last_time]
    at_risk = {}
    for curve in curves:
        points = curve["points"][: len(ticks)]
        at_risk[curve["value"]] = [format_count(point["at_risk"]) for point in points]

    note = (
        "Points are Kaplan-Meier estimates, and bars their 95 % intervals. The faint lines only"
        " join the points: read neither a value nor the median from them."
    )
    if not is_coarsened:
        note = "Kaplan-Meier estimates with every step; bands are 95 % intervals."
    if min_records > 1:
        note += f" Coarsened: no step has under {min_records} events. {withheld_note(min_records)}"
    too_short = [
        curve["value"]
        for curve in curves
        if curve["is_median_withheld"] or len(lines[curve["value"]]) < 2
    ]
    if too_short:
        note += f" Events are too few to draw: {', '.join(too_short)}."
    return Survival(
        "Share alive" if medians.is_of_death(survival) else "Share without the event",
        _time_title(survival),
        ticks,
        lines,
        at_risk,
        note,
        has_marks=is_coarsened,
    )


def _as_steps(line: Line) -> Line:
    """Add the corners at which a curve stays level until its next point."""
    steps = []
    level = (1.0, 1.0, 1.0)
    for point in line:
        steps += [(point[0], *level), point]
        level = point[1:]
    return steps
