"""Hash the records behind a site's totals. The daemon stores the hashes of each approval.

Rules kept here:
- a row's hash covers the cells that the job uses, as the owner's table has them, without its codes
  for missing values. So the order of rows, other columns, and a job's scales do not change it;
- rows without an outcome are in no total, and have no hash;
- no id is stored. But trying all likely values reverses the hash of a row or a cell. So they are
  as private as the table (`daemon.storage.record_hashes`).
"""

from __future__ import annotations

import io
import json
import zipfile
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from gossipd.messages import Message
from gossipd_study.statistics.repeats.planned_totals import (
    ALL,
    COMPLETE,
    IS_INCOMPLETE,
    CodedColumn,
    Flags,
    Subset,
    coded_columns,
    reasons_to_leave_out,
    subsets_of,
)
from gossipd_study.statistics.rows import Rows, Variable
from gossipd_study.statistics.site_table import SiteTable
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests, Mask, Numbers
from learner.data.held_out.records import Records
from learner.data.tables import events
from learner.data.tables.files.cells import Cells
from learner.data.tables.matching import MatchedTable
from learner.errors import LearnerError
from learner.job.analysis import Analysis
from learner.job.settings import Job

FORMAT = 2
WITHOUT_TOTALS = 1  # the format of release 0.4.0, which has no columns and no subsets
CHANGED_MEANWHILE = Message("the table has changed while it was read", "start the training again")


@dataclass(frozen=True, slots=True)
class RecordHashes:
    """The hashes of a site's records, and the totals in which each record is."""

    rows: Digests  # each row's hash
    patients: Numbers  # the number of each row's patient
    outcomes: Numbers  # each row's class of the outcome; 0 if statistics are not divided by it
    left_out: Flags  # why each row may be left out
    headings: tuple[str, ...] = ()  # of the columns in a row's hash, in lower case
    outcome: str = ""  # one of these headings
    columns: Sequence[CodedColumn] = ()
    subsets: Sequence[Subset] = ()  # empty in the format WITHOUT_TOTALS

    def to_files(self) -> tuple[bytes, bytes]:
        """Encode the hashes as two .npz files: that of the rows, and that of the cells."""
        subsets = [(subset.label, sorted(subset.names)) for subset in self.subsets]
        of_rows = _packed(
            format=FORMAT,
            rows=self.rows,
            patients=self.patients.astype(np.int32),
            outcomes=self.outcomes.astype(np.int16),
            left_out=self.left_out,
            headings=np.array(self.headings, str),
            subsets=json.dumps(subsets),
            in_subsets=np.packbits([subset.rows for subset in self.subsets], axis=1),
        )
        columns = [
            (column.name, column.heading, column.is_counted, column.is_term)
            for column in self.columns
        ]
        of_cells = _packed(
            outcome=self.outcome,
            columns=json.dumps(columns),
            codes=np.array([column.codes for column in self.columns], np.uint16),
        )
        return of_rows, of_cells

    @classmethod
    def from_files(cls, of_rows: bytes, of_cells: bytes) -> RecordHashes | None:
        """Decode the files of `to_files`; None if they are damaged, or of a later format.

        Without the second file, there are no columns."""
        try:
            file = _unpacked(of_rows)
            if file["format"] not in (WITHOUT_TOTALS, FORMAT):
                return None
            rows = file["rows"]
            left_out = file["left_out"].astype(np.uint8)
            if not len(left_out):  # as release 0.4.0 has it without statistics
                left_out = np.zeros(len(rows), np.uint8)
            headings = tuple(file["headings"].tolist())
            hashes = cls(rows, file["patients"], file["outcomes"], left_out, headings)
            if file["format"] == FORMAT:
                hashes = replace(hashes, subsets=_subsets_in(file))
            if of_cells:
                file = _unpacked(of_cells)
                hashes = replace(hashes, outcome=str(file["outcome"]), columns=_columns_in(file))
        except (OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile, zlib.error):
            return None
        return hashes

    @property
    def digest(self) -> str:
        """The digest of the records and their totals, whatever the order of the rows."""
        rows = self.rows
        for column in self.columns:
            rows = digests.mixed(rows + column.codes)
        for subset in self.subsets:
            name = digests.of_texts([json.dumps([subset.label, sorted(subset.names)])])
            rows = digests.mixed(rows + name + subset.rows)
        return digests.total(rows)

    def by_outcome_only(self) -> RecordHashes:
        """Return the totals that the format WITHOUT_TOTALS can tell, and no others."""
        left_out = self.left_out & np.uint8(IS_INCOMPLETE)
        subsets = []
        for label, chosen in ((ALL, np.ones(len(left_out), np.bool_)), (COMPLETE, left_out == 0)):
            subsets.append(Subset(label, chosen))
            for outcome in np.unique(self.outcomes):
                has_outcome = chosen & (self.outcomes == outcome)
                subsets.append(Subset(f"{label} with one of the outcomes", has_outcome))
        return replace(self, left_out=left_out, columns=(), subsets=subsets)


