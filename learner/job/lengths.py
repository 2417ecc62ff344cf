"""Tracks who decides a script's run length: the job's file, or the script.

The script may choose each of LENGTH_KEYS that is open (`gossipd.script.runs.run_length`). A posted
job has values for all keys, and does not show where they came from.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from learner.job.sections.training import Training
from learner.job.settings import Job

LENGTH_KEYS = ("rounds", "local_steps")  # of [training]
DEFAULTS: dict[str, int] = {key: getattr(Training(), key) for key in LENGTH_KEYS}

WrittenLength = Mapping[str, int]
"""The keys of LENGTH_KEYS that a job's file has, with their values."""


def written_length(job: Job) -> WrittenLength:
    """Return the length that the file of `job` sets. For a posted job, assume that these are the
    values that differ from the defaults, as releases before 0.6.0 did."""
    values = {key: getattr(job.training, key) for key in LENGTH_KEYS}
    if job.length_keys is None:
        return {key: value for key, value in values.items() if value != DEFAULTS[key]}
    return {key: values[key] for key in job.length_keys}


def as_written(job: Job, length: WrittenLength) -> Job:
    """Return `job` as if it had been read from a file with this `length`. Values that a script has
    chosen are reset to their defaults.
    """
    values: dict[str, Any] = {**DEFAULTS, **length}
    keys = tuple(key for key in LENGTH_KEYS if key in length)
    return replace(job, training=replace(job.training, **values), length_keys=keys)


def open_length_keys(job: Job) -> tuple[str, ...]:
    """Return the keys that the file of `job` leaves to a script. A posted job has none."""
    written = LENGTH_KEYS if job.length_keys is None else job.length_keys
    return tuple(key for key in LENGTH_KEYS if key not in written)


def with_length_of(job: Job, other: Job, keys: tuple[str, ...] = LENGTH_KEYS) -> Job:
    """Return `job` with the values that `other` has for these keys."""
    values = {key: getattr(other.training, key) for key in keys}
    return replace(job, training=replace(job.training, **values))


def leaving_length_open(table: dict[str, Any], job: Job) -> dict[str, Any]:
    """Remove the open keys of `job` from `table`, which has all its settings."""
    open_keys = open_length_keys(job)
    training = {key: value for key, value in table["training"].items() if key not in open_keys}
    return {**table, "training": training}
