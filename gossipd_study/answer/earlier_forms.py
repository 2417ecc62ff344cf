"""Completes the answer of a study that began with 0.3.0 or 0.4.0, for the code that words it.

The sites have signed an answer as it is stored, so the store and job.results keep that form. Each
text about an answer begins with `completed`, and the code behind it sees today's keys.

Two old forms have no equivalent today, so Table 1 reads them itself: a column's single pool of
withheld values (`report.table_lines`), and means whose decimals are not known (`report.table_one`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar, cast

from gossipd_study.answer.descriptions import MAX_EXACT_DIGITS, ROUNDED_DIGITS
from gossipd_study.answer.follow_up import likely_follow_up

Answer = TypeVar("Answer", bound=Mapping[str, Any])
Json = Mapping[str, Any]
QUARTILES = ("lower_quartile", "median", "upper_quartile")


def completed(answer: Answer) -> Answer:
    """Return a copy of an answer in today's form. It no longer fits the sites' signatures."""
    parts = dict(answer)
    if fit := answer.get("regression_fit"):
        parts["regression_fit"] = _with_likely_follow_up(fit, answer["regression"])
    if curves := answer.get("curves"):
        parts["curves"] = _with_labels(curves, answer)
    if (table := answer.get("table_one")) and answer["least_records"] > 1:
        columns = [_without_long_quartiles(column) for column in table["columns"]]
        parts["table_one"] = {**table, "columns": columns}
    return cast("Answer", parts)


def _with_likely_follow_up(fit: Json, terms: list[Json]) -> Json:
    """An answer of 0.3.0 does not name the column that looks like an exposure or an entry."""
    if "likely_follow_up" in fit:
        return fit
    numbers = [term["term"] for term in terms if not term["reference"]]
    return {**fit, "likely_follow_up": likely_follow_up(fit["kind"], numbers)}


def _with_labels(curves: Json, answer: Json) -> Json:
    """Up to 0.4.0, the curves' unit and event are only in the answer's other parts, if at all."""
    table = answer.get("table_one")
    units = {column["column"]: column["unit"] for column in table["columns"]} if table else {}
    fit = answer.get("regression_fit") or {}
    return {"time_unit": units.get(curves["time"], ""), "event": fit.get("event", ""), **curves}


def _without_long_quartiles(column: Json) -> Json:
    """The totals of 0.3.0 did not round a long quartile, which can identify a patient."""
    summaries = [summary and dict(summary) for summary in column["summaries"]]
    rounded = {**column, "summaries": summaries}
    for summary in filter(None, summaries):
        for key in QUARTILES:
            if abs(summary[key]) >= 10**MAX_EXACT_DIGITS:
                summary[key] = float(f"{summary[key]:.{ROUNDED_DIGITS}g}")
                rounded["has_rounded_quartiles"] = True
    return rounded
