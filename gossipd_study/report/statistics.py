"""Lays out a study's regression and survival curves, and describes the statistical methods."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from gossipd_study.answer.effects import (
    contrast_of,
    effect_of,
    effect_title,
    event_name,
    outcome_name,
    percent,
    term_name,
)
from gossipd_study.answer.medians import curves_of
from gossipd_study.answer.statistics import KINDS, is_of_column
from gossipd_study.report.arms import arm_blocks, arm_methods
from gossipd_study.report.document import Block, Details, Forest, Paragraph, Section, Table
from gossipd_study.report.number_formats import (
    format_interval,
    format_number,
    format_p,
    withheld_note,
)
from gossipd_study.report.survival import survival_sections
from gossipd_study.report.table_one import table_one_methods

if TYPE_CHECKING:
    from gossipd.api.descriptions import SurvivalCurves
    from gossipd.api.regression import RegressionFit, RegressionTerm
    from gossipd.api.study import StudyResults


ERRORS = {
    "model": "the model's standard errors",
    "robust": "robust (sandwich) standard errors",
    "clustered": "robust standard errors, clustered by id",
}
# Only an answer's notes say whether records are left out for more than missing values. They are
# signed, so their wording stays (`follow_up.rows_at_risk`, `regression_arms.choose_arms`).
OTHER_CAUSES = {
    "having no time at risk": re.compile(
        r"The regression leaves out the records whose .* (zero|negative|equal to|after) "
    ),
    "being in no arm that is compared": re.compile(
        r"The regression leaves out (the arm|records with a) "
    ),
}


def estimates(answer: StudyResults) -> list[Section]:
    """Build a section each for the regression and the survival curves, if the answer has them."""
    sections = []
    fit = answer.get("regression_fit")
    if fit:
        kind, _ = KINDS[fit["kind"]]
        outcome = outcome_name(fit)
        if comparison := fit.get("comparison"):
            blocks = list(arm_blocks(fit, answer))
            subject = "Death" if outcome == "death" else outcome  # a column's name keeps its case
            sections.append(Section(f"{subject} by {comparison['column']}", blocks))
        blocks = list(_regression_blocks(fit, answer))
        sections.append(Section(f"{kind} regression of {outcome}", blocks))
    return sections + survival_sections(answer)


def _regression_blocks(fit: RegressionFit, answer: StudyResults) -> Iterator[Block]:
    """Yield the regression's counts, its table with a forest plot, and what was not estimated."""
    if fit["failure"]:
        yield Paragraph(f"There is no regression: {fit['failure']}.", is_warning=True)
    yield Paragraph(_complete_records(fit, answer.get("notes", [])))

    terms = answer["regression"]
    sites = answer["sites"]
    head = ["term", "comparison", f"{effect_title(fit)} (95 % interval)", "p", "coefficient (SE)"]
    is_linear = fit["kind"] == "linear"
    # The terms of the data's columns. The others are the intercept and the sites' effects.
    column_terms = [term for term in terms if is_of_column(term["term"], fit, sites)]
    if column_terms:
        rows = [_term_row(term, fit) for term in column_terms]
        effects = [effect_of(term, fit) for term in column_terms]
        forest = Forest(effects, is_ratio=not is_linear)
        note = _on_adjustment(fit) if len(rows) > 1 else ""
        yield Table(head, rows, note, forest)

    names_by_reason: dict[str, list[str]] = {}
    for name, reason in fit["not_estimated"].items():
        names_by_reason.setdefault(reason, []).append(name)
    for reason, names in names_by_reason.items():
        yield Paragraph(f"No estimate ({reason}): {'; '.join(names)}.", is_warning=True)

    intercepts = [term for term in terms if term not in column_terms]
    if intercepts:
        rows = [_term_row(term, fit) for term in intercepts]
        yield Details("Intercept and sites" if len(rows) > 1 else "Intercept", [Table(head, rows)])


def _complete_records(fit: RegressionFit, notes: list[str]) -> str:
    """Count the regression's records, and say why the others are left out."""
    events = "" if fit["events"] is None else f", with {fit['events']:,} events"
    text = f"{fit['records']:,} records are complete{events}"
    left_out = fit["left_out"]
    if not left_out:
        return f"{text}; none is left out."
    causes = ["missing values"]
    causes += [cause for cause, pattern in OTHER_CAUSES.items() if any(map(pattern.match, notes))]
    share = percent(left_out / (fit["records"] + left_out))
    verb = "is" if left_out == 1 else "are"
    return f"{text}; {left_out:,} ({share} %) {verb} left out for {' or '.join(causes)}."


def _on_adjustment(fit: RegressionFit) -> str:
    """Say how to read a table of several terms."""
    comparison = fit.get("comparison")
    if comparison and not comparison["adjusted_for"]:
        return ""  # the terms are only the arms
    note = (
        "Each estimate is adjusted for all other terms. Terms that measure much the same thing"
        " share their effect, so each can look weaker than it would alone."
    )
    if comparison:
        note += f" The study compares {comparison['column']}; the other terms are for adjustment."
    return note


def _term_row(term: RegressionTerm, fit: RegressionFit) -> list[str]:
    """Format one term as a row of the regression's table."""
    is_linear = fit["kind"] == "linear"
    comparison = "" if term["term"] == "intercept" else contrast_of(term)
    effect = effect_of(term, fit)
    interval = ""
    if effect is not None:
        interval = format_interval(*effect, digits=2 if is_linear else 3, is_ratio=not is_linear)
    precision = term["standard_error"]
    coefficient = format_number(term["estimate"], precision, digits=3)
    error = format_number(term["standard_error"], precision, digits=3)
    return [term_name(term), comparison, interval, format_p(term["p"]), f"{coefficient} ({error})"]


