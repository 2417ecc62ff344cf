"""Submits the job for the script of `gossipd run`, unless the network has that job already.

Submitting a job again would start a new run, so the hard part is to recognize the same job. The
network's job may differ from the file that it was made from: a script has fitted the template, and
the daemon has chosen the keys of [algorithm] that were left open.

`submit_job` tells three cases apart:
- the job equals the template that this daemon has stored: nothing is submitted;
- the daemon does not know the file exactly, because another member or an earlier release has
  submitted it: the current run goes on if its job could have been made from this file;
- otherwise, the job is submitted.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from gossipd.api.approval import ShownJob
from gossipd.client import USAGE, ControlError
from gossipd.daemon import Daemon
from learner.job.defaults import NAME, WEIGHTING, as_chosen_for, as_submitted, open_keys
from learner.job.lengths import open_length_keys, with_length_of
from learner.job.reading import default_script_job, job_from_table
from learner.job.settings import Job

HAS_JOB = (
    "the network has a job for scripts, and another one would end its run; leave out --job. To"
    " change the job for all entries: gossipctl job submit FILE"
)


def submit_first_job(daemon: Daemon, job: Job) -> None:
    """Submit the `job` of `gossipd run --queue --job`, which must end no earlier entry's run.
    Raises ControlError."""
    shown = daemon.call("job.show")
    if shown["job"] is None or not _network_job(shown).trains_script:
        submit_job(daemon, job)
    elif not _is_template(shown, job):
        raise ControlError(USAGE, HAS_JOB)


def submit_job(daemon: Daemon, job: Job | None, partial: dict[str, Any] | None = None) -> None:
    """Submit `job`, which comes from --job, unless it is the network's job already. Raises
    ControlError.

    If `job` is None and the network has no job, the network's founder submits the default job for
    scripts. `partial` is the file's table if it only changes some settings of a job for scripts.
    """
    shown = daemon.call("job.show")
    if partial is not None and shown["job"] is not None and _network_job(shown).trains_script:
        daemon.call("job.submit", job=partial)  # the daemon keeps the run if nothing changes
        return
    if job is None:
        if shown["job"] is not None or daemon.call("node.status")["role"] != "founder":
            return
        job = default_script_job()
    if shown["job"] is None:
        daemon.call("job.submit", job=as_submitted(job))
        return
    template = shown.get("template")  # only if this peer has submitted the job
    # The rounds and steps that the job's file has set, each None if it was left open. "is_assumed"
    # says that they are a guess, because an earlier release has posted the job.
    length = shown["written_length"]
    if _is_template(shown, job):
        return
    # If the daemon knows the file exactly, `job` is certainly another one.
    is_file_known = template and length and not length["is_assumed"]
    if not is_file_known and _may_be_file_of(shown, job):
        # The current run goes on. If the template is a guess, this file replaces it.
        if template and length:
            daemon.call("job.submit", job=as_submitted(job), for_later_runs=True)
        return
    # The new version should keep the script's fit. The daemon does that if it reports `length`, or
    # has fitted the run from its template. Otherwise write the fit into the job;
    # `length_keys=None` says that no key of the run length is left open.
    if not length and not _is_fitted_from_template(shown):
        job = replace(_as_fitted(job, shown), length_keys=None)
    daemon.call("job.submit", job=as_submitted(job))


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
    if "plan" not in template:  # an earlier release has stored it, and it keeps its meaning
        job = _as_read_by_earlier_releases(job)
    return {**template, "training": training} == as_submitted(replace(job, names_graph=False))


def _as_read_by_earlier_releases(job: Job) -> Job:
    """Up to 0.8.0, a file that named its algorithm or training.local_steps got no plan."""
    names_either = NAME in (job.algorithm_keys or ()) or "local_steps" in (job.length_keys or ())
    return replace(job, leaves_plan=job.leaves_plan and not names_either, declines_plan=False)


def _may_be_file_of(shown: ShownJob, job: Job) -> bool:
    """Return whether the network's job may have been made from `job`, by another member or by an
    earlier release. If so, its run must not be disturbed.
    """
    # A job with a plan can only come from a file that asks for one, or leaves that to gossipd.
    if shown.get("has_plan") and not (job.leaves_plan or job.plan.is_named):
        return False
    if (table := shown.get("template")) is not None:
        template = job_from_table(table, source="the stored job")
        if template == job and template.algorithm_keys == job.algorithm_keys:
            return True
    if _is_fitted_from_template(shown):  # the run comes from that template, and so not from `job`
        return False
    return _is_current(_as_fitted(job, shown), _network_job(shown), shown["chosen_keys"])


def _network_job(shown: ShownJob) -> Job:
    return job_from_table(shown["job"], source="the network's job", is_posted=True)


def _is_fitted_from_template(shown: ShownJob) -> bool:
    """Whether the current run belongs to an experiment whose template this peer has submitted."""
    return bool(shown.get("template") and _network_job(shown).experiment.number)


def _as_fitted(job: Job, shown: ShownJob) -> Job:
    """Return `job` with the values that a script has fitted in the current job. Values that `job`
    sets itself are kept.
    """
    current = _network_job(shown)
    job = with_length_of(job, current, open_length_keys(job))
    # Besides the run length, a script may have set the weighting, as a Flower client does. Take it
    # over unless the file sets it, or the daemon has chosen it.
    weighting = current.algorithm.weighting
    # `algorithm_keys` lists the keys of [algorithm] that the file sets; None means all.
    is_written = job.algorithm_keys is None or WEIGHTING in job.algorithm_keys
    is_chosen = WEIGHTING in shown["chosen_keys"]
    if is_written or is_chosen or weighting == job.algorithm.weighting:
        return job
    keys = (*(job.algorithm_keys or ()), WEIGHTING)
    return replace(job, algorithm=replace(job.algorithm, weighting=weighting), algorithm_keys=keys)


def _is_current(job: Job, current: Job, chosen_keys: list[str]) -> bool:
    """Return whether `job` equals the `current` job. The comparison ignores the keys of [algorithm]
    that `job` leaves open, and the section [experiment], which a script fills in.

    `chosen_keys` are the keys that the daemon has chosen. If `job` sets one of them, it is a
    different job.
    """
    keys = open_keys(job)
    names_chosen_key = job.algorithm_keys is not None and not set(chosen_keys) <= set(keys)
    # Give `job` the current values of all that is ignored.
    job = replace(as_chosen_for(job, keys, current), experiment=current.experiment)
    return job.to_json() == current.to_json() and not names_chosen_key
