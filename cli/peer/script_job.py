"""Submits the job for the script of `gossipd run`.

The same command is typed again to go on with a run. So a file that changes nothing must submit no
new version.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from gossipd.api.approval import NoJob, ShownJob
from gossipd.client import USAGE, ControlError
from gossipd.daemon import Daemon
from learner.job.defaults import as_submitted
from learner.job.partial_files import applies_to
from learner.job.reading import default_script_job, for_script, job_from_table
from learner.job.settings import Job

HAS_JOB = (
    "the network has a job for scripts, and another one would end its run; leave out --job. To"
    " change the job for all entries: gossipctl job submit FILE"
)


def submit_first_job(daemon: Daemon, job: Job) -> None:
    """Submit the `job` of `gossipd run --queue --job`, which must end no earlier entry's run.
    Raises ControlError."""
    shown = daemon.call("job.show")
    current = _network_job(shown)
    if shown["job"] is not None and current is not None and current.trains_script:
        if not _is_template(shown, job):
            raise ControlError(USAGE, HAS_JOB)
    elif job != current:
        daemon.call("job.submit", job=as_submitted(job))


def job_to_submit(
    daemon: Daemon, changes: dict[str, Any] | None, file: Path | None
) -> dict[str, Any] | None:
    """Return the parameter `job` of `job.submit`; None if there is nothing to submit. Raises
    ControlError and SchemaError.

    `changes` is the table of the `file` of --job. Without one, the founder of a network that has no
    job submits the default job for scripts.
    """
    current = _network_job(daemon.call("job.show"))
    if changes is None:
        is_first = current is None and daemon.call("node.status")["role"] == "founder"
        return as_submitted(default_script_job()) if is_first else None
    table = for_script(changes)
    if current is not None and current.trains_script and applies_to(table, current):
        # Without the model's name, the daemon keeps the run if the file changes nothing.
        model = {key: value for key, value in table.get("model", {}).items() if key != "name"}
        return table | {"model": model}
    job = job_from_table(table, source=str(file))
    return None if job == current else table


def _is_template(shown: ShownJob, job: Job) -> bool:
    """Return whether `job` is the file that this peer has submitted."""
    template = shown.get("template")
    # The template does not show whether its file named a topology (`names_graph`). But if all peers
    # mix with all, gossipd has chosen that, so the file named none.
    if template is None or (job.names_graph and shown.get("mixes_with_all")):
        return False
    # The template also has rounds and steps that its file has left open. Remove those.
    length: Mapping[str, object] = shown.get("written_length") or {}
    training = {
        key: value
        for key, value in template["training"].items()
        if key not in length or length[key] is not None
    }
    return {**template, "training": training} == as_submitted(replace(job, names_graph=False))


def _network_job(shown: ShownJob | NoJob) -> Job | None:
    if shown["job"] is None:
        return None
    return job_from_table(shown["job"], source="the network's job", is_posted=True)
