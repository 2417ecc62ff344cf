"""The control API's methods that list runs, add final metrics, and list or delete checkpoints.

These methods use only what this peer has stored, so they need neither the owner's approval of the
job nor another peer. A script's run has one row in the table of runs, and may span several versions
of the job. `gossipd_study` describes all other runs.

Checkpoints are stored by version, so a `SavedRun` is one version, and its `run` is that version's
id.
"""

from __future__ import annotations

import math
from typing import Annotated

from daemon.control.declaring import Audit, WithoutDaemon, method
from daemon.control.errors import Code, RpcError, job_invalid
from daemon.job.local_job import LocalJob
from daemon.job.monitors.final_figures import add_reported
from daemon.job.scripts.scores import SharedScores
from daemon.job.state.notice_values import MAX_NAME_LENGTH
from daemon.job.training.checkpoint_folders import SavedRun, delete_runs
from daemon.node import Node
from daemon.results.run_numbers import run_id
from daemon.results.script_runs import (
    describe_runs,
    has_table,
    names_by_version,
    versions_of_experiment,
)
from daemon.results.stored_runs import StoredRuns
from daemon.unused_bases import remove_unused_bases
from gossipd.api.models import DeletedRuns, ListedRun, RunList
from gossipd.api.runs import DescribedRun, DescribedRuns
from gossipd.api.scripts import ReportedMetrics
from gossipd.script.personal import files as personal_files


def _has_results(reply: DescribedRuns) -> bool:
    """Whether a reply reveals results, so that the audit log must record the call."""
    return any(run["answer"] or run.get("metrics") for run in reply["runs"])


@method(
    "job.runs",
    read_only=True,
    errors=[Code.NETWORK_REFUSED],
    audit=Audit(has_results=_has_results),
)
async def list_runs(node: Node, job: LocalJob, /) -> DescribedRuns:
    """The job's runs at this site, each with its date, what has changed, and its answer.

    Those of training scripts also have a row's number, a name, a config and final metrics."""
    # Some metrics may still be only in memory.
    await job.local.rounds.write()
    script_runs: list[DescribedRun] = []
    if job.posted is not None and has_table(job):
        script_runs = await job.local.store.in_thread(describe_runs, job, job.posted)
    # The package `gossipd_study` (`application`) describes the other runs that have trained.
    described = {version for run in script_runs for version in run["versions"]}
    saved = await StoredRuns(job).all_but(described)
    trained = [run for run in saved if run.metadata and run.metadata.round]
    other_runs = await node.application.describe_runs(job, trained, with_current=not script_runs)
    return {"runs": sorted([*other_runs, *script_runs], key=_age)[::-1]}


def _age(run: DescribedRun) -> tuple[bool, int]:
    """Order runs by the job's version, with which an id begins. The current run is the newest."""
    return run["is_current"], int(run["run"].partition("-")[0])


@method(
    "script.report",
    errors=[Code.JOB_INVALID],
    audit=Audit(shows=("run",), is_repeated=True),
)
async def report(
    job: LocalJob,
    /,
    run: Annotated[str, "the id of a run that has ended"],
    metrics: Annotated[dict[str, float], "of its final model"],
) -> ReportedMetrics:
    """For peer.report after a run's end: add metrics of its final model to its results."""
    if any(len(name) > MAX_NAME_LENGTH for name in metrics):
        raise job_invalid(f"a metric's name has at most {MAX_NAME_LENGTH} characters")
    finite = {name: value for name, value in metrics.items() if math.isfinite(value)}
    names = add_reported(job.local.run_table, run, finite)  # of the metrics that it has accepted
    # Send the current run's metrics to the other members again, if the owner shares them.
    if names and job.posted is not None and job.posted.run == run:
        SharedScores(job.local, job.notices).post(job.posted.job)
    return {"names": names}


@method("model.list", read_only=True)
async def list_checkpoints(job: LocalJob, /) -> RunList:
    """The runs with checkpoints at this peer, newest first, and their size on disk."""
    runs = await StoredRuns(job).all()
    names = await _rows_and_names(job)
    listed_runs = []
    for saved in runs:
        listed: ListedRun = {
            "run": saved.run,
            "name": saved.job_name,
            "round": saved.metadata.round if saved.metadata else None,
            "saved_at": saved.saved_at or None,
            "size_bytes": saved.size_bytes,
            "in_force": saved.run == job.run,
        }
        if saved.run in names:
            listed["row"], listed["run_name"] = names[saved.run]
        listed_runs.append(listed)
    return {"runs": listed_runs, "size_bytes": sum(saved.size_bytes for saved in runs)}


