"""Keeps the learner alive from one run of an experiment to the next.

A new process imports PyTorch, which takes longer than a small run. So a separate Trio task holds
the process, and lends it to one run after the other.

This also helps outside of experiments, because the leader's first `attach` submits a new run. The
learner is then still starting, or still in the command Configure, which loads a job and waits for
its script. Such a learner is *unused*, and is kept for the new run.

Rules kept here:
- a learner is kept only if no command was interrupted, so that it is ready for the next command.
  The exception is an unused learner's Configure, which can be abandoned (`_configure`);
- a learner that runs a job's code is never kept: that code may have changed.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TypeVar

import trio

from daemon.job.posting.board import JobBoard
from daemon.job.processes.learner_process import (
    Between,
    Learner,
    LearnerDied,
    LearnerFailed,
    run_in,
)
from learner.job.settings import Job
from learner.protocol.channel import Buffer
from learner.protocol.messages import Command, Configure, Reply, Working
from learner.protocol.shared_memory import Payload
from learner.sandbox.confinement import Reach
from overlay.transport.websocket import open_unwrapping_nursery

R = TypeVar("R", bound=Reply)
# A context manager that starts a new learner, which ends with the block. Its first argument returns
# the name of the learner's current run. Its second argument lists the files that a sandboxed
# learner may use, or is None for no sandbox.
StartLearner = Callable[[Callable[[], str], Reach | None], AbstractAsyncContextManager[Learner]]


def may_share_learner(job: Job, following: Job, *, is_used: bool = True) -> bool:
    """Whether the learner of `job` may be reused for the `following` job. `is_used` is true once
    it has completed a Configure."""
    # `local_names` lists the code and files of this machine that a job uses.
    runs_code = job.local_names() or following.local_names()
    is_in_experiment = following.experiment.number > 0
    are_scripts = job.trains_script and following.trains_script
    return are_scripts and (is_in_experiment or not is_used) and not runs_code


class _HeldLearner:
    """Wraps a `Learner`, and counts the commands that it has not answered.

    Setting the event `release` ends the learner, and `has_ended` is set when that is done.
    """

    def __init__(self, learner: Learner, nursery: trio.Nursery, *, trains_script: bool) -> None:
        self.is_used = False  # true once it has completed the Configure of a script's job
        self.open_commands = 0
        self.release = trio.Event()
        self.has_ended = trio.Event()
        self._learner = learner
        self._nursery = nursery
        self._trains_script = trains_script
        self._configuring = trio.Lock()

    @property
    def pid(self) -> int:
        return self._learner.pid

    async def call(
        self,
        command: Command,
        answer: type[R],
        payload: Sequence[Payload] = (),
        between: Between | None = None,
    ) -> tuple[R, Buffer]:
        if self._trains_script and isinstance(command, Configure) and not self.is_used:
            return await self._configure(command, answer, between)
        # If the call is cancelled or the learner dies, the count stays above 0, and so the learner
        # is not kept. LearnerFailed is an answer: the learner is ready for the next command.
        self.open_commands += 1
        try:
            reply = await self._learner.call(command, answer, payload, between)
        except LearnerFailed:
            self.open_commands -= 1
            raise
        self.open_commands -= 1
        return reply

    async def _configure(
        self, command: Configure, answer: type[R], between: Between | None
    ) -> tuple[R, Buffer]:
        """Send a Configure that a new run may cancel without killing the learner.

        A cancelled call kills the process, so the call runs in another task. If the caller was
        cancelled, that task gives up at the learner's next progress report (`Working`), by raising
        an error that nobody reads. The learner is then ready for the next Configure.
        """
        is_awaited = True

        def check_awaited() -> None:
            if not is_awaited:
                raise LearnerFailed("anew", "another run has been submitted")

        async def while_awaited(working: Working) -> None:
            check_awaited()
            if between is not None:
                await between(working)

        async def configure() -> tuple[R, Buffer]:
            async with self._configuring:
                check_awaited()
                return await self._learner.call(command, answer, (), while_awaited)

        try:
            reply = await run_in(self._nursery, configure)
        finally:
            is_awaited = False
        self.is_used = True
        return reply

    async def died(self) -> LearnerDied:
        return await self._learner.died()


class LearnerKeeper:
    """Holds at most one learner of a job."""

    def __init__(self, start_learner: StartLearner, nursery: trio.Nursery, board: JobBoard) -> None:
        """The learner ends with `nursery` at the latest."""
        self._start_learner = start_learner
        self._nursery = nursery
        self._board = board
        self._held: _HeldLearner | None = None
        self._run = ""
        self._job: Job | None = None  # the job of that run

    @property
    def has_learner(self) -> bool:
        return self._held is not None

    @contextlib.asynccontextmanager
    async def lend(self, run: str, job: Job, reach: Reach | None) -> AsyncIterator[Learner]:
        """Provide a learner for a run of `job`, for the duration of the block.

        The learner ends with the block, unless another run has been submitted by then that may
        reuse it. Raises LearnerDied.
        """
        if not self._may_keep_for(job):
            await self.release()
        self._run = run
        self._job = job
        if self._held is None:
            self._held = await self._nursery.start(self._hold, job, reach)
        held = self._held
        assert held is not None
        try:
            yield held
        finally:
            posted = self._board.posted
            is_followed = (
                posted is not None and posted.run != run and self._may_keep_for(posted.job)
            )
            if held.open_commands or not is_followed:
                await self.release()

    def _may_keep_for(self, following: Job) -> bool:
        if self._job is None or self._held is None:
            return False
        return may_share_learner(self._job, following, is_used=self._held.is_used)

    async def release(self) -> None:
        """End the learner, if there is one."""
        held = self._held
        self._held = None
        if held is not None:
            held.release.set()
            with trio.CancelScope(shield=True):
                await held.has_ended.wait()

    async def _hold(
        self, job: Job, reach: Reach | None, task_status: trio.TaskStatus[_HeldLearner]
    ) -> None:
        held = None
        try:
            async with (
                self._start_learner(lambda: self._run, reach) as learner,
                open_unwrapping_nursery() as nursery,
            ):
                held = _HeldLearner(learner, nursery, trains_script=job.trains_script)
                task_status.started(held)
                await held.release.wait()
                nursery.cancel_scope.cancel()
        finally:
            if held is not None:
                held.has_ended.set()
