"""A study's whole answer in the learner: the statistics, then the evaluation, total by total."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

import numpy as np

from learner.errors import LearnerError
from learner.job import reasons
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.metadata.in_short import standing
from learner.metadata.study_evaluation import StudyEvaluation
from learner.protocol.channel import Received
from learner.protocol.messages import Compute, Computed, Message, ReadRows, RowsRead
from learner.statistics.computation import Computation, Group
from learner.statistics.rows import Rows, read_rows

Evaluate = Callable[[Group], Computation[StudyEvaluation]]


class StudyCommands:
    """One site's part in the computation."""

    def __init__(self, table: ReadRows | None = None, evaluate: Evaluate | None = None) -> None:
        """Both are given for a job with a model. Its `table` is read when training has ended."""
        self._table, self._evaluate = table, evaluate
        self._running: Computation[dict[str, Any]] | None = None
        self._rows: Rows | None = None

    def answer(self, command: Message, payload: Received) -> tuple[RowsRead | Computed, memoryview]:
        """Raises LearnerError."""
        if isinstance(command, ReadRows):
            self._table, self._rows = command, _rows_of(command)
            return RowsRead(), memoryview(b"")
        try:
            if isinstance(command, Compute):
                group = Group(command.sites, command.own, command.least_records)
                self._running = self._answer(group)
                terms = next(self._running)
            else:
                assert self._running is not None
                assert not isinstance(payload, tuple)
                terms = self._running.send(np.frombuffer(payload, "<i8").copy())
        except StopIteration as end:
            self._rows = None
            return Computed(json.dumps(end.value, allow_nan=False)), memoryview(b"")
        return Computed(), memoryview(terms.astype("<i8", casting="safe").tobytes())

    def _answer(self, group: Group) -> Computation[dict[str, Any]]:
        answer: dict[str, Any] = {}
        if self._table is None:
            raise LearnerError("job", "Compute came before Configure")
        if (job := _job_of(self._table)).has_statistics:
            from learner.statistics.analysis import statistics  # loads scipy

            rows = _rows_of(self._table) if self._rows is None else self._rows
            answer = asdict((yield from statistics(job, rows, group)))
        if self._evaluate is not None and job.study.evaluation != "none":
            found = yield from self._evaluate(group)
            answer = {"records": found.records, **answer, "evaluation": found.to_json()}
            if found.main in found.figures:
                answer["standing"] = standing(found)
        return answer


def _job_of(table: ReadRows) -> Job:
    return job_from_json(table.job, source="job", limit=MAX_WHOLE_JOB_BYTES)


def _rows_of(table: ReadRows) -> Rows:
    job = _job_of(table)
    kind, _, path = (table.source or job.data.source).partition(":")
    if kind != "csv":
        message = "statistics need a table; name yours: gossipd start --data FILE"
        raise LearnerError("data", message, reasons.NO_DATA)
    return read_rows(job, path, OwnTable(**table.own))
