"""Stores the table of the runs that scripts have trained at this peer in one job.

Each row is one run, such as one fold. A run usually has one version, but an unfinished run can go
on under later ones. The store has five kinds of entries for this:
- the list of all `Row`s. Rows are only appended, so a run's number stays;
- the job of each version, under its id;
- the revisions of the algorithm with which each version has trained here, under its id;
- the metrics of each version's best model, under its id;
- each ended run's `Outcome`, under the id of its first version.

All commands, API methods and pages read these entries, which outlive the run's checkpoints.
Values that could not be written because the disk was full are kept in memory, and written as soon
as there is room.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from typing import Any, Protocol

import msgspec

from daemon.job.state.contribution import read_tally
from daemon.storage.job_store import JobStore
from daemon.storage.store import StoreFailed
from learner.job.algorithms import UNKNOWN_REVISION
from learner.job.sections.experiment import Experiment
from learner.job.settings import Job
from learner.metadata.model_figures import Figures
from learner.metadata.totals import has_totals

MAX_NAMED = 3  # owners in a sentence
# Keys in the store.
TABLE = "script runs"
# The owner's consent to show scores to other members (`daemon.job.scripts.scores`).
SHOWS_SCORES = "shows scores"


class Readable(Protocol):
    """A store, or a `RunTable`, which also knows what is not written yet."""

    def get(self, key: str, default: str = "") -> str:
        """Return the value of a key."""


class Row(msgspec.Struct):
    """One run. Keep it small: all rows are written again when one is added."""

    versions: list[str]  # the ids of the job's versions that have trained it, the oldest first
    identity: str  # a hash of the run's experiment, config and name (`identity_of`)


class Owner(msgspec.Struct, kw_only=True):
    """An owner's part in a run (`daemon.job.scripts.owners`)."""

    peer: str
    name: str
    rounds: int = 0  # the number of rounds in which the owner's peer took part
    missing: str = ""  # why the owner missed rounds; '' if it does not count as missing
    # Its rounds alone on top of the run's, if they and not an absence are why it is `missing`.
    extra_rounds: int = 0
    is_pending: bool = False  # the owner has not reported all its rounds yet
    steps_share: float | None = None  # the fraction of its time that it spent in training steps
    # The scores that another owner shows, and the number of its held-out records (0 if that is not
    # known).
    metrics: dict[str, float] = {}
    records: int = 0


class Outcome(msgspec.Struct, kw_only=True):
    """How a run has ended at this peer. Stored outcomes of release 0.5.0 lack the fields after
    `model_sha256`, so these need defaults.
    """

    at: float  # Unix time
    round: int  # the last round
    is_alone: bool  # whether this peer has ended without the others
    metrics: dict[str, float]  # the newest value of each metric, which may be of an earlier round
    last: Figures  # the final model's evaluation, with its metrics under "figures"; {} without one
    is_of_earlier_model: bool = False  # the script's evaluation has not seen the final model
    model_sha256: str = ""  # the hash of the model with which the run first ended
    # The final model. It differs from that first one if another model has replaced it since.
    final_sha256: str = ""  # the hash of all its tensors
    shared_sha256: str = ""  # the hash of the values that peers exchange
    shared_ranges: tuple[tuple[int, int], ...] = ()  # where these values lie in the flat vector
    is_saved: bool = True  # whether its checkpoint was written
    # The number of held-out groups of records behind `last`, followed by the number in each class.
    counts: tuple[int, ...] = ()
    # The names of the `metrics` that the script reported after the end.
    reported: tuple[str, ...] = ()
    # For each metric that is older than the last round, the round in which it was measured.
    earlier_metrics: dict[str, int] = {}
    owners: list[Owner] = []
    # If an owner has stopped early: the round of a model that was saved just then, and that may be
    # better than the final one (`daemon.job.scripts.last_complete`).
    last_complete_round: int | None = None

    @property
    def has_final_model(self) -> bool:
        """Whether the model with which the run has ended is recorded."""
        return bool(self.model_sha256)

    @property
    def scores(self) -> dict[str, float]:
        """The entries of `metrics` that were measured on the final model."""
        names = () if self.is_of_earlier_model else {*self.last.get("figures", ()), *self.reported}
        return {name: value for name, value in self.metrics.items() if name in names}

    @property
    def trained_rounds(self) -> int:
        """The rounds that have trained the model. They exceed `round` if this peer has lost all
        partners, and has repeated that round until the end.
        """
        return max([self.round, *(owner.rounds for owner in self.owners)])

    @property
    def is_complete(self) -> bool | None:
        """Whether no owner was missing; None if that is not known."""
        if any(owner.missing for owner in self.owners):
            return False
        is_known = self.owners and not any(owner.is_pending for owner in self.owners)
        return True if is_known else None

    @property
    def absences(self) -> str:
        """Say who was missing, and why; '' if no owner was."""
        missing = [owner for owner in self.owners if owner.missing]
        clauses = [
            f"{owner.name} {self._part_of(owner)} ({owner.missing})"
            for owner in missing[:MAX_NAMED]
        ]
        if len(missing) > MAX_NAMED:
            clauses.append(f"and {len(missing) - MAX_NAMED} more in too few")
        return ", ".join(clauses)

    def _part_of(self, owner: Owner) -> str:
        if not self.trained_rounds:
            return "took no part"
        return f"took part in {owner.rounds or 'none'} of {self.trained_rounds} rounds"