@method(
    "model.delete",
    errors=[Code.RUN_IN_FORCE, Code.UNKNOWN_RUN],
    audit=Audit(shows=("runs", "old"), is_always_possible=True),
    without_daemon=WithoutDaemon.WRITES,
)
async def delete(
    node: Node,
    job: LocalJob,
    /,
    runs: Annotated[list[str], "their numbers, names or ids, from job.runs"],
    old: Annotated[bool, "also all runs but the current one and those of its experiment"] = False,
) -> DeletedRuns:
    """Permanently delete the checkpoints of runs; if one of them is refused, delete none.
    Their personal tensors, and a pretrained model that nothing else needs, are deleted with them.
    Metrics stay."""
    ids = [version for word in runs for version in await _saved_versions(job, word)]
    chosen = {run: await StoredRuns(job).named(run) for run in ids}
    if old:
        chosen |= {saved.run: saved for saved in await _old_runs(job)}
    if job.run in chosen:
        message = f"{job.run} is the current run; submit another job first"
        raise RpcError(Code.RUN_IN_FORCE, message)
    had_personal = any(personal_files.are_stored(saved.folder) for saved in chosen.values())
    try:
        size = await job.local.store.in_thread(_delete, list(chosen.values()))
    except OSError as error:
        message = f"some checkpoints were not deleted: {error.strerror or error}"
        raise RpcError(Code.STORE_FAILED, message) from None
    size += await remove_unused_bases(node.catalogue)
    names = await _rows_and_names(job)
    answer: DeletedRuns = {"deleted": list(chosen), "size_bytes": size}
    if rows := {run: names[run][0] for run in chosen if run in names}:
        answer["rows"] = rows
    if had_personal:  # a run that has continued one of them has taken them over
        left = await StoredRuns(job).all()
        answer["personal_left"] = [
            saved.run for saved in left if personal_files.are_stored(saved.folder)
        ]
    return answer


async def _rows_and_names(job: LocalJob) -> dict[str, tuple[int, str]]:
    """Return the row number and the name that job.runs shows for each version of the job."""
    store = job.local.store
    return await store.in_thread(names_by_version, store) if has_table(job) else {}


async def _saved_versions(job: LocalJob, word: str) -> list[str]:
    """Return the ids that a word stands for. A number or a name means all versions of its run that
    have checkpoints. Raises RpcError."""
    last = await run_id(job, word)
    if last == word or last not in (rows := await _rows_and_names(job)):
        return [last]
    saved = [saved.run for saved in await StoredRuns(job).all()]
    return [version for version in saved if rows.get(version) == rows[last]] or [last]


async def _old_runs(job: LocalJob) -> list[SavedRun]:
    """Return the runs whose checkpoints neither the daemon nor its script will read again."""
    store = job.local.store
    posted = job.posted
    runs = await StoredRuns(job).all()
    if posted is None:
        return runs
    needed = {posted.run}
    experiments = {posted.job.experiment.number}
    # The runs that have a checkpoint, the newest first.
    readable = [saved for saved in runs if saved.newest is not None]
    if readable and all(saved.run != posted.run for saved in readable):
        # The current run has no checkpoint yet, so keep the newest run that has one. The current
        # run may still start from its model, or may wait for a script that continues its
        # experiment.
        needed.add(readable[0].run)
        experiments.add((readable[0].job or posted.job).experiment.number)
    # Keep all runs of these experiments, because their scripts may ask for them again.
    for number in experiments:
        needed |= await store.in_thread(versions_of_experiment, store, number)
    return [saved for saved in runs if saved.run not in needed]


def _delete(runs: list[SavedRun]) -> int:
    """Delete the runs' checkpoints, and return the bytes that were freed. Raises OSError."""
    files = [path.lstat() for saved in runs for path in saved.folder.glob("*")]
    delete_runs(runs)
    # Count only files without further hard links. The copy that is kept for `gossipd downgrade`
    # links to the files of an earlier release, so those are not freed.
    return sum(status.st_size for status in files if status.st_nlink == 1)
