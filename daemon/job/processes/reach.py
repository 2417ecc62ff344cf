"""Decides which files the code of a job may read and write.

A job can bring its own model code, which then runs in a sandboxed learner. A `Reach` lists the
paths that this sandbox allows.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import trio

from daemon.config.settings import Config
from gossipd.bases.storage import folder_of
from learner.job.bases import feature_folders
from learner.job.data_sources import path_of
from learner.job.settings import Job
from learner.sandbox.confinement import Reach


def reach_of(config: Config, job: Job, folder: Path) -> Reach | None:
    """The limits for a job's code: it may read this peer's data and write to the `folder` of
    models and to that of its features, which are created here. None for a job without code, which
    needs no limits."""
    if not job.brings_code:
        return None
    folder.mkdir(parents=True, exist_ok=True)
    written = [folder]
    if (features := features_folder(config, job)) is not None:
        with contextlib.suppress(OSError):  # the learner tells the owner
            feature_folders.keep(features)
            written.append(features)
    return replace(reach_to_read(config, job), write=tuple(map(str, written)))


def features_folder(config: Config, job: Job) -> Path | None:
    """Where the features of a job's frozen base are kept; None if it has none."""
    model = job.model
    source = config.data.source or job.data.source
    if (base := job.base) is None or model.trained != "head" or job.trains_script:
        return None
    return feature_folders.folder_for(
        config.bases_dir, base, code=model.code, attached=model.attached, source=source
    )


def reach_to_read(config: Config, job: Job) -> Reach:
    """The files that the job's code may read."""
    data = path_of(config.data.source or job.data.source)
    models = config.data_dir / "checkpoints"  # a run may continue an earlier one
    base = "" if (pinned := job.base) is None else str(folder_of(config.bases_dir, pinned))
    named = [data, str(config.datasets), str(models), base, *config.learner.code_reads]
    read = tuple(str(Path(path).expanduser().absolute()) for path in named if path)
    return Reach(read=read, secrets=config.secrets)


@asynccontextmanager
async def written_for(target: Path, folder: Path, job: Job) -> AsyncIterator[Path]:
    """The path to which a process with the job's code writes the file `target`. Such code can write
    only into its `folder`, so the file is moved to `target` afterwards. Raises OSError."""
    if not job.brings_code:
        yield target
        return
    inside = folder / f"for-{target.name}"
    try:
        inside.touch()
        mode = inside.stat().st_mode  # from the umask; a confined process cannot set it
        yield inside
        inside.chmod(mode)
        await trio.to_thread.run_sync(shutil.move, inside, target)
    finally:
        inside.unlink(missing_ok=True)


@asynccontextmanager
async def readable(file: Path, folder: Path, job: Job) -> AsyncIterator[Path]:
    """The path from which a process with the job's code reads a file of the owner. If necessary,
    this is a temporary copy in its `folder`. Raises OSError."""
    if not job.brings_code or file.is_relative_to(folder.parent):
        yield file
        return
    copy = folder / f"from-{file.name}"
    await trio.to_thread.run_sync(shutil.copyfile, file, copy)
    try:
        yield copy
    finally:
        copy.unlink(missing_ok=True)
