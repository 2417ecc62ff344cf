"""All statistics that a job asks for, as one computation (docs/statistics.md)."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from gossipd.inputs.columns import LIMIT
from learner.data.tables.encoding import logarithms
from learner.job.analysis import Analysis
from learner.job.settings import Job
from learner.metadata.statistics import StudyStatistics
from learner.statistics.categories import with_common_levels
from learner.statistics.computation import Computation, Group
from learner.statistics.kaplan_meier import curves
from learner.statistics.regression import regression
from learner.statistics.rows import Rows
from learner.statistics.table_one import table_one


def statistics(job: Job, rows: Rows, group: Group) -> Computation[StudyStatistics]:
    """From this site's `read_rows`. What cannot be computed is named in the result."""
    analysis, asked = Analysis.of(job), job.statistics
    limits = [group.least_records * (at == group.own) for at in range(len(group.sites))]
    total = yield np.array([len(rows), rows.patients, rows.without_outcome, *limits], np.int64)
    records, patients, without_outcome, *limits = total.tolist()
    least, is_grouped = max(limits), patients < records
    found = StudyStatistics(records, without_outcome, least)
    notes = found.notes
    if patients < max(2, least):
        notes.append(f"There are no statistics: under {max(2, least)} records have an outcome.")
        return found
    if is_grouped:
        notes.append(f"The {records:,} records are of {patients:,} ids; the tables count records.")
    notes += yield from _far_numbers(rows)
    rows = yield from with_common_levels(rows, group, least)
    if asked.table_one:
        table = yield from table_one(rows, analysis.outcome, least, notes, is_grouped=is_grouped)
        found = replace(found, table_one=table)
    if asked.regression != "none":
        strictest = replace(group, least_records=least)
        terms, fit = yield from regression(rows, analysis, strictest, notes)
        found = replace(found, regression=terms, regression_fit=fit)
    if asked.curves:
        drawn = yield from curves(rows, analysis, least, notes, is_grouped=is_grouped)
        found = replace(found, curves=drawn)
    return found


def _far_numbers(rows: Rows) -> Computation[list[str]]:
    """A warning of numbers that training would clip. Here, one code such as 999 spoils a mean."""
    is_far = {}
    for name, one in sorted(rows.variables.items()):
        if (column := one.column).kind == "number" and column.spread:
            distances = abs(logarithms(one.values, column.log_around) - column.typical)
            is_far[name] = (distances > LIMIT * column.spread).any()
    if not is_far:
        return []
    sites = yield np.array([*is_far.values()], np.int64)
    names = ", ".join(name for name, count in zip(is_far, sites, strict=True) if count)
    warning = (
        f"Extreme numbers were used as they are, in: {names}. If they are codes for missing values"
        " or mistakes, the figures are wrong: each site should look at its own."
    )
    return [warning] if names else []
