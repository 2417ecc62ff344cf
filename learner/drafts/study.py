"""The sections [study] and [statistics] of a drafted job."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy

from gossipd.inputs.columns import MANY_BUCKETS, number
from learner.data.tables.files.reading import Table
from learner.drafts.drafting import Draft
from learner.job.analysis import MOST_TERMS, Analysis
from learner.job.columns import Column
from learner.job.sections.statistics import Statistics
from learner.schema import toml_value

STUDY = """\
[study]
title = ""  # what the study asks; owners read these three before they approve
purpose = ""
contact = ""
sites = {sites}  # the first round waits for all; the first is yours
"""
NOT_PRIVATE = "a private job has no joint evaluation and no statistics: ε would not cover them"
EVALUATIONS = {
    "cross-validation": "one answer from all sites' records; held-out is faster",
    "held-out": "one answer from all sites' held-out records",
}
REGRESSIONS = {
    "logistic": "odds ratios",
    "linear": "for counts: poisson",
    "poisson": "rate ratios of a count; or linear",
    "cox": "hazard ratios, stratified by site",
}
MOST_CURVES = 6  # that one figure can show
LONGEST_LIST = 4000  # characters; the job must fit into one message


def study_section(sites: Sequence[str], evaluation: str, *, is_private: bool) -> str:
    """'' without a roster. `evaluation` is '' for none."""
    if not sites:
        return ""
    text = STUDY.format(sites=toml_value(list(sites)))
    if is_private:
        text += f"# {NOT_PRIVATE}\n"
    elif evaluation and len(sites) > 1:
        text += f'evaluation = "{evaluation}"  # {EVALUATIONS[evaluation]}\n'
    return f"{text}\n"


def statistics_section(table: Table, drafted: Mapping[str, Draft], *, trains: bool) -> str:
    """Table 1, and the regression and curves that suit the outcome."""
    analysis = Analysis(Statistics(), {name: one.column for name, one in drafted.items()})
    lines = ["[statistics]  # from totals over all rows of all sites (gossipd manual statistics)"]
    if not trains:
        lines.append("only = true  # no model is trained")
    if len(analysis.predicted) > 1 and not analysis.time:
        lines.append(f"outcome = {toml_value(analysis.outcome)}  # one of the predicted columns")
    lines.append("table_one = true")
    if analysis.regressions:
        is_count = _is_count(table, drafted[analysis.outcome])
        lines += _regression(analysis, "poisson" if is_count else analysis.regressions[0])
    else:
        lines.append("# no regression, because the outcome has more than two classes")
    if analysis.time:
        sizes = {name: len(one.classes or one.levels) for name, one in analysis.columns.items()}
        by = next((name for name in analysis.dividing if 2 <= sizes[name] <= MOST_CURVES), "")
        lines += [
            "curves = true  # Kaplan-Meier",
            f"curves_by = {toml_value(by)}  # choose the column whose values you compare",
            f"time_step = {analysis.time_step:g}  # the sites learn the events' times so exactly",
        ]
    return "\n".join(lines) + "\n\n"


def _regression(analysis: Analysis, kind: str) -> list[str]:
    inputs = {name: analysis.columns[name] for name in analysis.inputs}
    terms = {name: one for name, one in inputs.items() if one.spread and one.buckets < MANY_BUCKETS}
    listed = toml_value([*terms])
    count = sum(max(1, len(column.values) - 1) for column in terms.values())
    if not 0 < count <= MOST_TERMS or len(listed) > LONGEST_LIST:
        return [f'# regression = "{kind}"', f"# terms = []  # choose 1 to {MOST_TERMS} columns"]
    lines = [
        f'regression = "{kind}"  # {REGRESSIONS[kind]}',
        "# Keep the columns that your question needs: a row that lacks one of them is left out.",
        f"terms = {listed}",
    ]
    if others := [name for name in inputs if name not in terms]:
        lines.append(f"# nearly empty, or with too many values: {', '.join(others)}")
    if references := {name: _most_frequent(one) for name, one in terms.items() if one.values}:
        lines.append(f"references = {toml_value(references)}  # other values are compared to these")
    if kind != "cox":
        lines.append("site_effects = true  # an intercept for each site, which the others see")
    return lines


def _most_frequent(column: Column) -> str:
    return max(column.values, key=lambda value: column.shares.get(value, 0))


def _is_count(table: Table, outcome: Draft) -> bool:
    """Whole numbers from 0 or 1 on. Others, such as a blood pressure, are measurements."""
    if not outcome.column.never_negative:
        return False
    values = table.columns[outcome.heading].converted(lambda t: number(t, outcome.column.unit))
    known = values[values >= 0]
    return bool((known <= 1).any() and (known == numpy.floor(known)).all())
