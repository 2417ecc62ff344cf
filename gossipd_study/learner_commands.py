"""Computes a study's answer in the learner, one total for each command of the daemon.

The statistics and the evaluation are generators that yield this site's terms, and need their total
to go on (`statistics.computation`). The learner has the data and the daemon has the network, so
they alternate:

- `ReadRows` loads the site's table;
- `CompareRecords` finds how the site's records and totals differ from those that its owner has
  approved, and notes how the records are read;
- `Compute` starts the generator. The reply's payload is its first terms, as little-endian int64;
- each further command brings the total of the last terms, and is answered with the next terms;
- when the generator ends, the reply has the answer as JSON.
"""

from __future__ import annotations

import io
import json
from typing import Any

import numpy as np

from gossipd import messages
from gossipd_study.answer.in_short import standing
from gossipd_study.answer.stored import PAGE_WORDING, as_json
from gossipd_study.statistics.computation import Computation, Group
from gossipd_study.statistics.repeats.near_totals import differences
from gossipd_study.statistics.repeats.record_hashes import RecordHashes, SiteRecords
from gossipd_study.statistics.rows import Rows, read_rows
from gossipd_study.statistics.site_notes import SiteNote, add_site_notes, notes_on
from gossipd_study.statistics.site_table import SiteTable
from learner.errors import LearnerError
from learner.job import reasons
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.protocol.channel import Received
from learner.protocol.messages import Compute, Computed, Message, ReadRows, RowsRead
from learner.protocol.records import CompareRecords, RecordsCompared
from learner.study import Training

NOT_EVALUATED = (
    "The model is not evaluated over all sites: that would reveal the outcomes of the records in no"
    " shown arm. For an evaluation, remove those records and repeat the study."
)


class StudyCommands:
    """Handles the daemon's commands for a study at one site. Implements `learner.study.Study`."""

    def __init__(self, training: Training | None = None) -> None:
        """`learner.study.load_study` calls this."""
        self._table = training.table if training else None
        self._session = training.session if training else None
        self._computation: Computation[dict[str, Any]] | None = None
        self._rows: Rows | None = None
        self._site_notes: list[SiteNote] = []

    def answer(
        self, command: Message, payload: Received
    ) -> tuple[RowsRead | RecordsCompared | Computed, memoryview]:
        """Carry out one command, and return the reply with its payload. Raises LearnerError."""
        if isinstance(command, ReadRows):
            self._table = command
            self._read_rows()
            return RowsRead(), memoryview(b"")
        if isinstance(command, CompareRecords):
            assert not isinstance(payload, tuple)
            return self._compare(command, io.BytesIO(payload))
        try:
            if isinstance(command, Compute):
                group = Group(
                    command.sites,
                    command.own,
                    command.least_records,
                    command.version,
                    earlier_tables=command.earlier_tables,
                )
                self._computation = self._answer(group)
                terms = next(self._computation)
            else:  # the payload is the total of the last terms
                assert self._computation is not None
                assert not isinstance(payload, tuple)
                terms = self._computation.send(np.frombuffer(payload, "<i8").copy())
        except StopIteration as end:
            self._rows = None
            return Computed(json.dumps(end.value, allow_nan=False)), memoryview(b"")
        return Computed(), memoryview(terms.astype("<i8", casting="safe").tobytes())

    def _read_rows(self) -> None:
        """Read the rows for the job's statistics, once."""
        assert self._table is not None
        if self._rows is None and _job_of(self._table).has_statistics:
            self._rows = _rows_of(self._table)

    def _compare(
        self, command: CompareRecords, payload: io.BytesIO
    ) -> tuple[RecordsCompared, memoryview]:
        """Compare the records with earlier ones. Later changes of the file reach no total."""
        assert self._table is not None
        self._read_rows()
        job = _job_of(self._table)
        kind, _, path = (self._table.source or job.data.source).partition(":")
        if kind == "csv" and job.data.columns:
            table = SiteTable.read(job, path, OwnTable(**self._table.own))
            site = SiteRecords.of_table(job, table, self._rows, command.least_records)
            self._site_notes = notes_on(table, command.least_records)
        elif self._session is not None and (records := self._session.records()) is not None:
            site = SiteRecords.of_dataset(records)
        else:
            raise LearnerError("data", "there are no records to compare", reasons.NO_DATA)
        earlier = [
            RecordHashes.from_files(payload.read(rows_bytes), payload.read(cells_bytes))
            for rows_bytes, cells_bytes in command.sizes_bytes
        ]
        compared = differences(site, earlier, command.least_records)
        of_rows, of_cells = site.hashes.to_files()
        reply = RecordsCompared(site.hashes.digest, tuple(compared), len(of_rows))
        return reply, memoryview(of_rows + of_cells)

    def _answer(self, group: Group) -> Computation[dict[str, Any]]:
        """Compute the statistics and then the evaluation, as one JSON object."""
        if self._table is None:
            raise LearnerError("job", "Compute came before Configure")
        job = _job_of(self._table)
        answer: dict[str, Any] = {}
        evaluates = job.study.evaluation != "none"
        if job.has_statistics:
            from gossipd_study.statistics.analysis import statistics  # loads scipy

            rows = _rows_of(self._table) if self._rows is None else self._rows
            result = yield from statistics(job, rows, group)
            answer = as_json(result, group.version)
            if not result.page_wording:
                del answer[PAGE_WORDING]
            if evaluates and job.statistics.compare:
                (records,) = yield np.array([len(rows)], np.int64)
                if records > result.records:
                    evaluates = False
                    answer["notes"].append(NOT_EVALUATED)
        if self._session is not None and evaluates:
            from gossipd_study.statistics.evaluation import evaluate  # loads PyTorch

            evaluation = yield from evaluate(*self._session.trained_model(), group)
            answer.setdefault("records", evaluation.records)
            answer["evaluation"] = evaluation.to_json()
            if evaluation.main in evaluation.figures:
                answer["standing"] = standing(evaluation)  # against the constant answer
        if job.data.columns:
            yield from add_site_notes(answer, self._site_notes, group)
        return answer


def _job_of(table: ReadRows) -> Job:
    return job_from_json(table.job, source="job", limit=MAX_WHOLE_JOB_BYTES)


def _rows_of(table: ReadRows) -> Rows:
    """Read the site's table. Raises LearnerError if its data source is no table."""
    job = _job_of(table)
    kind, _, path = (table.source or job.data.source).partition(":")
    if kind != "csv":
        remedy = messages.Remedy(
            "name yours: gossipd start --data FILE", page="choose a file", field="upload"
        )
        message = messages.Message("statistics need a table", remedy)
        raise LearnerError("data", message, reasons.NO_DATA)
    return read_rows(job, path, OwnTable(**table.own))
