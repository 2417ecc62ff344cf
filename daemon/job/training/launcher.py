"""Starts one learner, loads the job into it, and runs it to its end.

`daemon.job.training.supervisor` decides when a learner may run, and what happens after a failure.
`configuration` builds the commands that load the job. A job without a model needs a learner only
for its totals.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from typing import TYPE_CHECKING

import trio

from daemon.config.settings import Config
from daemon.installation import Upgraded
from daemon.job.life import LAUNCHING, STARTING, Activity, State
from daemon.job.monitors.status_metrics import show_checkpoint
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.kept_learner import LearnerKeeper, StartLearner
from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.processes.reach import reach_of
from daemon.job.processes.script_process import ScriptProcess
from daemon.job.round.counter import RoundCounter
from daemon.job.scripts.experiments import Experiments
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.status_keeper import Scope
from daemon.job.training import features, parents
from daemon.job.training.checkpoint_folders import (
    GAVE_WAY,
    SavedRun,
    drop_older_checkpoints,
    saved_runs,
    trained_before,
)
from daemon.job.training.configuration import Configuration, Start
from daemon.job.training.extension import Extension
from daemon.job.training.failures import Failures
from daemon.job.training.preparation import Choice
from gossipd.inputs.preparation import UNNAMED
from learner.protocol.messages import (
    Configured,
    ReadRows,
    RowsRead,
    Working,
)

if TYPE_CHECKING:
    from daemon.job.training.run import Run

FOR_TOTALS = Activity(State.WAITING, "the job has no model, and its totals are not complete")
NO_SANDBOX = None  # in place of the files that a sandboxed learner may use


class Launcher:
    """Runs the learners of one job. `current` is the `Run` while a learner has loaded the job, and
    otherwise None.
    """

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
        experiments: Experiments,
    ) -> None:
        self.current: Run | None = None
        self.is_configured = False  # whether the last learner could load the job
        self._local = local
        self._store = local.store
        self._config = config
        self._start_learner = start_learner
        self._configuration = configuration
        self._script = script
        self._failures = failures
        self._notices = notices
        self._extension = extension
        self._experiments = experiments
        self._last_run = ""  # the last run that a learner has loaded

    async def run(self, posted: PostedJob, learners: LearnerKeeper) -> None:
        """Run one learner until cancelled; returns only if the run has to begin anew.

        `learners` may keep a learner's process from one run of a script to the next. Raises
        LearnerDied, LearnerFailed, or PartImpossible if the configured part of the data does not
        fit the job. They may come in an exception group."""
        with self._local.doing(None) as stage:
            if posted.job.trains:
                await self._run_with_model(posted, stage, learners)
            else:
                await learners.release()
                await self._run_without_model(posted, stage)

    async def _run_with_model(
        self, posted: PostedJob, stage: Scope, learners: LearnerKeeper
    ) -> None:
        try:  # import only here, because a daemon without a job does not need the training code
            from daemon.job.training.run import Run
        except Upgraded as error:  # gossipd's files were replaced while this daemon runs
            raise LearnerFailed("library", str(error)) from None

        local = self._local
        progress = self._local.progress
        configuration = self._configuration
        # `related_runs` limits the search in an experiment, which may have many runs.
        related_runs = self._experiments.related_versions(posted.job, also=self._last_run)
        runs = await self._store.in_thread(saved_runs, self._config.data_dir, related_runs)
        parent = await self._stored_parent(posted, runs)
        others = [saved for saved in runs if saved.run != posted.job.experiment.parent]
        continuable = await configuration.continuable(posted, [*others, *filter(None, [parent])])
        gave_way = await self._store.in_thread(self._store.get, GAVE_WAY)
        trained_rounds = trained_before(posted.job, continuable, run=posted.run, gave_way=gave_way)
        RoundCounter.expect_model(progress.position, trained=trained_rounds)
        preparation_choice = await self._store.in_thread(Choice, self._store, posted, continuable)
        # This sends the state to the neighbours, so it must follow `expect_model`. They then see
        # that this peer is loading a trained model, and wait for it.
        stage.change(LAUNCHING)
        try:
            # The files that a sandboxed learner may use; None without a sandbox.
            reach = reach_of(self._config, posted.job, configuration.folder(posted))
            async with (
                learners.lend(posted.run, posted.job, reach) as learner,
                trio.open_nursery() as nursery,
            ):
                nursery.start_soon(_watch, learner)
                # Forget the earlier learners' failures once this one has got further.
                nursery.start_soon(self._failures.await_recovery)
                progress.learner_pid = learner.pid
                try:
                    start = await self._load(
                        learner, posted, stage, runs=continuable, preparation=preparation_choice
                    )
                    self.current = Run(local, learner, nursery, start, self._notices)
                    progress.is_ready = True
                    show_checkpoint(progress.results, None)  # clear the last learner's metrics
                    local.report("learner.started", {"pid": learner.pid, "run": posted.run})
                    # Delete older checkpoints only now. If the newest checkpoint is damaged, the
                    # learner loads an older checkpoint.
                    await trio.to_thread.run_sync(drop_older_checkpoints, runs, posted.run)
                    if parent is not None:
                        await self._store.in_thread(parents.drop_copy, parent)
                    self._last_run = posted.run
                    nursery.start_soon(self._extension.compute, learner)
                    await self.current.train()
                    nursery.cancel_scope.cancel()
                finally:
                    if self.current is not None and progress.run == posted.run:
                        show_checkpoint(progress.results, self.current.checkpoints.metrics)
                    # Do this before the nursery closes, because the run answers requests in it.
                    self.current = None
                    progress.is_ready = False
        finally:
            progress.learner_pid = None

    async def _stored_parent(self, posted: PostedJob, runs: list[SavedRun]) -> SavedRun | None:
        """Return the parent's checkpoint, if the run has a parent and no checkpoint yet."""
        has_checkpoint = any(saved.run == posted.run and saved.newest for saved in runs)
        if has_checkpoint or not posted.job.experiment.parent:
            return None
        return await trio.to_thread.run_sync(
            parents.stored_parent, self._local.run_table, self._config.data_dir, posted.job
        )

    async def _load(
        self,
        learner: Learner,
        posted: PostedJob,
        stage: Scope,
        *,
        runs: list[SavedRun],
        preparation: Choice,
    ) -> Start:
        """Make the learner load the job, its data and a checkpoint.

        `runs` are the saved runs whose model the job may continue. `preparation` guesses the
        version of the preparation, which `configuration.prepared` confirms after the load.
        """
        configuration = self._configuration
        self.is_configured = False
        command = await configuration.command(
            posted, runs, preparation.version, on_delay=partial(_show_delay, stage)
        )
        with features.following(self._local):
            configured, tensors = await learner.call(
                command, Configured, between=partial(self._while_loading, stage)
            )
        await self._extension.check_records(learner)
        self.is_configured = True
        configured = await configuration.prepared(configured, preparation)
        stage.change(STARTING)
        return await configuration.start(
            posted,
            configured,
            tensors,
            stage=stage,
            await_script=partial(self._show_missing_script, stage),
        )

    async def _run_without_model(self, posted: PostedJob, stage: Scope) -> None:
        """Wait for the totals of a job that trains no model, and then stay `finished`.

        A learner is started only for statistics of the owner's table, and not if a script provides
        the totals.
        """
        local = self._local
        progress = local.progress
        try:
            if posted.job.has_statistics and not self._extension.is_complete:
                stage.change(LAUNCHING)
                version = posted.job.data.preparation or UNNAMED
                command = await self._configuration.command(
                    posted, runs=[], preparation=version, on_delay=partial(_show_delay, stage)
                )
                async with self._start_learner(lambda: posted.run, NO_SANDBOX) as learner:
                    progress.learner_pid = learner.pid
                    self.is_configured = False
                    await learner.call(ReadRows(command.job, command.source, command.own), RowsRead)
                    await self._extension.check_records(learner)
                    progress.is_ready = True
                    self.is_configured = True
                    stage.change(FOR_TOTALS)
                    await self._extension.compute(learner)
            self._failures.forget()
            progress.learner_pid = None
            progress.is_ready = True
            while not self._extension.is_complete:
                stage.change(FOR_TOTALS)
                await local.news()
            # The folder is made only so that `gossipctl model list` names the run.
            with contextlib.suppress(OSError):
                await trio.Path(self._configuration.folder(posted)).mkdir(parents=True)
            stage.change(Activity(State.FINISHED))
            await trio.sleep_forever()
        finally:
            progress.learner_pid = None
            progress.is_ready = False

    @contextlib.asynccontextmanager
    async def open_table(self, posted: PostedJob) -> AsyncIterator[Learner]:
        """Open a learner that has read the job's data table, and runs none of the job's code."""
        command = await self._configuration.table_command(posted)
        async with self._start_learner(lambda: posted.run, NO_SANDBOX) as learner:
            await learner.call(command, RowsRead)
            yield learner

    async def _while_loading(self, stage: Scope, working: Working) -> None:
        """Show the progress report of a learner that computes features or waits for a script."""
        is_computing_features = bool(working.steps)  # `steps` is then the number of records
        if not is_computing_features:
            await self._show_missing_script(stage, working)
            return
        activity = features.follow(self._local, working)
        await self._local.wait_while_paused(stage)
        stage.change(activity)

    async def _show_missing_script(self, stage: Scope, working: Working) -> None:
        reason = working.no_script
        if refusal := self._local.progress.start.refusal:  # which an earlier learner has sent
            reason += f"; an earlier one was refused: {refusal}"
        stage.change(self._script.while_missing(reason, working.refusal))


def _show_delay(stage: Scope, reason: str) -> None:
    stage.change(Activity(State.STARTING, reason))


async def _watch(learner: Learner) -> None:
    """Raise LearnerDied when the learner ends, even if no command is running."""
    raise await learner.died()