class RunTable:
    """Reads and writes the table."""

    def __init__(self, store: JobStore) -> None:
        self._store = store
        self._unwritten: dict[str, str] = {}

    def get(self, key: str, default: str = "") -> str:
        """Return the value of a key, even if it has not been written to the store yet."""
        text = self._unwritten.get(key)
        return self._store.get(key, default) if text is None else text

    def put(self, values: dict[str, str]) -> None:
        """Write these values, and those whose write has failed. This blocks for about 1 ms."""
        self._unwritten = self._unwritten | values
        if self._unwritten:
            with contextlib.suppress(StoreFailed):  # the store reports it
                self._store.put(self._unwritten)
                self._unwritten = {}

    def outcome_of(self, version: str) -> Outcome | None:
        """Return how a version has ended; None unless it is the last version of an ended run."""
        return outcome_of(self, version)

    def final_outcome_of(self, version: str) -> Outcome | None:
        """Return a version's outcome, but only if its hashes still describe the stored model. They
        do not after the owner has imported another model.
        """
        outcome = self.outcome_of(version)
        if outcome is None or not outcome.shared_sha256:
            return None
        tally = read_tally(self._store, version)
        return None if tally is not None and tally.is_replaced else outcome

    def change_outcome(self, version: str, **changes: Any) -> None:
        """Change some fields of the outcome of the run that has this version, if it has ended."""
        row = row_of(read_rows(self), version)
        if row is not None and (outcome := read_outcome(self, row)) is not None:
            changed = msgspec.structs.replace(outcome, **changes)
            if changed != outcome:
                self.put({outcome_key(row.versions[0]): encoded(changed)})


def is_in_table(job: Job) -> bool:
    """Whether the job's runs are listed in the table. The runs of a study with totals are not:
    their results are stored elsewhere.
    """
    return job.trains_script and job.trains and not has_totals(job)


def identity_of(experiment: Experiment) -> str:
    """Return a hash that all versions of one run share; '' for a run outside of an experiment."""
    if not experiment.number:
        return ""
    text = json.dumps([experiment.number, experiment.run, experiment.config], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def job_key(version: str) -> str:
    """Return the store's key for a version's job. The job is stored because the run may have no
    checkpoint that holds it.
    """
    return f"record job {version}"


def revisions_key(version: str) -> str:
    """Return the store's key for the result of `read_revisions`."""
    return f"record revisions {version}"


def read_revisions(store: Readable, version: str) -> list[str]:
    """Read the revisions of the algorithm with which a version has trained here, the oldest first.
    It has several if it went on after an upgrade.
    """
    if text := store.get(revisions_key(version)):
        return msgspec.json.decode(text, type=list[str])
    is_of_earlier_release = bool(store.get(job_key(version)))
    return [UNKNOWN_REVISION] if is_of_earlier_release else []


def best_key(version: str) -> str:
    """Return the store's key for the `BestFigures` of a version."""
    return f"record best {version}"


def outcome_key(version: str) -> str:
    """Return the store's key for the `Outcome` of the run with this first version."""
    return f"record outcome {version}"


def read_rows(store: Readable) -> list[Row]:
    """Read the table. The first row has the number 1."""
    return msgspec.json.decode(store.get(TABLE, "[]"), type=list[Row])


def read_outcome(store: Readable, row: Row) -> Outcome | None:
    """Read how a run has ended; None if it has not."""
    text = store.get(outcome_key(row.versions[0]))
    return msgspec.json.decode(text, type=Outcome) if text else None


def outcome_of(store: Readable, version: str) -> Outcome | None:
    """Read how a version has ended; None if it has not, or if it has no row."""
    row = row_of(read_rows(store), version)
    # The run's earlier versions were interrupted, so the outcome is only that of its last one.
    if row is None or row.versions[-1] != version:
        return None
    return read_outcome(store, row)


def last_owners(store: Readable) -> list[Owner]:
    """Return the owners of the last run that has ended."""
    outcomes = (read_outcome(store, row) for row in reversed(read_rows(store)))
    return next((outcome.owners for outcome in outcomes if outcome is not None), [])


def encoded(value: list[Row] | list[str] | Outcome) -> str:
    return msgspec.json.encode(value).decode()


def row_of(rows: list[Row], version: str) -> Row | None:
    """Find the row of a version that has trained here."""
    return next((row for row in rows if version in row.versions), None)


def number_or_id(store: Readable, version: str) -> str:
    """Name a version's run for this peer's owner: by its number, or by its id if it has no row."""
    for number, row in enumerate(read_rows(store), start=1):
        if version in row.versions:
            return str(number)
    return version


def last_row_like(rows: list[Row], job: Job) -> Row | None:
    """Find the newest row whose [experiment] equals the job's."""
    identity = identity_of(job.experiment)
    return next((row for row in reversed(rows) if identity and row.identity == identity), None)
