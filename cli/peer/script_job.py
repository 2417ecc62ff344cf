"""Submit the job for the script of `gossipd run`, unless the network has that job already."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

from gossipd.daemon import Daemon
from learner.job.defaults import NAME, WEIGHTING, open_keys, possible_defaults
from learner.job.reading import default_script_job, read_table
from learner.job.settings import Job
from learner.schema import as_table

# The keys of [training] that a script may decide (`gossipd.script.plan`).
PLANNED = ("rounds", "local_steps")


def submit_job(daemon: Daemon, job: Job | None, file: Path | None) -> None:
    """Submit the job of the `file` unless it is the network's already. A founder without a job
    submits the default one. Raises ControlError."""
    shown = daemon.call("job.show")
    if job is None:
        if shown["job"] is not None or daemon.call("node.status")["role"] != "founder":
            return
        job = default_script_job()
    if shown["job"] is not None and file is not None:
        chosen_keys = shown.get("chosen_keys", [])  # a daemon of 0.4.0 chooses nothing
        job = _as_planned(job, shown["job"], read_table(file), chosen_keys)
        if _is_current(job, shown["job"], chosen_keys):
            return
    table = _table_of(job)
    if job.algorithm_keys is not None:  # the daemon chooses what the file leaves open
        algorithm = table.pop("algorithm")
        if job.algorithm_keys:
            table["algorithm"] = {key: algorithm[key] for key in job.algorithm_keys}
    daemon.call("job.submit", job=table)


def _as_planned(
    job: Job, current: dict[str, Any], written: dict[str, Any], chosen_keys: list[str]
) -> Job:
    """Return `job` with what a script has planned for the `current` job, unless it is `written`."""
    training = written.get("training", {})
    length = {key: current["training"][key] for key in PLANNED if key not in training}
    job = replace(job, training=replace(job.training, **length))
    weighting = current["algorithm"][WEIGHTING]  # a client of Flower sets it
    algorithm = written.get("algorithm")  # may be a name
    is_written = isinstance(algorithm, dict) and WEIGHTING in algorithm
    if is_written or WEIGHTING in chosen_keys or weighting == job.algorithm.weighting:
        return job
    keys = None if job.algorithm_keys is None else (*job.algorithm_keys, WEIGHTING)
    return replace(job, algorithm=replace(job.algorithm, weighting=weighting), algorithm_keys=keys)


def _is_current(job: Job, current: dict[str, Any], chosen_keys: list[str]) -> bool:
    """Whether `job` is the `current` one, apart from what it leaves open in [algorithm]."""
    keys = open_keys(job)
    table = _table_of(job)
    if current["algorithm"][NAME] in possible_defaults(job):
        table["algorithm"] |= {key: current["algorithm"][key] for key in keys}
    names_chosen_key = job.algorithm_keys is not None and not set(chosen_keys) <= set(keys)
    return table == current and not names_chosen_key


def _table_of(job: Job) -> dict[str, Any]:
    """Return a job as the daemon shows it."""
    table: dict[str, Any] = json.loads(json.dumps(as_table(job)))
    return table