class SiteRecords:
    """This site's records now. `hashes` are those for the current job."""

    def __init__(self, hashes: RecordHashes, cells: Mapping[str, Cells], used_rows: Mask) -> None:
        self.hashes = hashes
        self._cells = cells
        self._used_rows = used_rows

    @classmethod
    def of_table(
        cls, job: Job, table: SiteTable, rows: Rows | None, min_records: int
    ) -> SiteRecords:
        """Hash the table of a job with columns. `rows` are those of its statistics, if it has any.

        Raises LearnerError (data)."""
        analysis = Analysis.of(job)
        fitted = table.fitted
        headings = tuple(sorted({heading.casefold() for heading in table.headings.values()}))
        cells = {heading.casefold(): column for heading, column in table.cells.items()}
        predicted = [analysis.outcome, analysis.time] if job.has_statistics else analysis.predicted
        used_rows = np.ones(len(table.written), np.bool_)
        for name in filter(None, predicted):
            used_rows &= ~np.isnan(fitted.values[name])
        count = int(used_rows.sum())

        if rows is None:  # an evaluation counts and sums only the outcomes
            variables = {name: _outcome_of(fitted, name, used_rows) for name in predicted}
            outcomes = np.zeros(count)
            left_out = np.zeros(count, np.uint8)
            subsets = [Subset(ALL, np.ones(count, np.bool_), frozenset(variables))]
        elif len(rows) == count:
            variables = dict(rows.variables)
            outcomes = _outcome_classes(fitted, analysis.outcome)[used_rows]
            left_out = reasons_to_leave_out(rows, analysis, min_records)
            subsets = subsets_of(rows, analysis, left_out)
        else:
            raise LearnerError("data", CHANGED_MEANWHILE)
        hashes = RecordHashes(
            _hash_rows(cells, headings)[used_rows],
            table.patients[used_rows],
            outcomes.astype(np.int64),
            left_out,
            headings,
            table.headings.get(analysis.outcome, "").casefold(),
            coded_columns(variables, table.headings, analysis),
            subsets,
        )
        return cls(hashes, cells, used_rows)

    @classmethod
    def of_dataset(cls, records: Records) -> SiteRecords:
        """Take the records of a source without columns, such as pictures."""
        count = len(records)
        patients = np.arange(count)
        if records.groups is not None:
            patients = np.unique(records.groups, return_inverse=True)[1]
        all_rows = np.ones(count, np.bool_)
        hashes = RecordHashes(
            records.contents,
            patients,
            outcomes=np.zeros(count, np.int64),
            left_out=np.zeros(count, np.uint8),
            subsets=[Subset(ALL, all_rows)],
        )
        return cls(hashes, {}, all_rows)

    def hashed_like(self, before: RecordHashes) -> Digests | None:
        """Hash the rows over the columns of earlier hashes; None if the table lacks one."""
        if before.headings == self.hashes.headings:
            return self.hashes.rows
        if before.headings and self._cells.keys() >= set(before.headings):
            return _hash_rows(self._cells, before.headings)[self._used_rows]
        return None


def _packed(**arrays: Any) -> bytes:
    file = io.BytesIO()
    np.savez_compressed(file, **arrays)
    return file.getvalue()


def _unpacked(data: bytes) -> dict[str, Any]:
    with np.load(io.BytesIO(data), allow_pickle=False) as file:
        return dict(file)


def _subsets_in(file: dict[str, Any]) -> list[Subset]:
    masks = np.unpackbits(file["in_subsets"], axis=1, count=len(file["rows"])).astype(np.bool_)
    subsets = zip(json.loads(str(file["subsets"])), masks, strict=True)
    return [Subset(label, mask, frozenset(names)) for (label, names), mask in subsets]


def _columns_in(file: dict[str, Any]) -> list[CodedColumn]:
    columns = zip(json.loads(str(file["columns"])), file["codes"], strict=True)
    return [
        CodedColumn(name, heading, is_counted, is_term, codes)
        for (name, heading, is_counted, is_term), codes in columns
    ]


def _hash_rows(cells: Mapping[str, Cells], headings: Sequence[str]) -> Digests:
    """Hash each row over these columns. A number has one hash, however it is written."""
    rows = np.zeros(len(cells[headings[0]]), np.uint64)
    for heading in headings:
        column = cells[heading]
        if column.numbers is not None:
            hashes = digests.of_numbers(column.numbers)
            hashes[np.isnan(column.numbers)] = 0
        else:
            hashes, has_value = digests.of_ids(column.texts)
            hashes[~has_value] = 0
            hashes = hashes[column.places]
        rows = digests.mixed(rows + hashes)
    return rows


def _outcome_classes(fitted: MatchedTable, name: str) -> np.ndarray:
    """Return the group of Table 1 that each row is in; 0 if the outcome is a number."""
    column = fitted.columns[name]
    values = fitted.values[name]
    if column.events:
        return events.happened(column, values)
    return values if column.classes else np.zeros(len(values))


def _outcome_of(fitted: MatchedTable, name: str, used_rows: Mask) -> Variable:
    column = fitted.columns[name]
    values = fitted.values[name][used_rows]
    if column.classes:  # "no" is −1
        values = np.clip(values, 0, len(column.classes) - 1)
    return Variable(column, values, column.classes)
