"""Decides which files a sandboxed learner, which runs a job's own code, may read and write."""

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
    """Return what a job's code may read and write; None without code, which needs no sandbox.

    The writable folders are created here: the run's `folder` of checkpoints, and the folder of its
    features.
    """
    if not job.brings_code:
        return None
    folder.mkdir(parents=True, exist_ok=True)
    writable_folders = [folder]
    if (features := features_folder(config, job)) is not None:
        with contextlib.suppress(OSError):  # the learner reports a missing folder to the user
            feature_folders.keep(features)
            writable_folders.append(features)
    return replace(reach_to_read(config, job), write=tuple(map(str, writable_folders)))


def features_folder(config: Config, job: Job) -> Path | None:
    """Return the folder that caches the outputs of a job's base, on which its head trains; None if
    the job caches no features.
    """
    model = job.model
    source = config.data.source or job.data.source
    if (base := job.base) is None or model.trained != "head" or job.trains_script:
        return None
    return feature_folders.folder_for(
        config.bases_dir, base, code=model.code, attached=model.attached, source=source
    )


def reach_to_read(config: Config, job: Job) -> Reach:
    """Return a `Reach` with the files and variables that the job's code may read."""
    data = path_of(config.data.source or job.data.source)
    models = config.data_dir / "checkpoints"  # a run may continue the model of an earlier run
    base = "" if (pinned := job.base) is None else str(folder_of(config.bases_dir, pinned))
    readable_paths = [data, str(config.datasets), str(models), base, *config.learner.code_reads]
    read = tuple(str(Path(path).expanduser().absolute()) for path in readable_paths if path)
    return Reach(read=read, secrets=config.secrets, variables=config.learner.code_variables)


@asynccontextmanager
async def written_for(target: Path, folder: Path, job: Job) -> AsyncIterator[Path]:
    """Yield the path to which a learner should write the file `target`.

    A sandboxed learner can write only into `folder`. It then gets a path in that folder,
    and the file is moved to `target` after the block. Raises OSError.
    """
    if not job.brings_code:
        yield target
        return
    path_in_folder = folder / f"for-{target.name}"
    try:
        path_in_folder.touch()
        # Remember the mode that the umask gives; a sandboxed process cannot set it.
        mode = path_in_folder.stat().st_mode
        yield path_in_folder
        path_in_folder.chmod(mode)
        await trio.to_thread.run_sync(shutil.move, path_in_folder, target)
    finally:
        path_in_folder.unlink(missing_ok=True)


@asynccontextmanager
async def readable(file: Path, folder: Path, job: Job) -> AsyncIterator[Path]:
    """Yield a path from which a learner can read the user's `file`.

    For a sandboxed learner, that may be a temporary copy in the run's `folder`. Raises OSError.
    """
    # `folder.parent` has the checkpoints of all runs, which the sandbox may read anyway.
    if not job.brings_code or file.is_relative_to(folder.parent):
        yield file
        return
    copy = folder / f"from-{file.name}"
    await trio.to_thread.run_sync(shutil.copyfile, file, copy)
    try:
        yield copy
    finally:
        copy.unlink(missing_ok=True)
