"""Reads the job file that a client gives, applies it to the network's job, and checks the result.

Nothing here changes the job. `learner.job.partial_files` has the rule for applying a file.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

import trio

from daemon.config.settings import Config
from daemon.control.errors import Code, RpcError, job_invalid
from daemon.job.local_job import LocalJob
from daemon.job.processes.programs import ask
from daemon.job.processes.reach import reach_of
from learner.job import partial_files
from learner.job.reading import job_from_table
from learner.job.references import is_code_reference
from learner.job.settings import Job
from learner.job.toml_files import parse_toml
from learner.programs import DIED, ProgramFailed
from learner.questions import CheckCode
from learner.sandbox.confinement import Reach
from learner.schema import SchemaError

T = TypeVar("T")

CHECK_S = 20.0  # The longest check of a job's code. It is shorter than gossipctl's timeout.


@dataclass(frozen=True, slots=True)
class AppliedFile:
    """What a file makes of the network's job."""

    job: Job
    is_unchanged: bool = False
    kept: str = ""  # the settings that come from the network's job, in words


async def applied_file(current: LocalJob, table: dict[str, Any]) -> AppliedFile:
    """Apply a file's table to the network's job, and check the result. Raises RpcError."""
    posted = current.posted
    if posted is None or not partial_files.applies_to(table, posted.job):
        return AppliedFile(await checked_job(current.config, table, None))
    before = current.templates.current() if posted.job.trains_script else posted.job
    try:
        job = await checked_job(current.config, partial_files.completed(table, before), None)
    except RpcError as error:
        note = partial_files.kept_note(table, before)
        if error.code is not Code.JOB_INVALID or not note:
            raise
        raise job_invalid(f"{error}\n{note}", *error.data["problems"], note) from None
    # Another plan begins a new run. An experiment is recognized by its plan, but a plain script
    # would go on with its last run.
    if partial_files.changes_plan(table, job, before) and not posted.job.experiment.number:
        job = with_fresh_start(job)
    return AppliedFile(
        job,
        is_unchanged=partial_files.is_unchanged(job, before),
        kept=partial_files.kept_in_words(table, before),
    )


def with_fresh_start(job: Job) -> Job:
    """Return the job with `training.start = "fresh"`."""
    return replace(job, training=replace(job.training, start="fresh"))


async def checked_job(config: Config, job: dict[str, Any] | None, toml: str | None) -> Job:
    """Parse and check the job that a client gives as an object or as TOML text. Raises RpcError."""
    table = await table_of(job, toml)
    parsed = await _parsed(partial(job_from_table, table, source="job", bases_dir=config.bases_dir))
    if config.learner.enabled:
        await _check_code(config, parsed)
    return parsed


async def table_of(job: dict[str, Any] | None, toml: str | None) -> dict[str, Any]:
    if toml is not None and job is None:
        return await _parsed(partial(parse_toml, toml, source="job"))
    if job is not None and toml is None:
        return job
    message = "give either job (an object) or toml (a string)"
    raise job_invalid(message)


async def _parsed(parse: Callable[[], T]) -> T:
    # Parse in a thread, because thousands of columns take seconds, and heartbeats must go on
    # meanwhile. Hashing the files of a base may even take minutes, so a daemon that stops abandons
    # the thread.
    try:
        return await trio.to_thread.run_sync(parse, abandon_on_cancel=True)
    except SchemaError as error:
        raise job_invalid(str(error), *map(str, error.problems)) from None


async def _check_code(config: Config, settings: Job) -> None:
    """Raise RpcError if the code that the job names or brings cannot be imported. Such a job would
    stop all peers.
    """
    # Code that the job only names is installed on this machine, and is imported as it is.
    names = [name for name in settings.local_names(own_data=True) if is_code_reference(name)]
    if names:
        await _check_import(CheckCode(names))
    # Code that comes with the job is imported in the sandbox.
    if settings.brings_code:
        with TemporaryDirectory(prefix="gossipd-") as folder:
            question = CheckCode([settings.model.name], settings.model.code)
            await _check_import(question, reach_of(config, settings, Path(folder)))


async def _check_import(question: CheckCode, reach: Reach | None = None) -> None:
    """Import code in another process, and raise RpcError if that fails. Code that takes longer than
    CHECK_S passes. `reach` is what the sandbox lets the code access.
    """
    with trio.move_on_after(CHECK_S):
        try:
            await ask(question, reach=reach)
        except ProgramFailed as error:
            message = str(error)
            if error.kind == DIED:
                message = f"its code cannot be imported: {message}"
            raise job_invalid(f"{message}; the job was not submitted", message) from None
