"""Estimate what a study's statistics will withhold, before any other site is invited.

The study's own statistics run on stand-ins for its sites (`stand_ins`), once for each threshold.
Each answer is then compared with the one for a threshold of 1. So this module knows no rule of
withholding, and follows every change of them.

Rules kept here:
- equal tables and jobs give equal estimates: all draws are seeded, and no clock limits the work;
- the estimate is for the founder alone, and nothing of it gets into the job.
"""

from __future__ import annotations

import tomllib
from dataclasses import asdict, dataclass, replace
from typing import cast

from gossipd.api.steps import OfferedThreshold, WithheldAtThreshold, WithholdingEstimate
from gossipd.api.study import StudyResults
from gossipd.quantities import counted
from gossipd_study.answer.bands import OTHER
from gossipd_study.answer.descriptions import Described, TableOne
from gossipd_study.answer.statistics import StudyStatistics
from gossipd_study.report.document import Table
from gossipd_study.report.number_formats import WITHHELD
from gossipd_study.report.table_one import table_one
from gossipd_study.statistics.analysis import statistics
from gossipd_study.statistics.computation import Group, run_together
from gossipd_study.statistics.rows import Rows, read_rows
from gossipd_study.thresholds import EstimateWithholding, no_estimate
from gossipd_study.withholding.stand_ins import StandIns
from learner.data.tables.files.notation import named
from learner.job.analysis import Analysis
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table
from learner.job.settings import Job

MAX_SITES = 5  # stand-ins; with more, the others' records are shared among so many
MAX_OTHER_COLUMNS = 60  # of Table 1, beside those that the regression and the curves need
DRAWS = 3  # the middle one is shown, so that a single odd draw does not mislead
MAX_VALUES_FOR_DRAWS = 100_000  # rows times columns of all stand-ins; larger ones are drawn once
MAX_NAMED_COLUMNS = 12

COMPLETE = "complete"
COARSER = "coarser"
MISSING = "missing"


@dataclass(frozen=True, slots=True)
class _Verdict:
    """How the regression or the curves come out, as a key and in words."""

    state: str = ""
    sentence: str = ""


