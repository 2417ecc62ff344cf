"""Finds this peer's stored runs, and exports or evaluates their models without a running learner.

The learner may be busy with another job, or not run at all, and the daemon does not import PyTorch.
So a checkpoint is read in a separate child process (`learner.saved_model`), which gets a `Question`
and returns its answer. Each job runs one such process at a time.

Code that a job brings runs in a sandbox, and only as far as the owner allows. The code of the run
that the owner has submitted (`board.own_run`) is trusted.
"""

from __future__ import annotations

import tempfile
from collections.abc import Container
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import trio

from daemon.control.errors import Code, RpcError, refused
from daemon.job.local_job import LocalJob
from daemon.job.posting.posted_job import is_run_name
from daemon.job.processes.programs import ask
from daemon.job.processes.reach import reach_of, written_for
from daemon.job.state.contribution import data_digest, read_tally
from daemon.job.state.run_table import job_key
from daemon.job.training import preparation
from daemon.job.training.checkpoint_folders import SavedRun, checkpoint_dir, saved_runs
from gossipd.api.models import ExportedModel, ModelEvaluation
from gossipd.messages import Message
from gossipd.system import shell
from learner.job.reading import job_from_json
from learner.job.references import is_code_reference
from learner.job.settings import Job
from learner.metadata.final_weights import newest_intact
from learner.programs import ProgramFailed
from learner.questions import Answer, Question, SavedModel, ScriptFolder
from learner.sandbox.confinement import Reach, code_refusal
from learner.schema import SchemaError

# How long to wait for a neighbour to send a job's columns and code, if they are not stored here.
# After that, the job is used without them.
COLUMNS_S = 5.0


