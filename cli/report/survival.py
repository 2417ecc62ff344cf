"""Lays out a study's survival curves, for `gossipctl results` and the report.

The input is the JSON form of `learner.metadata.descriptions.Curves`. A figure in it is None if the
study withholds it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cli.report.document import Block, Details, Paragraph, Section, Survival, Table
from cli.report.number_formats import (
    MIN_P,
    WITHHELD,
    format_count,
    format_p,
    withheld_note,
)

Json = dict[str, Any]


def survival_sections(answer: Json) -> list[Section]:
    """Build the section of the curves from a result of job.results, if that has any."""
    survival = answer.get("curves")
    if not survival or not survival["curves"]:
        return []
    title = "Kaplan-Meier curves"
    if survival["by"]:
        title += f" by {survival['by']}"
    return [Section(title, list(_survival_blocks(survival, answer["least_records"])))]


def _survival_blocks(survival: Json, min_records: int) -> Iterator[Block]:
    """Yield the plot of the curves, their medians, the log-rank tests, and a table of the
    points."""
    yield _survival_plot(survival, min_records)

    grouping = survival["by"] or "curve"
    overview = []
    point_rows: list[list[str]] = []
    for curve in survival["curves"]:
        records = format_count(curve["records"])
        events = format_count(curve["events"])
        overview.append([curve["value"], records, events, _format_median(curve)])
        point_rows.extend(_point_rows(curve))
    head = [grouping, "records", "events", f"median {survival['time']} (95 % interval)"]
    yield Table(head, overview)

    for key, title in (("log_rank", "Log-rank test"), ("log_rank_within_sites", "Within sites")):
        test = survival[key]
        if test:
            statistic = f"χ²({test['degrees_of_freedom']}) = {test['chi_square']:.2f}"
            p = f"p < {MIN_P}" if test["p"] < MIN_P else f"p = {format_p(test['p'])}"
            yield Paragraph(f"{title}: {statistic}, {p}.")
    if survival["left_out"] != 0:  # also if it is withheld (None)
        left_out = format_count(survival["left_out"])
        yield Paragraph(f"Records left out for a missing value: {left_out}.")
    head = [grouping, survival["time"], "at risk", "event-free (95 % interval)"]
    yield Details("The curves as a table", [Table(head, point_rows)])


def _point_rows(curve: Json) -> Iterator[list[str]]:
    """Yield a row for each point of a curve that has an estimate or a number at risk."""
    # If the curve's size is withheld, more digits would reveal it.
    number_format = "#.2g" if curve["records"] is None else ".3f"
    for point in curve["points"]:
        share = point["survival"]
        low = point["low"]
        high = point["high"]
        if None not in (share, low, high):
            estimate = f"{share:{number_format}} ({low:{number_format}} to {high:{number_format}})"
        elif point["at_risk"]:
            estimate = WITHHELD
        else:
            continue
        yield [curve["value"], f"{point['time']:g}", format_count(point["at_risk"]), estimate]


def _format_median(curve: Json) -> str:
    """Format a curve's median survival time, with its interval if it has one."""
    if curve["is_median_withheld"]:
        return WITHHELD

    def time(key: str) -> str:
        return "not reached" if curve.get(key) is None else f"{curve[key]:g}"

    if curve.get("median_low") is None:
        return time("median")
    return f"{time('median')} ({time('median_low')} to {time('median_high')})"


def _survival_plot(survival: Json, min_records: int) -> Survival:
    """Build the plot of the points that are not withheld, up to the last time that has any."""
    curves = survival["curves"]
    lines = {}
    last_time = 0.0
    for curve in curves:
        line = []
        # "points" are at the ticks of the axis, which all curves share. "between" has finer ones.
        for point in (*curve["points"], *curve.get("between", ())):
            values = (point["time"], point["survival"], point["low"], point["high"])
            if None not in values:
                line.append(values)
            if point["at_risk"] or point["survival"]:
                last_time = max(last_time, point["time"])
        lines[curve["value"]] = sorted(line)

    ticks = [point["time"] for point in curves[0]["points"] if point["time"] <= last_time]
    at_risk = {}
    for curve in curves:
        points = curve["points"][: len(ticks)]
        at_risk[curve["value"]] = [format_count(point["at_risk"]) for point in points]

    note = "Points are Kaplan-Meier estimates, joined by straight lines; bands are 95 % intervals."
    if min_records > 1:
        note += f" No step of under {min_records} events is shown. {withheld_note(min_records)}"
    too_short = [name for name, line in lines.items() if len(line) < 2]
    if too_short:
        note += f" Events are too few to draw: {', '.join(too_short)}."
    return Survival("Share without the event", survival["time"], ticks, lines, at_risk, note)