def estimate(question: EstimateWithholding) -> WithholdingEstimate:
    """Estimate for each threshold. Raises LearnerError, SchemaError."""
    job = job_from_table(tomllib.loads(question.job), source="the job")
    analysis = Analysis.of(job)
    path = question.source.partition(":")[2]
    all_rows = read_rows(job, path, OwnTable(**question.own))
    if not len(all_rows):
        return no_estimate("no row of your table has an outcome.")
    rows = _with_fewer_columns(all_rows, analysis)
    offers = cast("list[OfferedThreshold]", question.thresholds)

    other_sites = len(job.study.sites) - 1
    own_size = len(rows) + rows.without_outcome
    if 0 < question.rows <= own_size:
        return no_estimate(
            f"all sites together must have more than your {own_size:,} records. Correct the number."
        )
    other_size = question.rows - own_size if question.rows else other_sites * own_size
    others = min(other_sites, MAX_SITES - 1)
    stand_ins = StandIns(
        rows,
        by=job.statistics.compare or analysis.outcome,
        terms=analysis.terms if job.statistics.regression != "none" else (),
        threshold=max(offer["threshold"] for offer in offers),
    )

    draws = []
    for seed in range(DRAWS):
        sites = stand_ins.draw(others, other_size / others / own_size, seed)
        thresholds = {1, *(offer["threshold"] for offer in offers)}
        answers = {threshold: _answer(job, sites, threshold) for threshold in thresholds}
        draws.append(
            [_compared(offer, job, answers[offer["threshold"]], answers[1]) for offer in offers]
        )
        if sum(map(len, sites)) * len(rows.variables) > MAX_VALUES_FOR_DRAWS:
            break
    draws.sort(key=lambda draw: [(len(row["columns"]), row["withheld_cells"]) for row in draw])

    basis = (
        f"This is an estimate from your table alone. It takes {counted(other_sites, 'other site')}"
        f" to have {other_size:,} records{' together' if other_sites > 1 else ''}, and patients"
        " like yours. Smaller sites, other values and more missing values can withhold more."
    )
    if len(rows.variables) < len(all_rows.variables):
        basis += f" It has tried {len(rows.variables):,} of {len(all_rows.variables):,} columns."
    return {"basis": basis, "thresholds": draws[len(draws) // 2]}


def _with_fewer_columns(rows: Rows, analysis: Analysis) -> Rows:
    """Of a wide table, keep the columns that have a role, and an even sample of the others."""
    settings = analysis.settings
    needed = {analysis.outcome, analysis.time, analysis.follow_up}
    needed |= {settings.compare, settings.curves_by}
    if settings.regression != "none":
        needed.update(analysis.terms)
    others = [name for name in rows.variables if name not in needed]
    count = min(len(others), MAX_OTHER_COLUMNS)
    needed.update(others[index * len(others) // count] for index in range(count))
    variables = {name: variable for name, variable in rows.variables.items() if name in needed}
    return replace(rows, variables=variables)


def _answer(job: Job, sites: list[Rows], threshold: int) -> StudyStatistics:
    names = tuple(job.study.sites[: len(sites)])
    computations = [
        statistics(job, rows, Group(names, index, threshold)) for index, rows in enumerate(sites)
    ]
    return run_together(computations)[0]


def _compared(
    offer: OfferedThreshold, job: Job, answer: StudyStatistics, exact: StudyStatistics
) -> WithheldAtThreshold:
    """Say what an answer lacks beside the `exact` one, which has the threshold 1."""
    withheld_cells, cells = _count_cells(answer)
    columns = _coarser_columns(answer, exact)
    regression = _Verdict()
    if job.statistics.regression != "none":
        regression = _regression(answer, exact)
    curves = _Verdict()
    if job.statistics.curves:
        curves = _curves(answer, exact)

    sentences = []
    if answer.table_one and exact.table_one:
        listed = named(columns, MAX_NAMED_COLUMNS)
        merged = _merged_columns(answer.table_one, exact.table_one)
        if withheld_cells:
            text = f"about {withheld_cells:,} of {cells:,} cells are withheld, in {listed}"
        elif columns != merged:
            text = f"none of {cells:,} cells is withheld, but figures are coarser in {listed}"
        else:
            text = f"none of {cells:,} cells is withheld"
        sentences.append(f"Table 1: {text}.")
        if merged:
            listed = named(merged, MAX_NAMED_COLUMNS)
            sentences.append(f"Values are merged, and lose their own lines, in {listed}.")
        if len(answer.table_one.groups) == 1 < len(exact.table_one.groups):
            sentences.append(f"It is not divided by {exact.table_one.outcome}.")
        elif lost := [arm for arm in exact.table_one.groups if arm not in answer.table_one.groups]:
            sentences.append(f"All statistics leave out the patients with {named(lost)}.")
        elif answer.table_one.records[0] < exact.table_one.records[0]:
            sentences.append("It leaves out some records.")
    elif job.statistics.table_one:
        sentences.append("There is no Table 1.")
    sentences += [verdict.sentence for verdict in (regression, curves) if verdict.sentence]
    return {
        **offer,
        "withheld_cells": withheld_cells,
        "cells": cells,
        "columns": columns,
        "regression": regression.state,
        "curves": curves.state,
        "sentences": sentences,
    }


def _count_cells(answer: StudyStatistics) -> tuple[int, int]:
    """Count the stars and all figures of Table 1 as the report prints it, without the tests."""
    if answer.table_one is None:
        return 0, 0
    group_count = len(answer.table_one.groups)
    cells: list[str] = []
    for block in table_one(cast("StudyResults", asdict(answer))):
        if isinstance(block, Table):
            for row in block.rows:
                cells += filter(None, row[1 : 1 + group_count])
    return cells.count(WITHHELD), len(cells)


def _coarser_columns(answer: StudyStatistics, exact: StudyStatistics) -> list[str]:
    """Name the columns of Table 1 that lack a figure, or a value that the exact table has."""
    if answer.table_one is None or exact.table_one is None:
        return []
    exact_values = {column.column: _values(column) for column in exact.table_one.columns}
    names = []
    for column in answer.table_one.columns:
        has_gap = None in column.missing or None in column.summaries
        has_gap |= any(None in count.rows for count in column.counts)
        if has_gap or exact_values.get(column.column, set()) - _values(column):
            names.append(column.column)
    return names


def _merged_columns(answer: TableOne, exact: TableOne) -> list[str]:
    """Name the columns in which a value has no line of its own, unlike in the `exact` table."""
    exact_values = {column.column: _values(column) for column in exact.columns}
    names = []
    for column in answer.columns:
        with_line = {count.value for count in column.counts if count.rows[0] is not None}
        has_sum = bool(column.merged) or OTHER in _values(column)
        if has_sum and exact_values.get(column.column, set()) - with_line:
            names.append(column.column)
    return names


def _values(column: Described) -> set[str]:
    return {count.value for count in column.counts if count.rows[0] != 0}


def _regression(answer: StudyStatistics, exact: StudyStatistics) -> _Verdict:
    if not answer.regression:
        if exact.regression_fit and exact.regression_fit.failure:
            reason = exact.regression_fit.failure.rstrip(".")
            return _Verdict(MISSING, f"There is no regression, at any threshold: {reason}.")
        return _Verdict(MISSING, "There is no regression.")
    terms = {term.term for term in answer.regression}
    if lost := [term.term for term in exact.regression if term.term not in terms]:
        listed = named(lost, MAX_NAMED_COLUMNS)
        return _Verdict(COARSER, f"The regression is coarser: it merges or leaves out {listed}.")
    if _shown_arms(answer) < _shown_arms(exact):
        return _Verdict(COARSER, "The regression has all its terms, but not each group's outcomes.")
    return _Verdict(COMPLETE, "The regression is complete.")


def _shown_arms(answer: StudyStatistics) -> int:
    fit = answer.regression_fit
    return len(fit.comparison.arms) if fit and fit.comparison else 0


def _curves(answer: StudyStatistics, exact: StudyStatistics) -> _Verdict:
    if answer.curves is None or not answer.curves.curves:
        return _Verdict(MISSING, "There are no curves.")
    shown = {curve.value for curve in answer.curves.curves}
    exact_curves = exact.curves.curves if exact.curves else []
    if lost := [curve.value for curve in exact_curves if curve.value not in shown]:
        return _Verdict(COARSER, f"The curves are coarser, and there is none for {named(lost)}.")
    if answer.least_records > 1 and answer.curves.is_coarsened:
        text = f"The curves are coarser: each step has at least {answer.least_records} events."
        return _Verdict(COARSER, text)
    return _Verdict(COMPLETE, "The curves are complete.")
