"""A site's table both as its owner has written it and as a job reads it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from gossipd.inputs.columns import UNSEEN, matched
from learner.data.held_out.digests import Numbers
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.reading import Table
from learner.data.tables.matching import MatchedTable, fit
from learner.data.tables.own_codes import as_meant
from learner.data.tables.source import does_not_fit, opened
from learner.job import columns as job_columns
from learner.job.columns import Column, OwnTable
from learner.job.settings import Job


@dataclass(frozen=True, slots=True)
class SiteTable:
    """A site's table before and after its matching."""

    written: Table
    cells: Mapping[str, Cells]  # without the owner's codes for missing values
    fitted: MatchedTable
    own: OwnTable
    headings: Mapping[str, str]  # of each column from which the job takes a value, by its name
    patients: Numbers  # the number of each row's patient

    @classmethod
    def read(cls, job: Job, path: str, own: OwnTable) -> SiteTable:
        """Read the table of a job with columns. Raises LearnerError (data)."""
        columns = job_columns.read(job.data.columns)
        table = opened(path, own, preparation=job.data.preparation)
        fitted = fit(table.copy(), columns, own)
        if fitted.problems:
            raise does_not_fit(path, fitted.problems, own, notes=table.notes)
        headings = _used_headings(columns, list(table.columns), own)
        cells = as_meant(table.columns, own.for_table(table.columns))
        return cls(table, cells, fitted, own, headings, _patient_numbers(fitted, len(table)))


def _used_headings(
    columns: Mapping[str, Column], headings: list[str], own: OwnTable
) -> dict[str, str]:
    used = set()
    for name, column in columns.items():
        if column.kind not in UNSEEN:
            used |= {name, column.since, column.censored_at, column.listed_in} - {""}
    own_headings = matched(sorted(used), headings) | dict(own.for_table(headings).names)
    return {name: own_headings[name] for name in sorted(used) if own_headings.get(name) in headings}


def _patient_numbers(fitted: MatchedTable, row_count: int) -> Numbers:
    """Number the patients by the table's ids. A row without an id is a patient of its own."""
    numbers = np.arange(row_count)
    if fitted.group is not None:
        _, ids, has_id = fitted.group
        numbers[has_id] = row_count + np.unique(ids[has_id], return_inverse=True)[1]
    return numbers
