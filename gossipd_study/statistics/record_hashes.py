"""Hash the records behind a site's totals, and count how they differ from earlier ones.

The daemon stores the hashes of each approval (`gossipd_study.totals.approved_records`).

Rules kept here:
- a row's hash covers the cells that the job uses, as the owner's table has them, without its codes
  for missing values. So the order of rows, other columns, and a job's scales do not change it;
- earlier hashes are compared over the columns that their own job has used;
- rows without an outcome are in no total, and have no hash;
- the rows of one patient count as one record;
- there is no hash of a single cell, because that would be a copy of the table.
"""

from __future__ import annotations

import io
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from gossipd_study.statistics.site_table import SiteTable
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests, Mask, Numbers
from learner.data.held_out.records import Records
from learner.data.tables import events
from learner.data.tables.files.cells import Cells
from learner.data.tables.matching import Fit
from learner.job.analysis import Analysis
from learner.job.settings import Job
from learner.protocol.records import Difference

FORMAT = 1


@dataclass(frozen=True, slots=True)
class RecordHashes:
    """For each row its hash, its patient's number, and its class of the outcome (0 if statistics
    are not divided by it). Incomplete rows are `left_out` of the regression; without statistics,
    that mask is empty. `headings` are the hashed columns of a table, in lower case."""

    rows: Digests
    patients: Numbers
    outcomes: Numbers
    left_out: Mask
    headings: tuple[str, ...] = ()

    def to_bytes(self) -> bytes:
        """Encode the hashes as an .npz file."""
        file = io.BytesIO()
        np.savez(
            file,
            format=FORMAT,
            rows=self.rows,
            patients=self.patients.astype(np.int32),
            outcomes=self.outcomes.astype(np.int16),
            left_out=self.left_out,
            headings=np.array(self.headings, str),
        )
        return file.getvalue()

    @classmethod
    def from_bytes(cls, data: bytes) -> RecordHashes | None:
        """Decode `to_bytes`; None if the data are damaged, or of a later format."""
        try:
            with np.load(io.BytesIO(data), allow_pickle=False) as file:
                if file["format"] != FORMAT:
                    return None
                headings = tuple(file["headings"].tolist())
                return cls(
                    file["rows"], file["patients"], file["outcomes"], file["left_out"], headings
                )
        except (OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile):
            return None

    @property
    def digest(self) -> str:
        """Names the records and their use, whatever their order."""
        return digests.total(self.rows + self.left_out if len(self.left_out) else self.rows)

    def patients_in(self, chosen: Mask) -> int:
        """Count the patients of the chosen rows."""
        return len(digests.different(self.patients[chosen]))


class SiteRecords:
    """This site's records now. `hashes` are those for the current job."""

    def __init__(self, hashes: RecordHashes, cells: Mapping[str, Cells], used_rows: Mask) -> None:
        self.hashes = hashes
        self._cells = cells
        self._used_rows = used_rows

    @classmethod
    def of_table(cls, job: Job, table: SiteTable) -> SiteRecords:
        """Hash the table of a job with columns."""
        analysis = Analysis.of(job)
        fitted = table.fitted
        headings = tuple(sorted({heading.casefold() for heading in table.headings.values()}))
        cells = {heading.casefold(): column for heading, column in table.cells.items()}
        predicted = [analysis.outcome, analysis.time] if job.has_statistics else analysis.predicted
        used_rows = np.ones(len(table.written), np.bool_)
        for name in filter(None, predicted):
            used_rows &= ~np.isnan(fitted.values[name])
        outcomes = np.zeros(len(used_rows))
        left_out = np.zeros(0, np.bool_)
        if job.has_statistics:
            outcomes = _outcome_classes(fitted, analysis.outcome)
            left_out = np.zeros(used_rows.sum(), np.bool_)
            for name in analysis.terms if job.statistics.regression != "none" else ():
                left_out |= np.isnan(fitted.values[name][used_rows])
        hashes = RecordHashes(
            _hash_rows(cells, headings)[used_rows],
            table.patients[used_rows],
            outcomes[used_rows].astype(np.int64),
            left_out,
            headings,
        )
        return cls(hashes, cells, used_rows)

    @classmethod
    def of_dataset(cls, records: Records) -> SiteRecords:
        """Take the records of a source without columns, such as pictures."""
        patients = np.arange(len(records))
        if records.groups is not None:
            patients = np.unique(records.groups, return_inverse=True)[1]
        outcomes = np.zeros(len(records), np.int64)
        hashes = RecordHashes(records.contents, patients, outcomes, np.zeros(0, np.bool_))
        return cls(hashes, {}, np.ones(len(records), np.bool_))

    def differences(self, earlier: Sequence[RecordHashes | None]) -> list[Difference | None]:
        """Compare these records with each earlier state of them; None for a damaged one.

        If they equal one state, then their differences to the other states in its columns have
        been approved already, and count as none."""
        differences = [self._difference_to(before) if before else None for before in earlier]
        unchanged_columns = [
            set(before.headings)
            for before, difference in zip(earlier, differences, strict=True)
            if before and difference and not difference.records
        ]
        for index, (before, difference) in enumerate(zip(earlier, differences, strict=True)):
            if before is None or difference is None or not difference.records:
                continue
            if any(columns >= set(before.headings) for columns in unchanged_columns):
                differences[index] = Difference()
        return differences

    def _difference_to(self, before: RecordHashes) -> Difference:
        now = self.hashes
        rows = now.rows
        if before.headings not in ((), now.headings) and self._cells.keys() >= set(before.headings):
            rows = _hash_rows(self._cells, before.headings)[self._used_rows]
        # Numbered, because a new row may equal one that was there before.
        rows_now = digests.numbered(rows)
        rows_before = digests.numbered(before.rows)
        is_new = ~digests.among(rows_now, rows_before)
        is_gone = ~digests.among(rows_before, rows_now)
        by_outcome = []
        for outcome in np.union1d(now.outcomes[is_new], before.outcomes[is_gone]):
            new = now.patients_in(is_new & (now.outcomes == outcome))
            gone = before.patients_in(is_gone & (before.outcomes == outcome))
            by_outcome.append(abs(new - gone) or new)
        is_moved = np.zeros(len(rows), np.bool_)
        if len(now.left_out) and len(before.left_out):
            uses_now = digests.numbered(rows + now.left_out)
            is_moved = ~digests.among(uses_now, digests.numbered(before.rows + before.left_out))
        return Difference(
            new=now.patients_in(is_new),
            gone=before.patients_in(is_gone),
            same=now.patients_in(~is_new),
            fewest_with_outcome=min(by_outcome, default=0),
            moved=now.patients_in(is_moved & ~is_new),
        )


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


def _outcome_classes(fitted: Fit, name: str) -> np.ndarray:
    """Return the group of Table 1 that each row is in; 0 if the outcome is a number."""
    column = fitted.columns[name]
    values = fitted.values[name]
    if column.events:
        return events.happened(column, values)
    return values if column.classes else np.zeros(len(values))