class StoredRuns:
    """The stored runs of one `LocalJob`, which is `self._job`. A `Job` is the settings of one
    run."""

    def __init__(self, job: LocalJob) -> None:
        self._job = job
        self._store = job.local.store

    async def all(self) -> list[SavedRun]:
        """Return the runs that have checkpoints, the last saved run first."""
        return await self._store.in_thread(saved_runs, self._job.config.data_dir)

    async def all_but(self, runs: Container[str]) -> list[SavedRun]:
        """Like `all`, but without the `runs` with these names, whose checkpoints are not opened."""

        def read() -> list[SavedRun]:
            data_dir = self._job.config.data_dir
            names = [path.name for path in checkpoint_dir(data_dir, "").glob("*")]
            others = [name for name in names if name not in runs and is_run_name(name)]
            return saved_runs(data_dir, others)

        return await self._store.in_thread(read)

    async def find(self, run: str) -> SavedRun | None:
        """Return the run with this name; None if it has no checkpoints."""
        if not is_run_name(run):
            return None
        runs = await self._store.in_thread(saved_runs, self._job.config.data_dir, [run])
        return runs[0] if runs else None

    async def named(self, run: str) -> SavedRun:
        """Return the run with this name. Raises RpcError (unknown_run) if it has no checkpoints."""
        if (saved := await self.find(run)) is not None:
            return saved
        message = f"no run {run[:64]!r} has checkpoints here; gossipctl model list shows them"
        raise RpcError(Code.UNKNOWN_RUN, message)

    async def check(self, run: str) -> None:
        """Raise RpcError (unknown_run) if nothing is stored about a run: no job, no metrics and no
        checkpoints.
        """
        if await self._store.in_thread(self._store.get, job_key(run)):
            return
        if run not in await self._store.in_thread(self._store.runs):  # the runs with metrics
            await self.named(run)  # raises without checkpoints

    async def newest(self, run: str) -> Path:
        """The newest checkpoint of a run with intact weights. Raises RpcError (unknown_run)."""
        saved = await self.named(run)
        intact = await trio.to_thread.run_sync(newest_intact, saved.folder)
        return _require_checkpoint(replace(saved, newest=intact))

    async def job(self, run: str) -> Job:
        """The job of a run. Raises RpcError (unknown_run)."""
        if text := await self._store.in_thread(self._store.get, job_key(run)):
            return job_from_json(text, source="the run's job")
        return self._job_of(await self.named(run))

    async def export(self, saved: SavedRun, target: Path) -> ExportedModel:
        """Write a run's model as safetensors. Raises RpcError, OSError."""
        _require_checkpoint(saved)
        job = self._job_of(saved)
        # A sandboxed process must not write to the folder of `target`. It gets a new one there,
        # which has room even if the data directory's disk is full.
        with tempfile.TemporaryDirectory(prefix=".gossipd-", dir=target.parent) as folder:
            async with written_for(target, Path(folder), job) as file:
                written = await self._evaluate_or_export(saved, export=str(file))
        return {"path": str(target), "size_bytes": written["size_bytes"]}

    async def as_folder(self, run: str, file: Path, folder: Path) -> list[str]:
        """Convert an exported `file` of a script's run into a `folder` in the format of the library
        that the script used.

        Returns the names of the files in the folder. Raises RpcError.
        """
        checkpoints = checkpoint_dir(self._job.config.data_dir, run)
        question = ScriptFolder(str(file), str(checkpoints), str(folder))
        # No sandbox is needed, because no code of the job runs.
        return await self._ask_child(question, None)

    async def evaluate(self, saved: SavedRun) -> ModelEvaluation:
        """Evaluate a run's model on this peer's held-out data. Raises RpcError."""
        board = self._job.board
        job = self._job_of(saved)
        # The code on this machine that the job imports, as `package.module:name`. Code that the job
        # *brings* is part of the job instead.
        code = [name for name in job.local_names(own_data=True) if is_code_reference(name)]
        # An API client with only read access must not be able to start code that the owner no
        # longer allows.
        if saved.run != board.own_run and (names := board.limits.not_allowed(code)):
            raise refused(
                f"run {saved.run} uses {', '.join(names)} of this machine, which this peer's owner"
                f" does not allow; if you trust it: gossipctl allow {shell.join(names)}"
            )
        evaluation = await self._evaluate_or_export(saved)
        # Check whether the data have changed since the training. `fingerprint` identifies the data
        # that were just read, and the tally has a digest of those that trained the run.
        store = self._job.local.store
        fingerprint = evaluation.pop("fingerprint")
        tally = read_tally(store, saved.run)
        if tally is not None and tally.data_digest:
            evaluation["has_same_data"] = data_digest(store, fingerprint) == tally.data_digest
        return cast("ModelEvaluation", evaluation)

    def _job_of(self, saved: SavedRun) -> Job:
        """Return a saved run's job. The first release's checkpoints have none. Raises RpcError."""
        if (job := saved.job) is not None:
            return job
        if (posted := self._job.posted) is not None and posted.run == saved.run:
            return posted.job
        message = f"the job of run {saved.run} cannot be read by this version of gossipd"
        raise RpcError(Code.UNKNOWN_RUN, message)

    async def _evaluate_or_export(self, saved: SavedRun, export: str = "") -> dict[str, Any]:
        """`export` is the path to write the model to; '' evaluates it."""
        _require_checkpoint(saved)
        config = self._job.config
        job = self._job_of(saved)
        board = self._job.board
        refusal = code_refusal(board.limits.code, board.limits.file)
        if saved.run != board.own_run and job.brings_code and refusal:
            raise refused(refusal.prefixed(f"run {saved.run} brings code, and "))
        # A job may have only hashes of its columns and code. Get their contents, from a neighbour
        # if they are not stored here. The callback would show why that takes long.
        with trio.move_on_after(COLUMNS_S):
            try:
                job = await self._job.attachments.whole(job, lambda reason: None)
            except SchemaError as error:
                raise RpcError(Code.LEARNER_FAILED, str(error), cause="job") from None
        # The preparation must have the same version as during training. If that version is unknown
        # (0) and matters for the data, the child process fails with `unknown_preparation`, which
        # asks the owner to name it.
        version = await self._store.in_thread(preparation.of_saved_run, self._store, saved)
        job = job.prepared_by(version)
        question = SavedModel(
            folder=str(saved.folder),
            job=await trio.to_thread.run_sync(job.to_json),
            export=export,
            unknown_preparation="" if version else str(preparation.question(saved.run)),
            source=config.data.source,
            data_dir=str(config.datasets),
            own=config.own_table(job.name),  # the owner's settings for reading a table
            bases=str(config.bases_dir),
        )
        sandbox = reach_of(config, job, saved.folder)  # None if the process runs unconfined
        if sandbox is not None and export:
            sandbox = replace(sandbox, write=(*sandbox.write, str(Path(export).parent)))
        return await self._ask_child(question, sandbox)

    async def _ask_child(self, question: Question[Answer], reach: Reach | None) -> Answer:
        """Another job may be training, so the process has a learner's low priority. Raises
        RpcError.
        """
        async with self._job.checkpoint_reader:  # a lock
            try:
                return await ask(question, reach=reach, nice=self._job.config.learner.nice)
            except ProgramFailed as error:
                raise RpcError(Code.LEARNER_FAILED, Message.of(error), cause=error.kind) from None


def _require_checkpoint(saved: SavedRun) -> Path:
    """Return a run's newest readable checkpoint. Raises RpcError if it has none."""
    if saved.newest is None:
        message = f"run {saved.run} has no checkpoint that can be read; choose another one"
        raise RpcError(Code.UNKNOWN_RUN, message)
    return saved.newest
