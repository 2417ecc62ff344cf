"""Lays out a study's regression and survival curves, and describes the statistical methods.

Both `gossipctl results` and the report show these blocks. An `answer` is a result of job.results:
the JSON form of `learner.metadata.statistics.StudyStatistics`. A figure in it is None if the study
withholds it, because it rests on fewer than "least_records" patients.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cli.report.document import Block, Details, Forest, Paragraph, Section, Table
from cli.report.number_formats import (
    format_interval,
    format_number,
    format_p,
    withheld_note,
)
from cli.report.survival import survival_sections
from learner.metadata.statistics import KINDS, is_of_column

Json = dict[str, Any]

ERRORS = {
    "model": "the model's standard errors",
    "robust": "robust (sandwich) standard errors",
    "clustered": "robust standard errors, clustered by id",
}


def estimates(answer: Json) -> list[Section]:
    """Build a section each for the regression and the survival curves, if the answer has them."""
    sections = []
    fit = answer.get("regression_fit")
    if fit:
        kind, _ = KINDS[fit["kind"]]
        blocks = list(_regression_blocks(answer["regression"], fit, answer["sites"]))
        sections.append(Section(f"{kind} regression of {fit['outcome']}", blocks))
    return sections + survival_sections(answer)


def _regression_blocks(terms: list[Json], fit: Json, sites: list[str]) -> Iterator[Block]:
    """Yield the regression's counts, its table with a forest plot, and what was not estimated."""
    if fit["failure"]:
        yield Paragraph(f"There is no regression: {fit['failure']}.", is_warning=True)
    events = "" if fit["events"] is None else f", with {fit['events']:,} events"
    yield Paragraph(
        f"{fit['records']:,} records are complete{events}; {fit['left_out']:,} are left out for"
        " missing values."
    )

    _, effect_title = KINDS[fit["kind"]]  # such as "odds ratio"
    head = ["term", "comparison", f"{effect_title} (95 % interval)", "p", "coefficient (SE)"]
    is_linear = fit["kind"] == "linear"
    # The terms of the data's columns. The others are the intercept and the sites' effects.
    column_terms = [term for term in terms if is_of_column(term["term"], fit, sites)]
    if column_terms:
        rows = [_term_row(term, is_linear=is_linear) for term in column_terms]
        effects = [_effect(term, is_linear=is_linear) for term in column_terms]
        forest = Forest(effects, is_ratio=not is_linear)
        yield Table(head, rows, "Each estimate is adjusted for all other terms.", forest)

    names_by_reason: dict[str, list[str]] = {}
    for name, reason in fit["not_estimated"].items():
        names_by_reason.setdefault(reason, []).append(name)
    for reason, names in names_by_reason.items():
        yield Paragraph(f"No estimate ({reason}): {'; '.join(names)}.", is_warning=True)

    intercepts = [term for term in terms if term not in column_terms]
    if intercepts:
        rows = [_term_row(term, is_linear=is_linear) for term in intercepts]
        yield Details("Intercept and sites" if len(rows) > 1 else "Intercept", [Table(head, rows)])


def _effect(term: Json, *, is_linear: bool) -> tuple[float, float, float] | None:
    """Return (value, low, high) of a term's ratio, or in a linear regression of its coefficient."""
    if is_linear:
        effect = (term["estimate"], term["low"], term["high"])
    else:
        effect = (term["ratio"], term["ratio_low"], term["ratio_high"])
    return None if None in effect else effect


def _term_row(term: Json, *, is_linear: bool) -> list[str]:
    """Format one term as a row of the regression's table."""
    if term["term"] == "intercept":
        comparison = ""
    elif term["reference"]:
        comparison = f"against {term['reference']}"
    else:
        comparison = f"per {term['unit'] or 'unit'}"
    effect = _effect(term, is_linear=is_linear)
    interval = "" if effect is None else format_interval(*effect, digits=2 if is_linear else 3)
    precision = term["standard_error"]
    coefficient = format_number(term["estimate"], precision, digits=3)
    error = format_number(term["standard_error"], precision, digits=3)
    return [term["term"], comparison, interval, format_p(term["p"]), f"{coefficient} ({error})"]


def methods(answer: Json) -> Iterator[str]:
    """Yield the sentences that describe the statistical methods, if the answer has statistics."""
    if not any(answer.get(part) for part in ("table_one", "regression_fit", "curves")):
        return
    without_outcome = answer["without_outcome"]
    if without_outcome:
        yield f"Records without an outcome were left out ({without_outcome:,})."
    fit = answer["regression_fit"]
    if fit and not fit["failure"]:
        sites = "an intercept for each site" if fit["site_effects"] else "one intercept"
        if fit["kind"] == "cox":
            sites = "stratification by site and Efron's method for ties"
        yield f"{KINDS[fit['kind']][0]} regression used the complete records, with {sites}."
        if fit["kind"] == "cox" or (fit["site_effects"] and fit["kind"] != "linear"):
            yield "Any site without different outcomes to compare adds nothing to the estimates."
        if fit["is_firth"]:
            yield "Because of separation, it has Firth's correction."
        yield f"Intervals and tests are Wald's, from {ERRORS[fit['errors']]}."
        if fit["is_firth"] and fit["errors"] != "model":
            yield "The model's standard errors were used where they are larger."
    curves = answer["curves"]
    if curves:
        yield (
            f"Kaplan-Meier times were rounded up to steps of {curves['time_step']:g};"
            " intervals are Greenwood's, on the log-log scale, and Brookmeyer and Crowley's for"
            " medians."
        )
    yield "P values are two-sided, and not adjusted for multiple tests."
    min_records = answer["least_records"]
    if min_records > 1:
        yield withheld_note(min_records)
        if not answer.get("are_parts_checked"):
            yield "A site ran gossipd 0.3.0, so that limit held only for all sites together."
