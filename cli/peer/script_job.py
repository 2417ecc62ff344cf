"""Submit the job for the script of `gossipd run`, unless the network has that job already.

The *template* is the job as its owner submitted it. A script then *plans* what the template leaves
open, such as the length of the run. So the network's job may differ from the file that it was made
from.
"""

from __future__ import annotations

from dataclasses import replace

from gossipd.api.approval import ShownJob
from gossipd.daemon import Daemon
from learner.job.defaults import WEIGHTING, as_chosen_for, as_submitted, open_keys
from learner.job.lengths import open_length_keys, with_length_of
from learner.job.reading import default_script_job, job_from_table
from learner.job.settings import Job

# The releases whose daemons refuse a [plan].
WITHOUT_PLANS = ("0.1.", "0.2.", "0.3.", "0.4.", "0.5.")


def submit_job(daemon: Daemon, job: Job | None) -> None:
    """Submit the `job` of a file unless it is the network's already. A founder without a job
    submits the default one. Raises ControlError."""
    shown = daemon.call("job.show")
    if job is None:
        if shown["job"] is not None or daemon.call("node.status")["role"] != "founder":
            return
        job = default_script_job()
    if daemon.call("node.info")["version"].startswith(WITHOUT_PLANS):
        job = replace(job, leaves_plan=False)
    if shown["job"] is None:
        daemon.call("job.submit", job=as_submitted(job))
        return
    template = shown.get("template")  # only of this peer's own job
    length = shown.get("written_length")  # older daemons lack the key
    if template == as_submitted(job):
        return
    is_file_known = template and length and not length["is_assumed"]
    if not is_file_known and _may_be_file_of(shown, job):
        if template and length:
            daemon.call("job.submit", job=as_submitted(job), for_later_runs=True)
        return
    if not length and not _is_planned_from_template(shown):  # else the daemon keeps the plan
        job = replace(_as_planned(job, shown), length_keys=None)
    daemon.call("job.submit", job=as_submitted(job))


def _may_be_file_of(shown: ShownJob, job: Job) -> bool:
    """Whether the network's job may have been made from `job`, by another member or by an earlier
    release. Its run must not be disturbed then."""
    if shown.get("has_plan") and not (job.leaves_plan or job.plan.is_named):
        return False
    if (table := shown.get("template")) is not None:
        template = job_from_table(table, source="the stored job")
        if template == job and template.algorithm_keys == job.algorithm_keys:
            return True
    if _is_planned_from_template(shown):
        return False
    return _is_current(_as_planned(job, shown), _network_job(shown), shown.get("chosen_keys", []))


def _network_job(shown: ShownJob) -> Job:
    return job_from_table(shown["job"], source="the network's job", is_posted=True)


def _is_planned_from_template(shown: ShownJob) -> bool:
    """Whether the current run is of an experiment of this peer."""
    return bool(shown.get("template") and _network_job(shown).experiment.number)


def _as_planned(job: Job, shown: ShownJob) -> Job:
    """Return `job` with the keys that a script has planned for the current job. Keys that `job`
    sets itself stay."""
    current = _network_job(shown)
    job = with_length_of(job, current, open_length_keys(job))
    weighting = current.algorithm.weighting  # a client of Flower sets it
    is_written = job.algorithm_keys is None or WEIGHTING in job.algorithm_keys
    is_chosen = WEIGHTING in shown.get("chosen_keys", [])  # a daemon of 0.4.0 chooses nothing
    if is_written or is_chosen or weighting == job.algorithm.weighting:
        return job
    keys = (*(job.algorithm_keys or ()), WEIGHTING)
    return replace(job, algorithm=replace(job.algorithm, weighting=weighting), algorithm_keys=keys)


def _is_current(job: Job, current: Job, chosen_keys: list[str]) -> bool:
    """Whether `job` is the `current` one, apart from what it leaves open in [algorithm], and from
    the run that a script has asked for."""
    keys = open_keys(job)
    names_chosen_key = job.algorithm_keys is not None and not set(chosen_keys) <= set(keys)
    job = replace(as_chosen_for(job, keys, current), experiment=current.experiment)
    return job.to_json() == current.to_json() and not names_chosen_key
