"""A study's statistics as tables, with their methods, for `gossipctl results` and the report.

The arguments are the JSON of the classes in `learner.metadata.statistics`.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from cli.report.document import Block, Paragraph, Section, Table

Json = dict[str, Any]

WITHHELD = "*"
# The title of a regression, and that of its main figure.
KINDS = {
    "logistic": ("Logistic", "odds ratio"),
    "linear": ("Linear", "coefficient"),
    "poisson": ("Poisson", "rate ratio"),
    "cox": ("Cox", "hazard ratio"),
}
ERRORS = {
    "model": "the model's standard errors",
    "robust": "robust (sandwich) standard errors",
    "clustered": "robust standard errors, clustered by id",
}


def sections(answer: Json) -> list[Section]:
    """Of an answer of job.results; none if it has no statistics."""
    found = []
    if table := answer.get("table_one"):
        found.append(Section("Table 1", [_table_one(table)]))
    if fit := answer.get("regression_fit"):
        title = f"{KINDS[fit['kind']][0]} regression of {fit['outcome']}"
        found.append(Section(title, [*_regression(answer["regression"], fit)]))
    if (curves := answer.get("curves")) and curves["curves"]:
        by = f" by {curves['by']}" if curves["by"] else ""
        found.append(Section(f"Kaplan-Meier curves{by}", [*_curves(curves)]))
    if found:
        found.append(Section("Statistical methods", [Paragraph(" ".join(_methods(answer)))]))
    return found


def _table_one(table: Json) -> Table:
    groups = ["all", *(f"{table['outcome']}: {value}" for value in table["groups"][1:])]
    rows = [["records", *map(_count, table["records"]), "", ""]]
    rows += [row for column in table["columns"] for row in _described(column, len(groups))]
    end = None if any(column["test"] for column in table["columns"]) else -2
    return Table(["", *groups, "p", "test"][:end], [row[:end] for row in rows])


def _described(column: Json, groups: int) -> Iterator[list[str]]:
    name = column["column"] + (f" ({column['unit']})" if column["unit"] else "")
    test = [_p(column["p"]), column["test"]] if column["test"] else ["", ""]
    if column["summaries"]:
        means, medians = zip(*map(_summary, column["summaries"]), strict=True)
        yield [f"{name}, mean (SD)", *means, *test]
        yield ["  median (quartiles)", *medians, "", ""]
    else:
        yield [f"{name}, n (%)", *[""] * groups, *test]
        by_group = zip(*(one["rows"] for one in column["counts"]), strict=True)
        known = [0 if None in counts else sum(counts) for counts in by_group]
        for one in column["counts"]:
            yield [f"  {one['value']}", *map(_count, one["rows"], known), "", ""]
    if column["missing"][0] != 0:
        yield ["  missing", *map(_count, column["missing"]), "", ""]


def _summary(one: Json | None) -> tuple[str, str]:
    if one is None:
        return WITHHELD, WITHHELD
    spread, low, high = one["deviation"], one["lower_quartile"], one["upper_quartile"]
    mean = f"{_figure(one['mean'], spread)} ({_figure(spread, spread)})"
    return mean, _interval(one["median"], low, high)


def _regression(terms: list[Json], fit: Json) -> Iterator[Block]:
    if fit["failure"]:
        yield Paragraph(f"There is no regression: {fit['failure']}.", is_warning=True)
    events = "" if fit["events"] is None else f", with {fit['events']:,} events"
    yield Paragraph(
        f"{fit['records']:,} records are complete{events}; {fit['left_out']:,} are left out for"
        " missing values."
    )
    if terms:
        head = ["term", "", f"{KINDS[fit['kind']][1]} (95 % interval)", "p", "coefficient (SE)"]
        yield Table(head, [_term(one, is_linear=fit["kind"] == "linear") for one in terms])
    for why in dict.fromkeys(fit["not_estimated"].values()):
        names = "; ".join(name for name, one in fit["not_estimated"].items() if one == why)
        yield Paragraph(f"No estimate ({why}): {names}.", is_warning=True)


def _term(one: Json, *, is_linear: bool) -> list[str]:
    against = f"against {one['reference']}" if one["reference"] else ""
    keys = ("estimate", "low", "high") if is_linear else ("ratio", "ratio_low", "ratio_high")
    value, low, high, error = (one[key] for key in (*keys, "standard_error"))
    return [
        one["term"],
        f"per {one['unit']}" if one["unit"] else against,
        "" if high is None else _interval(value, low, high, 2 if is_linear else 3),
        _p(one["p"]),
        f"{_figure(one['estimate'], error, 3)} ({_figure(error, error, 3)})",
    ]


def _curves(found: Json) -> Iterator[Block]:
    overview, points = [], []
    for curve in found["curves"]:
        unknown = WITHHELD if curve["is_median_withheld"] else "not reached"
        median = unknown if curve["median"] is None else f"{curve['median']:g}"
        overview.append([curve["value"], _count(curve["records"]), _count(curve["events"]), median])
        for one in curve["points"]:
            shares = one["survival"], one["low"], one["high"]
            digits = "{:#.2g}" if curve["records"] is None else "{:.3f}"  # more would tell them
            form = f"{digits} ({digits} to {digits})"
            share = WITHHELD if None in shares else form.format(*shares)
            if one["at_risk"] or None not in shares:
                points.append([curve["value"], f"{one['time']:g}", _count(one["at_risk"]), share])
    yield Table([found["by"], "records", "events", f"median {found['time']}"], overview)
    yield Table([found["by"], found["time"], "at risk", "event-free (95 % interval)"], points)
    for key, title in (("log_rank", "Log-rank test"), ("log_rank_within_sites", "Within sites")):
        if test := found[key]:
            square = f"χ²({test['degrees_of_freedom']}) = {test['chi_square']:.2f}"
            p = _p(test["p"])
            yield Paragraph(f"{title}: {square}, p {p if p.startswith('<') else f'= {p}'}.")
    if found["left_out"] != 0:
        yield Paragraph(f"Records left out for a missing value: {_count(found['left_out'])}.")


def _methods(answer: Json) -> Iterator[str]:
    yield "The statistics were computed from totals over the sites, where the records stayed."
    if lacking := answer["without_outcome"]:
        yield f"Records without an outcome were left out ({lacking:,})."
    if answer["table_one"]:
        yield "Percentages and tests in Table 1 are of the records that have a value."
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
            " intervals are Greenwood's, on the log-log scale."
        )
    yield "P values are two-sided, and not adjusted for multiple tests."
    if (least := answer["least_records"]) > 1:
        yield f"A {WITHHELD} withholds a figure of under {least} records, or one that tells it."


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
