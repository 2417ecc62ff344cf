"""Submit the job for the script of `gossipd run`, unless the network has that job already."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

from gossipd.daemon import Daemon
from learner.job.defaults import (
    WEIGHTING,
    as_chosen_for,
    as_submitted,
    open_keys,
)
from learner.job.reading import default_script_job, job_from_table, read_table
from learner.job.settings import Job

# The keys of [training] that a script may decide (`gossipd.script.plan`).
PLANNED = ("rounds", "local_steps")
# The releases whose daemons refuse a [plan].
WITHOUT_PLANS = ("0.1.", "0.2.", "0.3.", "0.4.", "0.5.")


def submit_job(daemon: Daemon, job: Job | None, file: Path | None) -> None:
    """Submit the job of the `file` unless it is the network's already. A founder without a job
    submits the default one. Raises ControlError."""
    shown = daemon.call("job.show")
    if job is None:
        if shown["job"] is not None or daemon.call("node.status")["role"] != "founder":
            return
        job = default_script_job()
    if daemon.call("node.info")["version"].startswith(WITHOUT_PLANS):
        job = replace(job, leaves_plan=False)
    if shown["job"] is not None and file is not None:
        current = job_from_table(shown["job"], source="the network's job", is_posted=True)
        template = shown.get("template")
        # The second is what 0.5.0 has stored of the same file.
        if template in (as_submitted(job), as_submitted(replace(job, leaves_plan=False))):
            return
        if not (template and current.experiment.number):  # else each run is planned from the file
            chosen_keys = shown.get("chosen_keys", [])  # a daemon of 0.4.0 chooses nothing
            job = _as_planned(job, current, read_table(file), chosen_keys)
            ends_plan = shown.get("has_plan") and not (job.leaves_plan or job.plan.is_named)
            if _is_current(job, current, chosen_keys) and not ends_plan:
                return
    daemon.call("job.submit", job=as_submitted(job))


def _as_planned(job: Job, current: Job, written: dict[str, Any], chosen_keys: list[str]) -> Job:
    """Return `job` with what a script has planned for the `current` job, unless it is `written`."""
    training = written.get("training", {})
    length = {key: getattr(current.training, key) for key in PLANNED if key not in training}
    job = replace(job, training=replace(job.training, **length))
    weighting = current.algorithm.weighting  # a client of Flower sets it
    algorithm = written.get("algorithm")  # may be a name
    is_written = isinstance(algorithm, dict) and WEIGHTING in algorithm
    if is_written or WEIGHTING in chosen_keys or weighting == job.algorithm.weighting:
        return job
    keys = None if job.algorithm_keys is None else (*job.algorithm_keys, WEIGHTING)
    return replace(job, algorithm=replace(job.algorithm, weighting=weighting), algorithm_keys=keys)


def _is_current(job: Job, current: Job, chosen_keys: list[str]) -> bool:
    """Whether `job` is the `current` one, apart from what it leaves open in [algorithm], and from
    the run that a script has asked for."""
    keys = open_keys(job)
    names_chosen_key = job.algorithm_keys is not None and not set(chosen_keys) <= set(keys)
    job = replace(as_chosen_for(job, keys, current), experiment=current.experiment)
    return job.to_json() == current.to_json() and not names_chosen_key
