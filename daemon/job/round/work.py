"""The learner's long commands, and what the daemon does between their batches.

The learner pauses between batches. There the owner can pause training, checkpoints are saved, and
other commands are answered.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

import trio

from daemon.job.life import Activity, State
from daemon.job.monitors.figures import evaluate_last
from daemon.job.monitors.monitors import Monitors
from daemon.job.processes.learner_process import Between, Learner
from daemon.job.round.checkpoints import Checkpoints
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.status_keeper import Scope
from gossipd.messages import NO_MESSAGE, Message
from learner.job.references import is_code_reference
from learner.job.settings import Job
from learner.protocol.channel import Buffer
from learner.protocol.messages import (
    AwaitScript,
    Command,
    Finish,
    Finished,
    LocalDone,
    RanAhead,
    Reply,
    RunAhead,
    RunLocal,
    ScriptAttached,
    ScriptTold,
    TellScript,
    Working,
)
from learner.protocol.shared_memory import Payload

R = TypeVar("R", bound=Reply)


class Work:
    """The long commands of one run."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        checkpoints: Checkpoints,
        monitors: Monitors,
        *,
        job: Job,
        samples: int,
    ) -> None:
        """`samples`: the number of records that the learner has loaded."""
        self._local = local
        self._learner = learner
        self._job = job
        self._checkpoints = checkpoints
        self._monitors = monitors
        self.ended = NO_MESSAGE  # in which round the training script has ended, if it has
        local.progress.data.samples = samples
        local.progress.ending.has_script_ended = False

    async def train(self, command: RunLocal) -> tuple[LocalDone, Buffer]:
        """Do a round's local training. Raises LearnerFailed, LearnerDied."""
        done, vectors = await self.call(command, LocalDone)
        if done.samples not in (0, self._local.progress.data.samples):
            self._local.progress.data.samples = done.samples
            self._local.touch()
        if done.outlier:
            self._local.progress.health.outlier = done.outlier
            await self.warn("outlier", done.outlier)
        if done.ended != self._local.progress.ending.has_script_ended:
            self._local.progress.ending.has_script_ended = done.ended
            self._local.touch()
        if not done.ended:
            self.ended = NO_MESSAGE
        elif not self.ended:
            rounds = self._job.training.rounds
            self.ended = Message(
                f"the training script has ended in round {command.round} of {rounds}",
                "its last model is mixed",
            )
        return done, vectors

    async def await_script(self, between: Between) -> None:
        """Wait until another training script is attached, and call `between` regularly meanwhile.
        Raises LearnerFailed, LearnerDied."""
        attached, _ = await self._learner.call(AwaitScript(), ScriptAttached, between=between)
        self._local.progress.data.samples = attached.samples
        self._local.touch()

    async def run_ahead(self, gathered: trio.Event) -> None:
        """Take the first steps of the next round during an exchange. A pause stops them at once.
        But the neighbours hear of it only when the messages are `gathered`, or they would leave out
        a peer that mixes theirs. Raises LearnerFailed, LearnerDied."""

        async def between(working: Working) -> None:
            if self._local.pause:
                await gathered.wait()
            await self._between_batches(working)

        await self._learner.call(RunAhead(), RanAhead, between=between)

    async def finish(self, stage: Scope) -> bool:
        """Give an algorithm from outside its call after the last round, and save the result at
        once, so that a restart does not repeat it. Returns whether there was such a call. Raises
        LearnerFailed, LearnerDied."""
        if not is_code_reference(self._job.algorithm.name):
            return False

        async def between(working: Working) -> None:
            await self._between_batches(working)
            stage.change(self.activity)  # the call is long, and no round may have come before it

        done, _ = await self._learner.call(Finish(), Finished, between=between)
        if done.was_called:
            await self._checkpoints.save()
        return done.was_called

    async def call(
        self, command: Command, answer: type[R], payload: Sequence[Payload] = ()
    ) -> tuple[R, Buffer]:
        """Send a command for long work, which pauses between batches."""
        return await self._learner.call(command, answer, payload, between=self._between_batches)

    async def warn(self, kind: str, reason: Message | str) -> None:
        """Give the owner a warning that is new, also in the training script's terminal."""
        if self._monitors.warn(kind, Message.of(reason)):
            await self._learner.call(TellScript("say", str(reason)), ScriptTold)

    @property
    def activity(self) -> Activity:
        """That of a round. If the training script has ended, that is its reason."""
        return Activity(State.TRAINING, self.ended)

    async def _between_batches(self, working: Working) -> None:
        local = self._local
        local.progress.position.step = working.done
        local.progress.position.steps = working.steps
        if local.pause:
            await self._pause()
        if self._checkpoints.is_due():
            await self._checkpoints.save()

    async def _pause(self) -> None:
        """Wait until the owner continues; a training script waits as well."""
        if self._job.trains_script:
            await self._learner.call(TellScript("pause"), ScriptTold)
        if self._local.progress.health.stall is None:  # a stalled script would not answer
            await evaluate_last(self._local, self._learner, is_mixed=False)
        with self._local.doing(None) as scope:
            await self._local.wait_while_paused(scope)
            if self._job.trains_script:
                await self._learner.call(TellScript("resume"), ScriptTold)
