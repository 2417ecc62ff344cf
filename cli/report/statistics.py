"""A study's statistics as tables, with their methods, for `gossipctl results` and the report.

The arguments are the JSON of the classes in `learner.metadata.statistics`.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from cli.report.document import INDENT, Block, Details, Forest, Paragraph, Section, Survival, Table
from learner.metadata.statistics import KINDS, is_of_column

Json = dict[str, Any]

WITHHELD = "*"
ERRORS = {
    "model": "the model's standard errors",
    "robust": "robust (sandwich) standard errors",
    "clustered": "robust standard errors, clustered by id",
}


def estimates(answer: Json) -> list[Section]:
    """The regression and the curves of an answer of job.results, if it has them."""
    found = []
    if fit := answer.get("regression_fit"):
        title = f"{KINDS[fit['kind']][0]} regression of {fit['outcome']}"
        found.append(Section(title, [*_regression(answer["regression"], fit, answer["sites"])]))
    if (curves := answer.get("curves")) and curves["curves"]:
        by = f" by {curves['by']}" if curves["by"] else ""
        blocks = [*_curves(curves, answer["least_records"])]
        found.append(Section(f"Kaplan-Meier curves{by}", blocks))
    return found


def table_one(answer: Json) -> list[Block]:
    """Table 1, if the answer has it."""
    if not (table := answer.get("table_one")):
        return []
    groups = ["all", *(f"{table['outcome']}: {value}" for value in table["groups"][1:])]
    rows = [["records", *map(_count, table["records"]), "", ""]]
    rows += [row for column in table["columns"] for row in _described(column, table["records"])]
    end = None if any(column["test"] for column in table["columns"]) else -2
    note = "Percentages and tests are of the records that have a value."
    if any(column["counts"] and None in column["missing"] for column in table["columns"]):
        note += " Where the number of missing values is withheld, percentages are of all records."
    if any(WITHHELD in row for row in rows):
        note += f" {_withheld(answer['least_records'])}"
    head = ["characteristic", *groups, "p", "test"]
    return [Table(head[:end], [row[:end] for row in rows], note)]


def _described(column: Json, records: list[int]) -> Iterator[list[str]]:
    name = column["column"] + (f" ({column['unit']})" if column["unit"] else "")
    test = [_p(column["p"]), column["test"]] if column["test"] else ["", ""]
    if not column["summaries"]:
        yield [f"{name}, n (%)", *[""] * len(records), *test]
        yield from ([INDENT + value, *cells, "", ""] for value, *cells in _values(column, records))
        return
    means, medians = zip(*map(_summary, column["summaries"]), strict=True)
    yield [f"{name}, mean (SD)", *means, *test]
    yield [f"{INDENT}median (quartiles)", *medians, "", ""]
    if column["missing"][0] != 0:
        yield [f"{INDENT}missing", *map(_count, column["missing"]), "", ""]


def _values(column: Json, records: list[int]) -> Iterator[list[str]]:
    """A rare value is withheld together with another one, or a subtraction would give it. Such
    values share a line. It reveals nothing, because it is computed from the shown lines."""
    known = [count - (gaps or 0) for count, gaps in zip(records, column["missing"], strict=True)]
    lines = [(one["value"], one["rows"], known) for one in column["counts"]]
    if column["missing"][0] != 0:
        lines.append(("missing", column["missing"], [0] * len(records)))
    withheld = [value for value, rows, _ in lines if None in rows]
    shown = [rows for _, rows, _ in lines if None not in rows]
    if len(withheld) > 1 and any(map(any, shown)):
        rest = [count - sum(others) for count, *others in zip(records, *shown, strict=True)]
        lines = [line for line in lines if line[1][0] is not None]
        of = records if None in column["missing"] else known
        lines.append((" or ".join(withheld), rest, of))
    for value, rows, of in lines:
        yield [value, *map(_count, rows, of)]


def _summary(one: Json | None) -> tuple[str, str]:
    if one is None:
        return WITHHELD, WITHHELD
    spread, low, high = one["deviation"], one["lower_quartile"], one["upper_quartile"]
    mean = f"{_figure(one['mean'], spread)} ({_figure(spread, spread)})"
    return mean, _interval(one["median"], low, high)


def _regression(terms: list[Json], fit: Json, sites: list[str]) -> Iterator[Block]:
    if fit["failure"]:
        yield Paragraph(f"There is no regression: {fit['failure']}.", is_warning=True)
    events = "" if fit["events"] is None else f", with {fit['events']:,} events"
    yield Paragraph(
        f"{fit['records']:,} records are complete{events}; {fit['left_out']:,} are left out for"
        " missing values."
    )
    main = f"{KINDS[fit['kind']][1]} (95 % interval)"
    head, is_linear = ["term", "comparison", main, "p", "coefficient (SE)"], fit["kind"] == "linear"
    of_columns = [one for one in terms if is_of_column(one["term"], fit, sites)]
    if of_columns:
        forest = Forest([_span(one, is_linear=is_linear) for one in of_columns], not is_linear)
        rows = [_term(one, is_linear=is_linear) for one in of_columns]
        yield Table(head, rows, "Each estimate is adjusted for all other terms.", forest)
    for why in dict.fromkeys(fit["not_estimated"].values()):
        names = "; ".join(name for name, one in fit["not_estimated"].items() if one == why)
        yield Paragraph(f"No estimate ({why}): {names}.", is_warning=True)
    if rest := [_term(one, is_linear=is_linear) for one in terms if one not in of_columns]:
        yield Details("Intercept" + " and sites" * (len(rest) > 1), [Table(head, rest)])


def _span(one: Json, *, is_linear: bool) -> tuple[float, float, float] | None:
    keys = ("estimate", "low", "high") if is_linear else ("ratio", "ratio_low", "ratio_high")
    value, low, high = (one[key] for key in keys)
    return None if None in (value, low, high) else (value, low, high)


def _term(one: Json, *, is_linear: bool) -> list[str]:
    against = f"against {one['reference']}" if one["reference"] else f"per {one['unit'] or 'unit'}"
    span, error = _span(one, is_linear=is_linear), one["standard_error"]
    return [
        one["term"],
        "" if one["term"] == "intercept" else against,
        "" if span is None else _interval(*span, 2 if is_linear else 3),
        _p(one["p"]),
        f"{_figure(one['estimate'], error, 3)} ({_figure(error, error, 3)})",
    ]


def _curves(found: Json, least: int) -> Iterator[Block]:
    overview, points, by = [], [], found["by"] or "curve"
    for curve in found["curves"]:
        counts = _count(curve["records"]), _count(curve["events"])
        overview.append([curve["value"], *counts, _median(curve)])
        for one in curve["points"]:
            shares = one["survival"], one["low"], one["high"]
            digits = "{:#.2g}" if curve["records"] is None else "{:.3f}"  # more would tell them
            form = f"{digits} ({digits} to {digits})"
            share = WITHHELD if None in shares else form.format(*shares)
            if one["at_risk"] or None not in shares:
                points.append([curve["value"], f"{one['time']:g}", _count(one["at_risk"]), share])
    yield _drawn(found, least)
    yield Table([by, "records", "events", f"median {found['time']} (95 % interval)"], overview)
    for key, title in (("log_rank", "Log-rank test"), ("log_rank_within_sites", "Within sites")):
        if test := found[key]:
            square = f"χ²({test['degrees_of_freedom']}) = {test['chi_square']:.2f}"
            p = _p(test["p"])
            yield Paragraph(f"{title}: {square}, p {p if p.startswith('<') else f'= {p}'}.")
    if found["left_out"] != 0:
        yield Paragraph(f"Records left out for a missing value: {_count(found['left_out'])}.")
    head = [by, found["time"], "at risk", "event-free (95 % interval)"]
    yield Details("The curves as a table", [Table(head, points)])


def _median(curve: Json) -> str:
    if curve["is_median_withheld"]:
        return WITHHELD
    times = [curve.get(key) for key in ("median", "median_low", "median_high")]
    median, low, high = ("not reached" if time is None else f"{time:g}" for time in times)
    return median if times[1] is None else f"{median} ({low} to {high})"


def _drawn(found: Json, least: int) -> Survival:
    """Only what the answer shows, up to the last time at which it shows something."""
    lines, end = {}, 0.0
    for curve in found["curves"]:
        points = [*curve["points"], *curve.get("between", ())]
        known = [(one["time"], one["survival"], one["low"], one["high"]) for one in points]
        lines[curve["value"]] = sorted(point for point in known if None not in point)
        end = max([end, *(one["time"] for one in points if one["at_risk"] or one["survival"])])
    times = [one["time"] for one in found["curves"][0]["points"] if one["time"] <= end]
    at_risk = {
        curve["value"]: [_count(one["at_risk"]) for one in curve["points"][: len(times)]]
        for curve in found["curves"]
    }
    note = "Points are Kaplan-Meier estimates, joined by straight lines; bands are 95 % intervals."
    if least > 1:
        note += f" No step of under {least} events is shown. {_withheld(least)}"
    if short := [name for name, line in lines.items() if len(line) < 2]:
        note += f" Events are too few to draw: {', '.join(short)}."
    return Survival("Share without the event", found["time"], times, lines, at_risk, note)


def methods(answer: Json) -> Iterator[str]:
    """Sentences on the statistics, if the answer has any."""
    if not any(answer.get(part) for part in ("table_one", "regression_fit", "curves")):
        return
    if lacking := answer["without_outcome"]:
        yield f"Records without an outcome were left out ({lacking:,})."
    if (fit := answer["regression_fit"]) and not fit["failure"]:
        sites = "an intercept for each site" if fit["site_effects"] else "one intercept"
        if fit["kind"] == "cox":
            sites = "stratification by site and Efron's method for ties"
        yield f"{KINDS[fit['kind']][0]} regression used the complete records, with {sites}."
        if fit["is_firth"]:
            yield "Because of separation, it has Firth's correction."
        yield f"Intervals and tests are Wald's, from {ERRORS[fit['errors']]}."
        if fit["is_firth"] and fit["errors"] != "model":
            yield "The model's standard errors were used where they are larger."
    if curves := answer["curves"]:
        yield (
            f"Kaplan-Meier times were rounded up to steps of {curves['time_step']:g};"
            " intervals are Greenwood's, on the log-log scale, and Brookmeyer and Crowley's for"
            " medians."
        )
    yield "P values are two-sided, and not adjusted for multiple tests."
    if (least := answer["least_records"]) > 1:
        yield _withheld(least)


def _withheld(least: int) -> str:
    return f"A {WITHHELD} withholds a figure of under {least} records, or one that tells it."


def _count(rows: int | None, of: int = 0) -> str:
    if rows is None:
        return WITHHELD
    return f"{rows:,} ({100 * rows / of:.1f})" if of else f"{rows:,}"


def _p(p: float | None) -> str:
    return WITHHELD if p is None else "< 0.001" if p < 0.001 else f"{p:#.2g}"


def _interval(value: float, low: float, high: float, digits: int = 2) -> str:
    def shown(figure: float) -> str:
        return _figure(figure, min(high - low, abs(figure) or math.inf), digits)

    return f"{shown(value)} ({shown(low)} to {shown(high)})"


def _figure(value: float, precision: float, digits: int = 2) -> str:
    """With the decimals that show so many `digits` of `precision`."""
    if value and not 1e-6 < abs(value) < 1e12:
        return f"{value:.3g}"
    if not precision:
        return f"{value:.10g}"
    return f"{value:.{max(0, digits - 1 - math.floor(math.log10(precision)))}f}"
