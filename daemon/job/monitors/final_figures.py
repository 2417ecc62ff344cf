"""Enters a training script's run into the table of runs (`run_table`), with its final figures.

Rules kept here:
- the figures are stored without an await, before the script is told that the run has ended. So a
  next run cannot come between;
- they are stored once. A restart, or a script that evaluates in another way, changes nothing. If
  another model replaces the final one, they are only marked as those of an earlier model;
- only further training withdraws them, as after a crash before the last checkpoint was written.
"""

from __future__ import annotations

import time

from daemon.job.monitors.monitor import Verdict
from daemon.job.monitors.run_table import (
    TABLE,
    Outcome,
    Row,
    encoded,
    identity_of,
    is_in_table,
    job_key,
    last_row_like,
    outcome_key,
    read_outcome,
    read_rows,
    row_of,
)
from daemon.job.monitors.status_metrics import (
    final_metrics,
    has_evaluation,
    newest_metrics,
    show_final,
)
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from learner.job.settings import Job
from learner.protocol.messages import Evaluated


class FinalFigures:
    """A monitor of one run. It stores nothing for a job that has no table."""

    def __init__(self, local: LocalPeer, job: Job) -> None:
        self._local = local
        self._job = job
        self._run = local.progress.run
        self._round = 0
        self._newest: dict[str, float] = {}  # the last value of each metric in any round
        self._was_evaluated = False
        self._has_trained = False  # since this learner has started
        self._outcome: Outcome | None = None
        self._row: Row | None = None

    def add(self, result: RoundResult) -> Verdict:
        """See `Monitor`."""
        if not is_in_table(self._job):
            return Verdict()
        self._round = result.round
        self._newest |= newest_metrics(result)
        self._was_evaluated |= has_evaluation(result)
        if not result.is_restored and not self._has_trained:
            self._has_trained = True
            self._enter()
        return Verdict()

    def finish(self, evaluation: Evaluated | None, *, is_alone: bool) -> None:
        """The run has ended with a model that has this `evaluation`."""
        if not is_in_table(self._job):
            return
        row = self._row or self._enter()
        if self._outcome is not None:
            return
        last = evaluation.last if evaluation is not None else {}
        self._outcome = Outcome(
            at=time.time(),
            round=evaluation.round if evaluation is not None else self._round,
            is_alone=is_alone,
            metrics=final_metrics(self._newest, last),
            last=last,
            is_of_earlier_model=self._was_evaluated and not last,
        )
        self._local.remember({outcome_key(row.versions[0]): encoded(self._outcome)})

    def see_model(self, sha256: str) -> None:
        """Take the hash of the final model, after `finish`."""
        outcome = self._outcome
        if outcome is None or self._row is None:
            return
        if not outcome.model_sha256:
            outcome.model_sha256 = sha256
        elif outcome.model_sha256 != sha256:
            outcome.is_of_earlier_model = True
        elif self._local.progress.run == self._run:
            show_final(self._local.progress.results, outcome.last)
        self._local.remember({outcome_key(self._row.versions[0]): encoded(outcome)})

    def _enter(self) -> Row:
        """Find this run's row, or add one."""
        store = self._local.store
        rows = read_rows(store)
        row = row_of(rows, self._run)
        if row is None:
            row = last_row_like(rows, self._job)
            # A finished run that is trained again, as by `gossipctl job repeat`, is another run.
            if row is None or (self._has_trained and read_outcome(store, row) is not None):
                row = Row([], identity_of(self._job.experiment))
                rows.append(row)
            row.versions.append(self._run)
        values = {TABLE: encoded(rows), job_key(self._run): self._job.to_json()}
        if self._has_trained:
            values[outcome_key(row.versions[0])] = ""
        else:
            self._outcome = read_outcome(store, row)
        self._local.remember(values)
        self._row = row
        return row
