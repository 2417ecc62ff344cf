"""The control API's methods for the leader's queue of experiments (`daemon.job.queue`)."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, cast

import trio

from daemon.api.job.scripts import check_local_caller, read_script, start_of
from daemon.control.access import HAS_HOME
from daemon.control.declaring import Audit, WithoutDaemon, method
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.job.local_job import LocalJob
from daemon.job.posting.board import JobRejected
from daemon.job.queue.entries import MAX_WAITING, Entry
from daemon.node import Node
from gossipd.api.parameters import FromBest, OnlyEvaluates, ParentRun
from gossipd.api.queue import Queue, QueueEntry
from gossipd.api.scripts import RunStart
from gossipd.script.runs.code import script_among
from gossipd.script.runs.config_values import why_no_config
from gossipd.script.runs.credentials import without_credentials
from learner.job.reading import default_script_job

NO_SCRIPT = "the command must name the script's .py file, as in: gossipd run --queue train.py"
IS_FULL = f"the queue has {MAX_WAITING} open entries; wait, or cancel some: gossipctl job queue"
NO_CODE = "entry {} has no copy of its code, which has changed since; use: gossipd run --queue"
SEE_STATE = "see: gossipctl job queue"


@method(
    "queue.add",
    errors=[Code.BAD_PATH, Code.JOB_INVALID, Code.NETWORK_REFUSED, Code.UNKNOWN_RUN],
    audit=Audit(shows=("folder", "fresh", "offer", "parent", "best", "evaluates")),
)
async def add(
    node: Node,
    job: LocalJob,
    /,
    command: Annotated[list[str], "a program and its arguments, among them a .py file"],
    folder: Annotated[str, "the absolute path of the folder in which it runs"],
    values: Annotated[dict[str, Any] | None, "for gossipd.config, as with --set"] = None,
    fresh: Annotated[bool, "repeat an experiment that was trained before"] = False,
    offer: Annotated[bool, "offer the script to the other owners"] = False,
    parent: ParentRun = "",
    best: FromBest = False,
    evaluates: OnlyEvaluates = False,
) -> QueueEntry:
    """Let the leader's daemon run a script after the earlier entries. Not with a token."""
    check_local_caller("start a program")
    if not (Path(folder).is_absolute() and await trio.Path(folder).is_dir()):
        raise RpcError(Code.BAD_PATH, f"{folder!r} must be the absolute path of a folder")
    if (script := await trio.to_thread.run_sync(script_among, command, Path(folder))) is None:
        raise RpcError(Code.BAD_PATH, NO_SCRIPT)
    if reason := why_no_config(values or {}):
        raise job_invalid(f"the values are not possible: {reason}")
    _check_runs_scripts(job)
    code = await read_script(str(script))
    start = await start_of(
        node, job, parent, best=best, evaluates=evaluates, offered=code if offer else None
    )
    if job.posted is None:
        try:
            await job.submit(default_script_job())
        except JobRejected as error:
            raise job_invalid(str(error)) from None

    entry = Entry(
        command=command,
        folder=folder,
        script=next(word for word in command if Path(folder, word) == script),
        values={key: _as_typed(value) for key, value in (values or {}).items()},
        start=dict(start),
        is_fresh=fresh,
    )
    with _queueing(job):
        job.queue.entries.add(entry, code)
    return _described(job, entry)


@method(
    "queue.retry",
    errors=[Code.BAD_PATH, Code.JOB_INVALID, Code.NETWORK_REFUSED, Code.UNKNOWN_RUN],
    audit=Audit(shows=("number",)),
)
async def retry(
    node: Node, job: LocalJob, /, number: Annotated[int, "from queue.list"]
) -> QueueEntry:
    """Queue a failed entry again, with the code and flags that it had. Not with a token."""
    check_local_caller("start a program")
    entry = _failed_entry(job, number)
    _check_runs_scripts(job)
    script = await trio.to_thread.run_sync(job.queue.entries.script_of, entry)
    if not await trio.Path(script).is_file():
        raise refused(NO_CODE.format(number))
    code = await read_script(str(script))
    # Its parent may have been deleted since, and the daemon keeps only the offers of open entries.
    await start_of(
        node,
        job,
        entry.start.get("parent", ""),
        best=entry.start.get("parent_best", False),
        evaluates=entry.start.get("evaluates", False),
        offered=code if entry.start.get("offer") else None,
    )
    with _queueing(job):
        # Find it again: another call may have queued it meanwhile.
        entry = job.queue.entries.reopen(_failed_entry(job, number), code)
    return _described(job, entry)


def _failed_entry(job: LocalJob, number: int) -> Entry:
    for entry in job.queue.entries.all:
        if (entry.number, entry.ending) == (number, "failed"):
            return entry
    raise refused(f"no entry {number} has failed; {SEE_STATE}")


def _check_runs_scripts(job: LocalJob) -> None:
    if not job.is_trained:
        raise refused("this peer does not train the job, so it cannot run a script for it")
    if reason := job.run_finder.why_no_experiments():
        raise job_invalid(reason)


@contextlib.contextmanager
def _queueing(job: LocalJob) -> Iterator[None]:
    """Surround the call that opens an entry, and wake the queue after it. Raises RpcError."""
    if len(job.queue.entries.open) >= MAX_WAITING:
        raise refused(IS_FULL)
    try:
        yield
    except OSError as error:
        message = f"the script cannot be copied: {error.strerror or error}; check the disk"
        raise RpcError(Code.STORE_FAILED, message) from None
    job.local.touch()


def _as_typed(value: Any) -> str | None:
    """Write a value as it would follow --set. None stays: a text's default would read "null"."""
    return value if isinstance(value, str | None) else json.dumps(value)


@method("queue.list", read_only=True, without_daemon=WithoutDaemon.READS)
async def list_entries(job: LocalJob, /) -> Queue:
    """The experiments in this peer's queue, and how the last ones have ended."""
    return {"entries": [_described(job, entry) for entry in job.queue.entries.all]}


@method(
    "queue.cancel",
    errors=[Code.NETWORK_REFUSED],
    audit=Audit(shows=("number",), is_always_possible=True),
)
async def cancel(job: LocalJob, /, number: Annotated[int, "from queue.list"]) -> QueueEntry:
    """Drop an entry. If its script runs, that is ended, and the next entry replaces its run."""
    entry = next((entry for entry in job.queue.entries.open if entry.number == number), None)
    if entry is None:
        raise refused(f"no entry {number} is waiting or running; {SEE_STATE}")
    job.queue.cancel(entry)
    return _described(job, entry)


def _described(job: LocalJob, entry: Entry) -> QueueEntry:
    state: str = entry.ending or "waiting"
    reason = entry.reason
    if entry.ending is None and entry is job.queue.running:
        state = "running"
        reason = job.script_waits.now()
    elif entry in job.queue.entries.open[:1]:
        reason = job.queue.why_waiting
    return {
        "number": entry.number,
        "state": state,
        "reason": reason,
        "command": entry.command if HAS_HOME.get() else [entry.script],  # it may have secrets
        "values": without_credentials(entry.values, is_config=True),
        "start": cast("RunStart", entry.start),
        "runs": entry.runs,
        "log": str(job.queue.entries.log_of(entry)),
    }