def _time_to_event(answer: StudyResults, time: str, event: str) -> str:
    """Word the outcome of a Cox regression or of curves. `time` is its column."""
    table = answer.get("table_one")
    units = {column["column"]: column["unit"] for column in table["columns"]} if table else {}
    survival = curves_of(answer)
    unit = survival["time_unit"] if survival else units.get(time, "")
    text = f"the time in {unit}" if unit else "the time"
    if time.casefold() not in ("time", unit):
        text += f" (column {time})"
    name = event_name(event)
    text += f" to {name}" if name == event else f" to {name} ({event})"
    return f"{text}; other records are censored"


def _regression_methods(fit: RegressionFit, answer: StudyResults) -> Iterator[str]:
    """Yield the sentences from which a reader can fit the same model to the pooled rows."""
    intercepts = "an intercept for each site" if fit["site_effects"] else "one intercept"
    if fit["kind"] == "cox":
        intercepts = "stratification by site and Efron's method for ties"
    yield f"{KINDS[fit['kind']][0]} regression used the complete records, with {intercepts}."
    if sharing := fit.get("shared_intercept"):
        yield f"Because of small sites, these share one intercept: {'; '.join(sharing)}."
    outcome = fit.get("event") or fit["outcome"]
    if fit.get("time"):
        outcome = _time_to_event(answer, fit["time"], outcome)
    yield f"Its outcome is {outcome}."
    sites = answer["sites"]
    terms = [term for term in answer["regression"] if is_of_column(term["term"], fit, sites)]
    yield f"Its estimated terms are: {', '.join(map(term_name, terms)) or 'none'}."
    if fit.get("entry"):
        yield f"A record is at risk after {fit['entry']}, up to and including {fit['time']}."
    if fit["kind"] == "cox":
        yield "It assumes proportional hazards, which was not tested."
    if fit.get("exposure"):
        yield f"The logarithm of {fit['exposure']} is an offset."
    elif fit["kind"] == "poisson":
        yield "It has no offset, so it compares counts per record, and not rates."
    if fit["kind"] == "cox" or (fit["site_effects"] and fit["kind"] != "linear"):
        which = "other site" if sharing else "site"
        lack = "with only one outcome" if fit["kind"] == "logistic" else "without events"
        yield f"Any {which} {lack} adds nothing to the regression's estimates."
    if fit["is_firth"]:
        yield "Because of separation, the regression has Firth's correction."
    yield f"Intervals and tests are Wald's, from {ERRORS[fit['errors']]}."
    yield from _t_distributions(terms)
    if fit["is_firth"] and fit["errors"] != "model":
        yield "The model's standard errors were used where they are larger."
    if comparison := fit.get("comparison"):
        yield from arm_methods(fit)
        yield from _t_distributions(comparison["crude"], prefix="crude ")


def _t_distributions(terms: list[RegressionTerm], prefix: str = "") -> Iterator[str]:
    """Yield a sentence for each t distribution that these terms use."""
    names_by_widening: dict[tuple[int, float], list[str]] = {}
    for term in terms:
        if freedom := term.get("degrees_of_freedom"):
            names = names_by_widening.setdefault((freedom, term["variance_factor"]), [])
            names.append(prefix + term_name(term))
    for (freedom, factor), names in names_by_widening.items():
        sentence = f"The t distribution with {freedom:,} degrees of freedom was used"
        if factor != 1:
            sentence += f", and because ids are few {factor:.4g} times the clustered variance,"
        yield f"{sentence} for {', '.join(names)}."


def _curve_methods(curves: SurvivalCurves) -> Iterator[str]:
    """Yield the sentences on the curves, their tests and the median follow-up."""
    if curves.get("has_rounded_times") is not False:
        yield f"Kaplan-Meier times were rounded up to steps of {curves['time_step']:g}."
    yield (
        "Kaplan-Meier curves pool the sites, without adjustment. They have Greenwood's intervals,"
        " on the log-log scale, and their medians Brookmeyer and Crowley's."
    )
    if curves["log_rank"]:
        also = ", pooled and stratified by site" if curves["log_rank_within_sites"] else ""
        yield f"The log-rank test compares the curves{also}."
    if follow_up := curves.get("follow_up"):
        yield (
            "Median follow-up is the median of the curve with events and censoring reversed"
            " (Schemper and Smith)."
        )
        if not follow_up["is_withheld"]:
            yield (
                "For it, the sites revealed how many records are censored at the times of events"
                " and at regular times, and single times of censoring near that median."
            )


def methods(answer: StudyResults) -> Iterator[str]:
    """Yield the sentences that describe the statistical methods, if the answer has statistics."""
    if not any(answer.get(part) for part in ("table_one", "regression_fit", "curves")):
        return
    without_outcome = answer["without_outcome"]
    if without_outcome:
        yield f"Records without an outcome were left out ({without_outcome:,})."
    yield from table_one_methods(answer)
    fit = answer["regression_fit"]
    if fit and not fit["failure"]:
        yield from _regression_methods(fit, answer)
    curves = curves_of(answer)
    if curves:
        if curves["event"] and (not fit or fit["failure"]):
            yield f"The outcome is {_time_to_event(answer, curves['time'], curves['event'])}."
        yield from _curve_methods(curves)
    if curves or answer["regression"]:
        yield "The intervals of estimates are 95 % confidence intervals."
    yield "P values are two-sided, and not adjusted for multiple tests."
    min_records = answer["least_records"]
    if min_records > 1:
        yield withheld_note(min_records)
        if not answer.get("are_parts_checked"):
            yield "A site ran gossipd 0.3.0, so that limit held only for all sites together."
