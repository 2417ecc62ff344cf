"""Runs all statistics that a job asks for: Table 1, a regression, survival curves.

docs/studies/statistics.md describes the methods.

The highest of the owners' thresholds, `min_records`, applies to the whole study. It also holds for
what is left of a total when a site subtracts its own part (see `disclosure`).
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from gossipd.inputs.columns import LIMIT
from gossipd.messages import Message
from gossipd_study.answer.statistics import StudyStatistics
from gossipd_study.answer.stored import page_wording
from gossipd_study.statistics.arms import rows_of_shown_arms
from gossipd_study.statistics.categories import with_common_levels
from gossipd_study.statistics.computation import Computation, Group
from gossipd_study.statistics.disclosure import must_withhold, too_few
from gossipd_study.statistics.earlier_tables import safe_division
from gossipd_study.statistics.kaplan_meier import curves
from gossipd_study.statistics.regression import regression
from gossipd_study.statistics.regression_checks import check_regression
from gossipd_study.statistics.rows import Rows
from gossipd_study.statistics.table_one import table_one
from learner.data.tables.encoding import logarithms
from learner.job.analysis import Analysis
from learner.job.settings import Job


def statistics(job: Job, rows: Rows, group: Group) -> Computation[StudyStatistics]:
    """Compute the job's statistics over all sites. The result names what could not be computed."""
    analysis = Analysis.of(job)
    settings = job.statistics

    # Each site writes its limit into its own slot, so the total lists the limits of all sites.
    limits = [0] * len(group.sites)
    limits[group.own] = group.least_records
    total = yield np.array([len(rows), rows.patients, rows.without_outcome, *limits], np.int64)
    records, patients, without_outcome, *limits = total.tolist()
    min_records = max(limits)
    group = replace(group, least_records=min_records)

    result = StudyStatistics(
        records,
        without_outcome,
        min_records,
        are_parts_checked=group.checks_parts,
        asked_least_records=settings.least_records,
    )
    notes = _on_threshold(settings.least_records, min_records)  # the steps below append to it
    needed = max(2, min_records)  # a standard deviation needs two
    if patients < needed:
        note = f"There are no statistics: under {needed} records have an outcome."
        return replace(result, notes=[note, *map(str, notes)])
    (is_exposed,) = yield from must_withhold([[rows.patients]], group)
    if is_exposed:
        note = f"There are no statistics: {too_few(min_records)}. They need more records or sites."
        return replace(result, notes=[note, *map(str, notes)])

    is_grouped = patients < records  # some patients have several rows
    if is_grouped:
        text = f"The {records:,} records are of {patients:,} ids; the tables count records."
        notes.append(Message(text))
    notes += yield from _warn_of_outliers(rows, analysis)
    rows = yield from with_common_levels(rows, analysis, group, notes)
    table_by = settings.compare or analysis.outcome
    curves_by = analysis.curves_by
    if settings.compare:
        in_arms = yield from rows_of_shown_arms(rows, settings.compare, group, notes)
        if in_arms is None:
            table_by = ""
            curves_by = "" if curves_by == settings.compare else curves_by
        else:
            rows = in_arms
            total = yield np.array([len(rows)])
            result = replace(result, records=int(total[0]))

    checked = None
    if settings.regression != "none":
        checked = yield from check_regression(rows, analysis, group)
    if settings.table_one:
        described = rows
        if checked and checked.only_complete:
            described = rows.only(checked.is_complete)
            text = "Table 1 is coarser: it has only the regression's complete records"
            notes.append(Message(f"{text}. Otherwise {too_few(min_records)}."))
        by = yield from safe_division(described, table_by, group, notes)
        if by is not None:
            names = _described_columns(rows, analysis)
            table = yield from table_one(
                described, names, group, notes, by=by, is_grouped=is_grouped
            )
            result = replace(result, table_one=table)
    failure = Message()
    if checked:
        terms, fit, failure = yield from regression(checked, analysis, group, notes)
        result = replace(result, regression=terms, regression_fit=fit)
    if settings.curves:
        # The curves have all rows. Their events minus those of Table 1 are the incomplete rows'.
        hides_events = checked is not None and checked.only_complete
        survival = yield from curves(
            rows,
            analysis,
            group,
            notes,
            by=curves_by,
            is_grouped=is_grouped,
            hides_events=hides_events,
        )
        result = replace(result, curves=survival)
    return replace(
        result,
        notes=[str(note) for note in notes],
        page_wording=page_wording([*notes, failure]),
    )


def _on_threshold(asked: int, min_records: int) -> list[Message]:
    """Say which threshold holds, if the job has asked for one."""
    if not asked:
        return []
    request = f"The study asked to lower the threshold for small numbers to {asked}"
    if min_records > asked:
        text = f"{request}, but not every owner approved that. The threshold {min_records} held."
        return [Message(text, "For finer figures, repeat the study once all owners agree.")]
    text = f"{request}, and every owner allowed it. The threshold {max(1, min_records)} held."
    return [Message(text, "Before you publish, check whether small counts identify patients.")]


def _described_columns(rows: Rows, analysis: Analysis) -> list[str]:
    """Choose the columns of Table 1.

    By arm it is a baseline table, which leaves the outcome to the regression and the curves, if
    there are any."""
    settings = analysis.settings
    omitted = {settings.compare, settings.entry}
    if settings.compare:
        omitted.add(settings.exposure)  # the arms' rates have it, of the complete rows only
    if not settings.compare and rows.variables[analysis.outcome].levels:
        omitted.add(analysis.outcome)  # the table's groups describe it
    if settings.compare and (settings.regression != "none" or settings.curves):
        omitted.update((analysis.outcome, analysis.time))
    return [name for name in rows.variables if name not in omitted]


def _warn_of_outliers(rows: Rows, analysis: Analysis) -> Computation[list[Message]]:
    """Return a warning if any site has numbers so extreme that training would clip them.

    The statistics do not clip, so a single code such as 999 can spoil a mean."""
    has_outlier = {}
    for name, variable in sorted(rows.variables.items()):
        column = variable.column
        if name in (analysis.settings.entry, analysis.settings.exposure):
            continue  # no mean is taken of these, and they differ widely by nature
        if column.kind == "number" and column.spread and not variable.levels:
            # The job's typical value and spread are on a log scale if the column is skewed.
            distances = abs(logarithms(variable.values, column.log_around) - column.typical)
            has_outlier[name] = (distances > LIMIT * column.spread).any()
    if not has_outlier:
        return []
    site_counts = yield np.array(list(has_outlier.values()), np.int64)
    names = ", ".join(name for name, count in zip(has_outlier, site_counts, strict=True) if count)
    if not names:
        return []
    warning = Message(
        f"Extreme numbers were used as they are, in: {names}.",
        "If they are codes for missing values or mistakes, the figures are wrong: each site should"
        " look at its own.",
    )
    return [warning]
