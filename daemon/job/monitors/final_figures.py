"""Enters a script's run into the stored table of runs (`run_table`), with its final figures.

A run has one row, even if it continues over several versions. Its `Outcome` says how it ended, and
is stored under the row's first version.

Rules kept here:
- the figures are stored without an await, before the script is told that the run has ended. So the
  next run cannot begin before they are stored;
- the figures are stored only once. A restart, or a script that evaluates in another way, changes
  nothing. If another model replaces the final model, the figures are only marked as belonging to an
  earlier model;
- a script may still report figures of the final model, as a Trainer does after its last epoch. The
  first reported value of each figure counts, unless the script's function `evaluate` has already
  given that figure;
- only further training deletes the stored figures, as after a crash before the last checkpoint was
  written.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

from daemon.job.monitors.monitor import Verdict
from daemon.job.monitors.status_metrics import (
    TRAIN_LOSS,
    final_metrics,
    has_evaluation,
    newest_metrics,
    show_final,
)
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from daemon.job.state.run_table import (
    TABLE,
    Outcome,
    Row,
    RunTable,
    encoded,
    identity_of,
    is_in_table,
    job_key,
    last_row_like,
    outcome_key,
    read_outcome,
    read_revisions,
    read_rows,
    revisions_key,
    row_of,
)
from learner.job.settings import Job
from learner.metadata.model_figures import OTHER
from learner.protocol.messages import Evaluated, ModelHashed

# The maximum number of figures reported after the end. Overflow rule: further figures are not
# entered.
MAX_METRICS = 100


class FinalFigures:
    """Collects the metrics of each round of one run, and stores the final metrics. It does nothing
    for a job whose runs are not in the table.
    """

    def __init__(self, local: LocalPeer, job: Job, revision: str) -> None:
        self._local = local
        self._job = job
        self._revision = revision  # of the algorithm, as the learner runs it
        self._run = local.progress.run
        self._round = 0  # the last round that was added
        self._newest: dict[str, float] = {}  # the last value of each metric in any round
        # The round in which each of these values was measured.
        self._measured_in: dict[str, int] = {}
        self._was_evaluated = False  # whether any round had an evaluation
        self._has_trained = False  # whether a round was trained since the learner started
        self._row: Row | None = None  # the run's row in the table; None until it is entered

    def add(self, result: RoundResult) -> Verdict:
        """Remember a round's metrics. The first newly trained round enters the run in the table."""
        if not is_in_table(self._job):
            return Verdict()
        self._round = result.round
        metrics = newest_metrics(result)
        self._newest |= metrics
        # The result of the merge only repeats the last round's metrics.
        if result.merged is None:
            self._measured_in |= dict.fromkeys(metrics, result.round)
        self._was_evaluated |= has_evaluation(result)
        if not result.is_restored and not self._has_trained:
            self._has_trained = True
            self._enter()
        return Verdict()

    def finish(self, evaluation: Evaluated | None, *, is_alone: bool) -> None:
        """Store the run's outcome, unless it has one. `evaluation` is the evaluation of the final
        model.
        """
        if not is_in_table(self._job):
            return
        table = self._local.run_table
        row = self._row or self._enter()
        if read_outcome(table, row) is not None:
            return
        # `last` has the model's metrics as the owner sees them.
        final_evaluation = evaluation.last if evaluation is not None else {}
        last_round = evaluation.round if evaluation is not None else self._round
        # These figures belong to the final model. Any other figure may be older, and
        # `earlier_metrics` then says in which round it was measured.
        final_names = {*final_evaluation.get("figures", ()), TRAIN_LOSS}
        outcome = Outcome(
            at=time.time(),
            round=last_round,
            is_alone=is_alone,
            metrics=final_metrics(self._newest, final_evaluation),
            last=final_evaluation,
            is_of_earlier_model=self._was_evaluated and not final_evaluation,
            counts=_counts_of(evaluation),
            earlier_metrics={
                name: number
                for name, number in self._measured_in.items()
                if number < last_round and name not in final_names
            },
        )
        table.put({outcome_key(row.versions[0]): encoded(outcome)})

    def see_model(self, hashed: ModelHashed) -> None:
        """Add the hashes of the final model to the `Outcome`. Call this after `finish`, and after
        the final checkpoint.
        """
        local = self._local
        if self._row is None or (outcome := local.run_table.outcome_of(self._run)) is None:
            return
        # `model_sha256` is the model on which the figures were measured, and is set only once. If
        # the model differs now, the figures are of an earlier model. If it is the same, as after a
        # restart, put the stored figures into the job's status again.
        if not outcome.model_sha256:
            outcome.model_sha256 = hashed.sha256
        elif outcome.model_sha256 != hashed.sha256:
            outcome.is_of_earlier_model = True
        elif local.progress.run == self._run:
            show_final(local.progress.results, outcome.last)
        # In contrast, `final_sha256` and the fields beside it follow the run's final model if that
        # changes, but not to a model that the owner has imported (`is_replaced`).
        tally = local.contribution.tally
        if tally is None or not tally.is_replaced:
            is_saved_before = outcome.is_saved and outcome.final_sha256 == hashed.sha256
            outcome.is_saved = is_saved_before or not local.progress.checkpoint.error
            outcome.final_sha256 = hashed.sha256
            outcome.shared_sha256 = hashed.shared_sha256
            outcome.shared_ranges = hashed.shared_ranges
        local.run_table.put({outcome_key(self._row.versions[0]): encoded(outcome)})

    def _enter(self) -> Row:
        """Find this run's row, or add one."""
        store = self._local.run_table
        rows = read_rows(store)
        row = row_of(rows, self._run)
        # This version has no row yet. It may continue an earlier version of the same run, and then
        # joins that row.
        if row is None:
            row = last_row_like(rows, self._job)
            # A finished run that is trained again, as by `gossipctl job repeat`, is another run.
            if row is None or (self._has_trained and read_outcome(store, row) is not None):
                row = Row(versions=[], identity=identity_of(self._job.experiment))
                rows.append(row)
            row.versions.append(self._run)
        values = {TABLE: encoded(rows), job_key(self._run): self._job.to_json()}
        revisions = read_revisions(store, self._run)
        if self._has_trained:
            values[outcome_key(row.versions[0])] = ""  # this deletes the stored `Outcome`
            if self._revision not in revisions:
                revisions.append(self._revision)
        values[revisions_key(self._run)] = encoded(revisions)
        store.put(values)
        self._row = row
        return row


