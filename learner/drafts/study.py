"""The sections [study] and [statistics] of a drafted job.

A *study* is a job whose sites are named in advance; a *private* one has differential privacy.
*Table 1* describes the cohort, as in a clinical paper. A regression's *terms* are its input
columns. `Analysis` derives from the job's columns which statistics are possible. Its `time` names
the column with the time to an event, or is ''.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from gossipd.inputs.columns import MANY_BUCKETS, number
from gossipd.messages import Message
from learner.data.tables.files.reading import Table
from learner.data.tables.losses import has_fractions
from learner.drafts.codebook import listed_values
from learner.drafts.column_draft import Draft, job_columns
from learner.job.analysis import MOST_TERMS, Analysis
from learner.job.columns import Column
from learner.job.sections.statistics import Statistics
from learner.schema import toml_value

STUDY_SECTION = """\
[study]
title = ""  # what the study asks; owners read these three before they approve
purpose = ""
contact = ""
sites = {sites}  # the first round waits for all; the first is yours
"""
CLOSED_LINE = "closed = true  # only these sites get models and totals; each needs gossipd 0.4.0\n"
NOT_FOR_PRIVATE_JOBS = Message(
    "a private job has no joint evaluation and no statistics: ε would not cover them",
    page="a private study has no joint evaluation and no statistics: ε would not cover them",
)
EVALUATION_COMMENTS = {
    "cross-validation": "one answer from all sites' records; held-out is faster",
    "held-out": "one answer from all sites' held-out records",
}
REGRESSION_COMMENTS = {
    "logistic": "odds ratios",
    "linear": "for counts: poisson",
    "poisson": "rate ratios of a count; or linear",
    "cox": "hazard ratios, stratified by site",
}
MAX_CURVES = 6  # that one figure can show
MAX_TERMS_LENGTH = 4000  # characters; the job must fit into one message


def study_section(
    sites: Sequence[str], evaluation: str, *, is_private: bool, is_closed: bool
) -> str:
    """Write the section [study], if there are `sites`. `evaluation` is '' without a model."""
    if not sites:
        return ""
    text = STUDY_SECTION.format(sites=toml_value(list(sites)))
    if is_closed:
        text += CLOSED_LINE
    if is_private:
        text += f"# {NOT_FOR_PRIVATE_JOBS}\n"
    elif evaluation and len(sites) > 1:
        text += f'evaluation = "{evaluation}"  # {EVALUATION_COMMENTS[evaluation]}\n'
    return f"{text}\n"


def statistics_section(table: Table, drafts: Mapping[str, Draft], *, trains: bool) -> str:
    """Write [statistics]: Table 1, and the regression and curves that suit the outcome."""
    analysis = Analysis(Statistics(), job_columns(drafts))
    lines = ["[statistics]  # from totals over all rows of all sites (gossipd manual statistics)"]
    if not trains:
        lines.append("only = true  # no model is trained")
    if len(analysis.predicted) > 1 and not analysis.time:
        lines.append(f"outcome = {toml_value(analysis.outcome)}  # one of the predicted columns")
    lines.append("table_one = true")
    if not analysis.regressions:
        lines.append("# no regression, because the outcome has more than two classes")
    elif _is_count(table, drafts[analysis.outcome]):
        lines += _regression_lines(analysis, "poisson")
    else:
        lines += _regression_lines(analysis, analysis.regressions[0])
    if analysis.time:
        curves_by = _column_for_curves(analysis)
        lines += [
            "curves = true  # Kaplan-Meier",
            f"curves_by = {toml_value(curves_by)}  # choose the column whose values you compare",
            f"time_step = {analysis.time_step:g}  # the sites learn the events' times so exactly",
        ]
    return "\n".join(lines) + "\n\n"


def _column_for_curves(analysis: Analysis) -> str:
    """Return the first column that divides the rows into a few groups, or ''."""
    for name in analysis.dividing:  # the inputs whose values the job lists
        if 2 <= len(listed_values(analysis.columns[name])) <= MAX_CURVES:
            return name
    return ""


def _regression_lines(analysis: Analysis, kind: str) -> list[str]:
    """Write a regression on all suitable inputs; with none or too many, a template to fill in."""
    terms = {}
    unsuitable = []
    for name in analysis.inputs:
        column = analysis.columns[name]
        is_nearly_empty = not column.spread  # the draft writes 0 if too few rows have a value
        has_many_values = column.buckets >= MANY_BUCKETS  # hash buckets, for unlisted values
        if is_nearly_empty or has_many_values:
            unsuitable.append(name)
        else:
            terms[name] = column
    terms_text = toml_value(list(terms))
    # A category has a coefficient for each value but its reference.
    coefficients = sum(max(1, len(column.values) - 1) for column in terms.values())
    if not terms or coefficients > MOST_TERMS or len(terms_text) > MAX_TERMS_LENGTH:
        return [f'# regression = "{kind}"', f"# terms = []  # choose 1 to {MOST_TERMS} columns"]

    lines = [
        f'regression = "{kind}"  # {REGRESSION_COMMENTS[kind]}',
        "# Keep the columns that your question needs: a row that lacks one of them is left out.",
        f"terms = {terms_text}",
    ]
    if unsuitable:
        lines.append(f"# nearly empty, or with too many values: {', '.join(unsuitable)}")
    references = {
        name: _most_frequent_value(column) for name, column in terms.items() if column.values
    }
    if references:
        lines.append(f"references = {toml_value(references)}  # other values are compared to these")
    if kind != "cox":  # Cox has no intercept, and is stratified by site
        lines.append("site_effects = true  # an intercept for each site, which the others see")
    return lines


def _most_frequent_value(column: Column) -> str:
    return max(column.values, key=lambda value: column.shares.get(value, 0))


def _is_count(table: Table, outcome: Draft) -> bool:
    """Return whether an outcome looks like a count: whole numbers, the smallest being 0 or 1."""
    if not outcome.column.never_negative:
        return False
    values = table.columns[outcome.heading].converted(partial(number, unit=outcome.column.unit))
    known = values[values >= 0]  # drops NaN too
    return bool((known <= 1).any()) and not has_fractions(known)
