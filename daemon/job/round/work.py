"""Sends the learner its long commands, such as a round's training, and handles their breaks.

During a long command, the learner replies `Working` after a batch, and `learner.call` then calls
its argument `between`. In this break the owner can pause training, checkpoints are saved, and other
commands are answered.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

import trio

from daemon.job.life import Activity, State
from daemon.job.monitors.monitors import Monitors
from daemon.job.monitors.status_metrics import evaluate_last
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
    """Runs the long commands of one run."""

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
        """`samples` is the number of training records that the learner has loaded."""
        self._local = local
        self._learner = learner
        self._job = job
        self._checkpoints = checkpoints
        self._monitors = monitors
        # Says in which round the training script has ended; empty while it runs.
        self.ended = NO_MESSAGE
        self.paused_s = 0.0  # the pauses in the current round; `Rounds.run` resets it
        local.progress.data.samples = samples
        local.progress.ending.has_script_ended = False

    async def train(self, command: RunLocal) -> tuple[LocalDone, Buffer]:
        """Run a round's local training. Returns the learner's reply and the round's message.
        Raises LearnerFailed, LearnerDied.
        """
        done, vectors = await self.call(command, LocalDone)
        # `samples` is 0 if the reply gives no number of records.
        if done.samples not in (0, self._local.progress.data.samples):
            self._local.progress.data.samples = done.samples
            self._local.touch()
        if done.outlier:  # describes an update that the guard has held back
            self._local.progress.health.outlier = done.outlier
            await self.warn("outlier", done.outlier)
        if done.ended != self._local.progress.ending.has_script_ended:
            self._local.progress.ending.has_script_ended = done.ended
            self._local.touch()
        # Keep the round in which the script has first ended, until a script runs again.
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
        """Take the first steps of the next round while the neighbours' models travel.

        If the owner pauses training, the steps stop at once. But the neighbours are told of the
        pause only after the event `gathered`, when their models have arrived. Otherwise they would
        leave out a peer that still averages with them. Raises LearnerFailed, LearnerDied.
        """

        async def between(working: Working) -> None:
            if self._local.pause:
                await gathered.wait()
            await self._between_batches(working)

        await self._learner.call(RunAhead(), RanAhead, between=between)

    async def finish(self, stage: Scope) -> bool:
        """Call a user-defined algorithm once more after the last round, and save the result at
        once, so that a restart does not repeat the call.

        `stage` sets the activity that the job's status shows. Returns whether the algorithm has
        such a final call. Raises LearnerFailed, LearnerDied.
        """
        if not is_code_reference(self._job.algorithm.name):  # a built-in algorithm
            return False

        async def between(working: Working) -> None:
            await self._between_batches(working)
            # A break shows that the call is long. If this learner has run no round, the status does
            # not say "training" yet, so set that.
            stage.change(self.activity)

        done, _ = await self._learner.call(Finish(), Finished, between=between)
        if done.was_called:
            await self._checkpoints.save()
        return done.was_called

    async def call(
        self, command: Command, answer: type[R], payload: Sequence[Payload] = ()
    ) -> tuple[R, Buffer]:
        return await self._learner.call(command, answer, payload, between=self._between_batches)

    async def warn(self, kind: str, reason: Message | str) -> None:
        """Show the owner a warning, unless it has been shown already. It is also printed in the
        training script's terminal.
        """
        if self._monitors.warn(kind, Message.of(reason)):
            await self._learner.call(TellScript("say", str(reason)), ScriptTold)

    @property
    def activity(self) -> Activity:
        """The activity that the status shows during a round."""
        return Activity(State.TRAINING, self.ended)

    async def _between_batches(self, working: Working) -> None:
        local = self._local
        local.progress.position.step = working.done
        local.progress.position.steps = working.steps
        if local.pause:
            began = trio.current_time()
            await self._pause()
            self.paused_s += trio.current_time() - began
        if self._checkpoints.is_due():
            await self._checkpoints.save(in_background=True)

    async def _pause(self) -> None:
        """Wait until the owner continues; a training script waits as well."""
        if self._job.trains_script:
            await self._learner.call(TellScript("pause"), ScriptTold)
        # Evaluate the model first, so that the status shows its metrics during the pause.
        if self._local.progress.health.stall is None:  # a stalled script would not answer
            await evaluate_last(self._local, self._learner, is_mixed=False)
        # `wait_while_paused` makes the status show "paused". That lasts until this block ends, and
        # so until the script has resumed.
        with self._local.doing(None) as scope:
            await self._local.wait_while_paused(scope)
            if self._job.trains_script:
                await self._learner.call(TellScript("resume"), ScriptTold)
