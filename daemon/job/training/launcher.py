"""Start one learner process, load the job into it, and run it to its end.

The supervisor decides when a learner may run, and what follows its failure.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from typing import cast

import trio

from daemon.config.settings import Config
from daemon.job.posting.board import PostedJob
from daemon.job.posting.notices import Notices
from daemon.job.processes.learner_process import Learner
from daemon.job.processes.reach import reach_of
from daemon.job.processes.script_process import ScriptProcess
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training import features
from daemon.job.training.checkpoint_folders import (
    GAVE_WAY,
    drop_older_checkpoints,
    saved_runs,
    trained_before,
)
from daemon.job.training.configuration import Configuration
from daemon.job.training.extension import Extension
from daemon.job.training.failures import Failures
from daemon.job.training.preparation import Choice
from daemon.job.training.run import Run
from gossipd.api.metrics import ModelFigures
from gossipd.inputs.preparation import UNNAMED
from learner.protocol.messages import (
    Configured,
    ReadRows,
    RowsRead,
    Working,
)
from learner.sandbox.confinement import Reach

StartLearner = Callable[[str, Reach | None], AbstractAsyncContextManager[Learner]]
FOR_TOTALS = "the job has no model, and its totals are not complete"


class Launcher:
    """Runs the learners of one job. `current` is the run, while a learner has loaded it."""

    def __init__(
        self,
        local: LocalPeer,
        config: Config,
        start_learner: StartLearner,
        *,
        configuration: Configuration,
        script: ScriptProcess,
        failures: Failures,
        notices: Notices,
        extension: Extension,
    ) -> None:
        self.current: Run | None = None
        self.is_configured = False  # whether the last learner could load the job
        self.failing_run = ""  # a run whose failure stays in the status while it is tried again
        self._local = local
        self._store = local.store
        self._config = config
        self._start_learner = start_learner
        self._configuration = configuration
        self._script = script
        self._failures = failures
        self._notices = notices
        self._extension = extension

    async def run(self, posted: PostedJob) -> None:
        """Run one learner until cancelled; returns only if the run has to begin anew.

        Raises LearnerDied, LearnerFailed or PartImpossible, also in an exception group."""
        if posted.job.trains:
            await self._run_with_model(posted)
        else:
            await self._run_without_model(posted)

    async def _run_with_model(self, posted: PostedJob) -> None:
        """Load the job into a new learner, and train."""
        local = self._local
        progress = self._local.progress
        configuration = self._configuration
        runs = await self._store.in_thread(saved_runs, self._config.data_dir)
        continuable = await configuration.continuable(posted, runs)
        gave_way = await self._store.in_thread(self._store.get, GAVE_WAY)
        progress.position.earlier = trained_before(
            posted.job, continuable, run=posted.run, gave_way=gave_way
        )
        choice = await self._store.in_thread(Choice, self._store, posted, continuable)
        if self.failing_run != posted.run:  # else the reason stays until the job can be loaded
            local.enter("starting")  # the neighbours wait for a peer that loads a trained model
        try:
            reach = reach_of(self._config, posted.job, configuration.folder(posted))
            async with (
                self._start_learner(posted.run, reach) as learner,
                trio.open_nursery() as nursery,
            ):
                nursery.start_soon(_watch, learner)
                nursery.start_soon(self._failures.await_recovery)
                progress.learner_pid = learner.pid
                try:
                    self.is_configured = False
                    command = await configuration.command(posted, continuable, choice.version)
                    ready, tensors = await learner.call(
                        command, Configured, between=self._while_loading
                    )
                    await self._extension.check_records(learner)
                    self.is_configured = True
                    start = await configuration.start(
                        posted, ready, tensors, choice=choice, await_script=self._await_script
                    )
                    self.current = Run(local, learner, nursery, start, self._notices)
                    local.report("learner.started", {"pid": learner.pid, "run": posted.run})
                    # Only now: if the newest checkpoint is damaged, the learner loads an older one.
                    await self._store.in_thread(drop_older_checkpoints, runs, posted.run)
                    nursery.start_soon(self._extension.compute, learner)
                    await self.current.train()
                    nursery.cancel_scope.cancel()
                finally:
                    # Before the nursery closes, because the learner cannot answer after it.
                    if self.current is not None and progress.run == posted.run:
                        progress.results.last = cast(
                            "ModelFigures | None", self.current.checkpoints.figures
                        )
                    self.current = None
                    progress.is_ready = False
        finally:
            progress.learner_pid = progress.start.features = None

    async def _run_without_model(self, posted: PostedJob) -> None:
        """Compute the totals of a job that has no model. Those of a script need no learner."""
        local = self._local
        progress = local.progress
        try:
            if posted.job.has_statistics and not self._extension.is_complete:
                if self.failing_run != posted.run:
                    local.enter("starting")
                version = posted.job.data.preparation or UNNAMED
                told = await self._configuration.command(posted, [], version)
                async with self._start_learner(posted.run, None) as learner:
                    progress.learner_pid = learner.pid
                    self.is_configured = False
                    await learner.call(ReadRows(told.job, told.source, told.own), RowsRead)
                    await self._extension.check_records(learner)
                    progress.is_ready = self.is_configured = True
                    local.enter("waiting", FOR_TOTALS)
                    await self._extension.compute(learner)
            self._failures.forget()
            progress.learner_pid = None
            progress.is_ready = True
            while not self._extension.is_complete:
                local.enter("waiting", FOR_TOTALS)
                await local.news()
            with contextlib.suppress(OSError):  # only so that `gossipctl model list` names the run
                await trio.Path(self._configuration.folder(posted)).mkdir(parents=True)
            local.enter("finished")
            await trio.sleep_forever()
        finally:
            progress.learner_pid = None
            progress.is_ready = False

    @contextlib.asynccontextmanager
    async def open_table(self, posted: PostedJob) -> AsyncIterator[Learner]:
        """Open a learner that has read the job's table, and runs none of the job's code."""
        command = await self._configuration.table_command(posted)
        async with self._start_learner(posted.run, None) as learner:
            await learner.call(command, RowsRead)
            yield learner

    async def _while_loading(self, working: Working) -> None:
        """The learner pauses before it is ready."""
        if working.steps:
            await features.follow(self._local, working)
        else:
            await self._await_script(working)

    async def _await_script(self, working: Working) -> None:
        """The learner waits for a training script."""
        self._script.needed(working.no_script)


async def _watch(learner: Learner) -> None:
    """Detect that a learner has ended while no command is running."""
    raise await learner.died()
