"""The stored table of the runs that a job's training scripts have trained at this peer.

Rules kept here:
- a run gets the next row when it first trains here. No row is ever deleted, so its number stays;
- an unfinished run that goes on as a later version of the job stays in its row;
- settings and final figures are in the store, so they outlive the checkpoints.
"""

from __future__ import annotations

import hashlib
import json

import msgspec

from daemon.storage.job_store import JobStore
from learner.job.sections.experiment import Experiment
from learner.job.settings import Job
from learner.metadata.model_figures import Figures
from learner.metadata.totals import has_totals

TABLE = "script runs"  # in the store


class Row(msgspec.Struct):
    """One run. It is small, because all rows are written again when one is added."""

    versions: list[str]  # the ids of the job's versions that have trained it, the oldest first
    identity: str  # see `identity_of`


class Outcome(msgspec.Struct, kw_only=True):
    """How a run has ended at this peer."""

    at: float  # Unix time
    round: int
    is_alone: bool
    metrics: dict[str, float]
    last: Figures  # the final model's evaluation; {} without one
    is_of_earlier_model: bool = False  # the script's evaluation has not seen the final model
    model_sha256: str = ""  # of the model with which it has ended


def is_in_table(job: Job) -> bool:
    """Whether the job's runs get rows. Those of a study have answers instead."""
    return job.trains_script and job.trains and not has_totals(job)


def identity_of(experiment: Experiment) -> str:
    """Return a hash that all versions of one run share; '' for a run outside of an experiment."""
    if not experiment.number:
        return ""
    text = json.dumps([experiment.number, experiment.run, experiment.config], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def job_key(run: str) -> str:
    """Where the store has the job of a run that may have no checkpoint to hold it."""
    return f"record job {run}"


def outcome_key(run: str) -> str:
    """Where the store has the Outcome of the run whose first version is `run`."""
    return f"record outcome {run}"


def read_rows(store: JobStore) -> list[Row]:
    """Read the table. The first row has the number 1."""
    return msgspec.json.decode(store.get(TABLE, "[]"), type=list[Row])


def read_outcome(store: JobStore, row: Row) -> Outcome | None:
    """Read how a run has ended; None if it has not."""
    text = store.get(outcome_key(row.versions[0]))
    return msgspec.json.decode(text, type=Outcome) if text else None


def outcome_of(store: JobStore, run: str) -> Outcome | None:
    """Read how a version has ended; None if it has not, or if it has no row."""
    row = row_of(read_rows(store), run)
    return read_outcome(store, row) if row is not None and row.versions[-1] == run else None


def encoded(value: list[Row] | Outcome) -> str:
    """Return the text that is stored."""
    return msgspec.json.encode(value).decode()


def row_of(rows: list[Row], run: str) -> Row | None:
    """Find the row of a version that has trained here."""
    return next((row for row in rows if run in row.versions), None)


def last_row_like(rows: list[Row], job: Job) -> Row | None:
    """Find the newest row whose [experiment] equals the job's."""
    identity = identity_of(job.experiment)
    return next((row for row in reversed(rows) if identity and row.identity == identity), None)
