"""Decides when a job's learner runs, and restarts the learner after a failure.

Two tasks run side by side. `supervise` waits until the job may run, runs a learner inside the
cancel scope `_job_scope`, and repeats. `obey` watches for reasons to end that learner. It ends the
learner by cancelling the scope, as the owner's commands do. That does not end the run: if the job
is still the same, the next learner continues from the run's checkpoint.

Rules kept here:
- a learner that dies or fails is restarted from its checkpoint after a growing delay. The overlay
  is not affected. Most errors are temporary: a stale file handle, too little memory for a moment, a
  batch that diverged. If they repeat, the owner is told (`failures`);
- only an error in the job or its configuration waits until the job is stopped or replaced;
- a job that the owner stopped stays stopped after a restart. The learner saves a checkpoint before
  it ends, however long this takes.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

import trio

from daemon.config.settings import Config
from daemon.job.bases.job_base import JobBase
from daemon.job.life import Failure, State, Status
from daemon.job.posting.attachments import Attachments
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.kept_learner import LearnerKeeper, StartLearner
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.processes.script_process import SAVE_S, ScriptProcess
from daemon.job.scripts.experiments import Experiments
from daemon.job.state.closed_group import OUTSIDE
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.waiting import exporting_s, saving_s
from daemon.job.training.configuration import Configuration
from daemon.job.training.data_part import PartImpossible
from daemon.job.training.data_use import record_use
from daemon.job.training.extension import Extension
from daemon.job.training.failures import Failures
from daemon.job.training.launcher import Launcher
from daemon.job.training.people import PeopleWait
from daemon.job.training.places import Places
from gossipd.messages import Message, Remedy
from learner.job import reasons
from learner.job.settings import Job
from learner.protocol.messages import (
    ScriptTold,
    TellScript,
)
from overlay.transport.websocket import open_unwrapping_nursery

if TYPE_CHECKING:
    from daemon.job.training.run import Run

# The delay before a learner is restarted. It doubles up to the maximum, and is reset after the
# learner has run for STABLE_S.
FIRST_RESTART_S = 0.5
MAX_RESTART_S = 60.0
STABLE_S = 120.0
# Errors that a restart does not solve: a user must change the job or this peer's configuration.
PERMANENT = ("job", "layout", "checkpoint")
AWAITS_TIME_SLICE = Status(
    State.STOPPED,
    Message("another job of this peer has its turn (learner.jobs_at_once)"),
    reasons.TIME_SLICE,
)
APPROVE = Remedy(
    "look at it and approve it with: gossipctl job approve", page="look at it and approve it"
)
# How long a learner may take to save before it ends, beside `saving_s`.
SAVE_TIMEOUT_S = 600.0


class Supervisor:
    """Runs one learner at a time for this peer."""

    def __init__(
        self,
        local: LocalPeer,
        board: JobBoard,
        config: Config,
        start_learner: StartLearner,
        attachments: Attachments,
        places: Places,
        base: JobBase,
        notices: Notices,
        extension: Extension,
        experiments: Experiments,
    ) -> None:
        """`config.job` is the id by which `places` knows this job."""
        self._local = local
        self._board = board
        self._config = config
        self._store = local.store
        self._configuration = Configuration(local, board, config, attachments)
        self._start_learner = start_learner
        self._places = places
        self.people = PeopleWait(local, notices, starts_script=bool(config.learner.script))
        # The job, if it needs nothing at this peer except a place; otherwise None.
        self._runnable: Job | None = None
        self._base = base  # gets the job's pretrained model to this peer
        # {run: its last status}, if a finished run has given its place to another job. It then
        # keeps that status, and gets no new learner. Otherwise this is empty.
        self._resting: dict[str, Status] = {}
        self.script = ScriptProcess(
            local, board, config, notices, attachments, may_run=self.may_run
        )
        self._stopped = False
        self._interruption = ("", "")  # the last run whose script was told to finish, and why
        self._extension = extension
        self._failures = Failures(local, config.data_dir / "learner.log")
        self._launcher = Launcher(
            local,
            config,
            start_learner,
            configuration=self._configuration,
            script=self.script,
            failures=self._failures,
            notices=notices,
            extension=extension,
            experiments=experiments,
        )
        self.open_table = self._launcher.open_table
        # Cancelling this scope ends the current learner, or the delay before its restart.
        self._job_scope: trio.CancelScope | None = None
        # Set when the last learner that was started has ended.
        self._learner_ended: trio.Event | None = None

    @property
    def current(self) -> Run | None:
        """The run, while a learner has loaded it."""
        return self._launcher.current

    @property
    def is_stopped(self) -> bool:
        """Whether this peer's owner has stopped training."""
        return self._stopped

    async def restore(self) -> None:
        """Read from the store whether the owner had stopped training."""
        self._stopped = await self._store.in_thread(self._store.get, "stopped") == "yes"

    async def stop(self, stopped: bool) -> None:
        """If `stopped` is true, save a checkpoint and end the learner. Otherwise let the learner
        start again.

        The choice is stored for the next start of the daemon. A stop returns when the learner has
        ended. Raises StoreFailed.
        """
        await self._store.in_thread(self._store.put, {"stopped": "yes" if stopped else ""})
        with trio.CancelScope(shield=True):  # a client that disconnects must not interrupt this
            if stopped:
                await self.save(evaluates=True)
                # Set this already: a script that is told to finish may ask for its next run at
                # once, and must find the job stopped.
                self._stopped = True
                await self.finish_script("this peer's owner has stopped training")
            # A start also retries the study's failed statistics. These need a learner, even if the
            # run has finished.
            elif self._extension.try_again():
                self._resting = {}
            self._stopped = stopped
            self.restart()
        if stopped and self._learner_ended is not None:
            await self._learner_ended.wait()

    async def end_learner(self, reason: str) -> None:
        """Save a checkpoint, and wait for the end of a learner whose job may no longer run."""
        ended = self._learner_ended
        with trio.CancelScope(shield=True):  # a client that disconnects must not interrupt this
            await self.save()
            await self.finish_script(reason)
            self.restart()
        if ended is not None:
            await ended.wait()

    async def obey(self) -> None:
        """End the learner when another job gets its place, this peer's site changes, or the job is
        stopped at all peers. Runs until cancelled."""
        local = self._local
        was_stopped = False
        while True:
            self._follow_people()
            is_done = local.progress.state.is_finished and not self._extension.needs_learner
            if is_done:
                self._places.want(
                    self._config.job, priority=None
                )  # the job needs no place any more
            # The place is lost while the learner computes a base's features. The run is not loaded
            # yet, so there is no checkpoint to save.
            is_computing_features = local.progress.start.features is not None
            if is_computing_features and not self._places.has(self._config.job):
                self._cancel_learner()  # the features are continued in the job's next time slice
            if self.current is not None and not self._places.has(self._config.job):
                self._resting = {self.current.run: local.progress.status} if is_done else {}
                await self.save(evaluates=True)
                await self.finish_script("another job has its turn")
                self._cancel_learner()
            # This peer now belongs to another site of the study than its learner was told.
            if self._configuration.has_site_changed():
                await self.save()
                self.restart()
            if local.stopped_for_all and not was_stopped:
                await self.save(evaluates=True)
                await self.finish_script(f"the job was stopped {local.stopped_for_all}")
            # After a stop, and after its end, `_supervise` has to check again whether the job runs.
            if bool(local.stopped_for_all) != was_stopped:
                self.restart()
            was_stopped = bool(local.stopped_for_all)
            with trio.move_on_at(self.people.look_at):  # when a wait for people takes effect
                await local.news()

    def _follow_people(self) -> None:
        """Let other jobs go first while this one waits for a person's action."""
        self.people.update(self._runnable, self._places.time_slice)
        self._places.set_waiting(self._config.job, self.people.status is not None)

    def restart(self) -> None:
        """End the current learner without saving, because something has changed. A new learner
        starts if the job may run. Remembered faults of the owner's data or script are forgotten.
        """
        self.people.try_again()
        self._cancel_learner()

    def _cancel_learner(self) -> None:
        self.script.retry()  # a script that has ended or failed may start again
        if self._job_scope is not None:
            self._job_scope.cancel()
        self._local.touch()

    async def save(self, *, evaluates: bool = False) -> None:
        """Save a checkpoint before the learner ends, even in the middle of a round. If `evaluates`
        is true, the model is evaluated too, and the status then shows these metrics. Exports that
        are under way get time to finish.
        """
        # Save before the wait too, because the process may be killed during it.
        await self._save_checkpoint(evaluates=evaluates)
        if self.current is not None and self._local.exports:
            async with self.delaying_end(evaluates=evaluates):
                await self._local.exports.wait(exporting_s(self._local.progress))

    @contextlib.asynccontextmanager
    async def delaying_end(self, *, evaluates: bool = False) -> AsyncIterator[None]:
        """Keep a learner that is about to end for the duration of the block. No round begins
        meanwhile. The round that is under way goes on, so a checkpoint follows the block.
        """
        run = self.current
        with contextlib.nullcontext() if run is None else run.holding_rounds():
            yield
            await self._save_checkpoint(evaluates=evaluates)

    async def _save_checkpoint(self, *, evaluates: bool) -> None:
        run = self.current
        progress = self._local.progress
        # While a run is starting or fetching its first model, there is nothing to save.
        if run is None or progress.state in (State.STARTING, State.BOOTSTRAPPING):
            return
        with trio.move_on_after(SAVE_TIMEOUT_S + saving_s(progress)) as scope:
            # A signal to the process group may have ended the learner too. It has then saved.
            with contextlib.suppress(LearnerDied):
                # Save without evaluating first, so that a slow evaluation loses no work.
                await run.checkpoints.save()
                if evaluates and run.checkpoints.metrics is None and not progress.checkpoint.error:
                    await run.checkpoints.save(evaluates=True)
        if scope.cancelled_caught:
            reason = f"the learner does not answer; saved is round {progress.checkpoint.round or 0}"
            self._local.report("checkpoint.skipped", {"reason": reason})

    async def finish_script(self, reason: str) -> None:
        """Tell the training script that it is finished. If this daemon has started the script, end
        the script after it had time to save.
        """
        posted = self._board.posted
        self._interruption = (self._local.progress.run, reason)
        limit_s = SAVE_S + saving_s(self._local.progress)
        save_s = 0.0
        if self.current is not None and posted is not None and posted.job.trains_script:
            with (
                contextlib.suppress(LearnerDied, LearnerFailed),
                trio.move_on_after(limit_s) as scope,
            ):
                await self.current.ask(TellScript("finish", reason), ScriptTold)
            # A script whose learner has not even answered gets no further time to save.
            save_s = 0.0 if scope.cancelled_caught else limit_s
        await self.script.end(save_s=save_s)

    def why_interrupted(self) -> str:
        """Return the reason of `finish_script` if that was called in the current run, else ''."""
        run, reason = self._interruption
        return reason if run == self._local.progress.run else ""

    async def has_script(self) -> bool:
        """Whether a training script is attached to the current run."""
        if self.current is None:
            return False
        try:
            # An empty command tells the script nothing, and only gets the learner's reply.
            reply, _ = await self.current.ask(TellScript(""), ScriptTold)
        except (LearnerDied, LearnerFailed):
            return False
        return reply.is_attached

    async def supervise(self) -> None:
        """Run one learner after the other, until cancelled."""
        async with open_unwrapping_nursery() as nursery:
            await self._supervise(LearnerKeeper(self._start_learner, nursery, self._board))

    async def _supervise(self, learners: LearnerKeeper) -> None:
        """`learners` keeps a learner process alive between the runs of a script's experiment."""
        wait_s = FIRST_RESTART_S
        while True:
            posted = await self._next_job(learners)
            began = trio.current_time()
            with trio.CancelScope() as self._job_scope:
                if (error := await self._run_until_failure(posted, learners)) is None:
                    continue
                if (lived_s := trio.current_time() - began) > STABLE_S:
                    wait_s = FIRST_RESTART_S
                may_recur = self._count_failure(posted, error, lived_s=lived_s)
                status = self._report_retry(error, wait_s)
                if self._local.progress.run == posted.run:  # else a new run has begun meanwhile
                    self._local.status.on_failure(Failure(status, may_recur=may_recur))
                await trio.sleep(wait_s)
                wait_s = min(2 * wait_s, MAX_RESTART_S)

    def _count_failure(self, posted: PostedJob, error: BaseException, *, lived_s: float) -> bool:
        """Count a failure, so that the owner is told if failures repeat. Returns whether the next
        learner will probably fail too.
        """
        failed_to_load = isinstance(error, LearnerFailed) and not self._launcher.is_configured
        is_script_error = isinstance(error, LearnerFailed) and error.kind == "script"
        # Two errors are not counted, because the state shows them until they are solved: a missing
        # script, and a job that cannot be loaded. The second does count if other failures have been
        # counted before it (`have_begun`).
        if is_script_error or (failed_to_load and not self._failures.have_begun):
            self._failures.forget()
            return failed_to_load
        self._failures.add(posted.run, error, lived_s=lived_s)
        fails_repeatedly = bool(self._local.progress.health.failing)
        return failed_to_load or fails_repeatedly

    def _report_retry(self, error: BaseException, wait_s: float) -> Status:
        """Report why the learner failed and when it is restarted; return the status until then."""
        local = self._local
        if isinstance(error, LearnerDied):
            local.report("learner.died", {"reason": str(error), "restart_in_s": wait_s})
            if failing := local.progress.health.failing:
                return Status(State.FAILED, failing, reasons.FAILED)
            return Status(State.STARTING, Message(f"the learner died: {error}"), reasons.FAILED)
        kind = "data"
        reason_code = ""
        if isinstance(error, LearnerFailed):
            kind = error.kind
            reason_code = _reason_code(error)
        local.report("train.retry", {"kind": kind, "reason": str(error), "restart_in_s": wait_s})
        reason = Message.of(error).with_remedies(f"it is tried again after {wait_s:g} s")
        return Status(State.FAILED, reason, reason_code)

    async def _next_job(self, learners: LearnerKeeper) -> PostedJob:
        """Wait for a job that may run here, and for its place. Meanwhile the status shows the
        obstacle."""
        places = self._places
        job_id = self._config.job
        while True:
            posted = self._board.posted
            obstacle = self._obstacle(posted) or self._base.obstacle()
            self._runnable = posted.job if posted is not None and obstacle is None else None
            self._follow_people()
            # A finished run that has given up its place does not ask for it again.
            if obstacle is None and posted is not None and not places.has(job_id):
                obstacle = self._resting.get(posted.run)
            # Ask for a place only if nothing else is in the way. None withdraws the request.
            places.want(job_id, self._config.priority if obstacle is None else None)
            if obstacle is None and not places.has(job_id):
                obstacle = self.people.status or AWAITS_TIME_SLICE
            self._local.status.on_obstacle(obstacle)
            if obstacle is None and posted is not None:
                self._resting = {}
                return posted
            if learners.has_learner:
                await learners.release()  # that takes time, so the loop checks everything again
            else:
                await self._local.news()

    def may_run(self) -> bool:
        """Whether the current job may run here, once it has its base and its place."""
        return self._obstacle(self._board.posted) is None

    def why_not_run(self) -> str:
        """Return why the current job may not run here, or ''."""
        obstacle = self._obstacle(self._board.posted)
        return "" if obstacle is None else f"{obstacle.state}: {obstacle.reason}"

    def _obstacle(self, posted: PostedJob | None) -> Status | None:
        if posted is not None and self._board.withdrawal:
            return Status(State.STOPPED, Message(self._board.unapproved), reasons.STOPPED)
        if self._stopped:
            return Status(State.STOPPED, Message("by this peer's owner"), reasons.STOPPED)
        if posted is None:
            return Status(State.IDLE, Message("there is no job yet"))
        if self._local.is_outside:  # of a closed study
            return Status(State.IDLE, Message.of(OUTSIDE))
        if self._local.stopped_for_all:
            return Status(State.STOPPED, Message(self._local.stopped_for_all))
        if posted.refused:
            return Status(State.FAILED, posted.refused, self._board.refusal_code)
        if reason := self._board.unapproved:
            return Status(State.STOPPED, Message(reason, APPROVE), reasons.APPROVAL)
        return self.script.why_no_offer(posted)

    async def _run_until_failure(
        self, posted: PostedJob, learners: LearnerKeeper
    ) -> BaseException | None:
        """Run a learner. Returns the error that ended it, or None if the run has to restart without
        an error. After a permanent error, this waits until `_job_scope` is cancelled.
        """
        error: BaseException = LearnerDied("it ended by itself")
        self._learner_ended = trio.Event()
        try:
            await record_use(self._local, self._board, self._config, posted)  # in the audit log
            await self._launcher.run(posted, learners)
            return None
        except* (LearnerDied, LearnerFailed, PartImpossible) as group:
            error = _first(group)
        finally:
            self._learner_ended.set()
        # The kind 'anew' is no error: the run only asks for a new learner.
        if isinstance(error, LearnerFailed) and error.kind == "anew":
            return None
        if self._is_permanent(error):
            await self._wait_for_user(error)
        return error

    def _is_permanent(self, error: BaseException) -> bool:
        if isinstance(error, LearnerFailed):
            # While loading, the kind "model" means that the model cannot be built. Later it means
            # that the model has diverged, and a restart from a checkpoint can help.
            return error.kind in PERMANENT or (
                error.kind == "model" and not self._launcher.is_configured
            )
        # The part of the data set that is configured for this peer does not fit the job.
        return isinstance(error, PartImpossible)

    async def _wait_for_user(self, error: BaseException) -> None:
        kind = "data"
        reason_code = reasons.NO_PART
        if isinstance(error, LearnerFailed):
            kind = error.kind
            reason_code = _reason_code(error)
        self._local.status.on_failure(Failure(Status(State.FAILED, Message.of(error), reason_code)))
        self._local.report("train.failed", {"kind": kind, "reason": str(error)})
        self._places.want(self._config.job, priority=None)
        await trio.sleep_forever()


def _reason_code(error: LearnerFailed) -> str:
    """Return the code that tells the other members why this peer's learner has failed."""
    return error.reason_code or {"data": reasons.UNREADABLE, "layout": reasons.MODEL}.get(
        error.kind, ""
    )


def _first(group: BaseExceptionGroup[Any]) -> BaseException:
    """Return the first exception in a group, however deeply it is nested."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