def add_reported(table: RunTable, run: str, metrics: Mapping[str, float]) -> list[str]:
    """Add the metrics that a script has reported after the end of the version `run`. Returns the
    names of the metrics that were accepted.
    """
    if (outcome := table.outcome_of(run)) is None:
        return []
    # A figure that already belongs to the final model is not overwritten.
    final_names = {*outcome.last.get("figures", ()), *outcome.reported, TRAIN_LOSS}
    names = [name for name in metrics if name not in final_names]
    names = names[: MAX_METRICS - len(outcome.reported)]
    earlier = outcome.earlier_metrics
    table.change_outcome(
        run,
        metrics=outcome.metrics | {name: metrics[name] for name in names},
        reported=(*outcome.reported, *names),
        earlier_metrics={name: earlier[name] for name in earlier if name not in names},
    )
    return names


def _counts_of(evaluation: Evaluated | None) -> tuple[int, ...]:
    """Return how many held-out groups of records are behind the figures: in all, and then in each
    class. If a script returns only its own numbers, just a lower bound of the first is known.
    """
    if evaluation is None:
        return ()
    if evaluation.scores is None:
        return (evaluation.counted,)
    # If one half of the held-out records was used to choose the model, the figures come from the
    # other half.
    is_half = evaluation.last.get("chosen_on") == OTHER
    return tuple(evaluation.scores.counts["reporting" if is_half else "all"])
