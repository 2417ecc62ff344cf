"""Runs the child process that computes the means, because the daemon itself does not load numpy.

The process is a learner that does not import PyTorch. It starts with the first command. It ends
when it has been idle for IDLE_S, which frees the shared memory. A cancelled caller does not end the
process, because other calls may need it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import trio

from daemon.averaging.request import AverageFailed
from daemon.job.processes.kept_learner import StartLearner
from daemon.job.processes.learner_process import Learner, LearnerDied, LearnerFailed
from learner.protocol.channel import Buffer
from learner.protocol.means import CheckValues, MeanCommand, MeanStepDone, passes_plainly
from learner.protocol.shared_memory import Payload, Pool

# Used in place of the name of a training run, in the names of transfers and for their memory.
SCOPE = "average"
# The process needs about half a second to start, which is less than 1 % of this pause.
IDLE_S = 120.0
MAX_COMMAND_S = 300.0  # a gigabyte takes only seconds, so a slower process hangs


@dataclass(slots=True)
class _Queued:
    """A command that waits for the process. When `is_done` is set, `result` has the reply and its
    payload, or is None and `failure` says why.
    """

    command: MeanCommand
    payload: Sequence[Payload]
    result: tuple[MeanStepDone, Buffer] | None = None
    failure: str = "it does not answer"
    is_done: trio.Event = field(default_factory=trio.Event)


class Arithmetic:
    """Executes the commands of all calls, one at a time. `pool` is the shared memory for the
    callers' values.
    """

    def __init__(self, start_learner: StartLearner) -> None:
        self._start_learner = start_learner
        self._send, self._queue = trio.open_memory_channel[_Queued](0)
        self._current: _Queued | None = None  # taken from the queue, and not done yet
        self._has_process = False
        self.pool = Pool()

    async def compute(self, command: MeanCommand, *payload: Payload) -> tuple[MeanStepDone, Buffer]:
        """Return the reply to a command, and its payload. Raises AverageFailed."""
        # If a command only checks a few values for validity, `passes_plainly` can do that here. But
        # use this shortcut only while the process runs, so that a call's first check starts it.
        # Otherwise it would start during the sum, while the other members wait.
        if self._has_process and passes_plainly(command, payload):
            await trio.lowlevel.checkpoint_if_cancelled()
            return MeanStepDone(), bytearray()
        for _ in range(2):  # try twice, because the process may have been killed while it was idle
            queued = _Queued(command, payload)
            await self._send.send(queued)
            await queued.is_done.wait()
            if queued.result is not None:
                return queued.result
        raise AverageFailed(
            "failed",
            f"the daemon's process for averages has failed: {queued.failure}",
            "check the free memory, and learner.log in the data directory",
        )

    async def run(self) -> None:
        """Start the process whenever there are commands. Runs until cancelled."""
        while True:
            self._current = await self._queue.receive()
            try:
                with self.pool.opened():
                    # The arguments give the name of the learner's run, and ask for no sandbox.
                    async with self._start_learner(lambda: SCOPE, None) as learner:
                        await self._serve(learner)
            except (LearnerDied, LearnerFailed) as error:
                self._current.failure = str(error)
            self._has_process = False
            self._release()

    async def _serve(self, learner: Learner) -> None:
        """Execute commands until none has come for IDLE_S, or one takes too long."""
        # A first command without a payload tells the process that it needs no PyTorch.
        with trio.move_on_after(MAX_COMMAND_S) as limit:
            await learner.call(CheckValues((), is_masked=False), MeanStepDone)
        if limit.cancelled_caught:
            return
        self._has_process = True
        while self._current is not None:
            with trio.move_on_after(MAX_COMMAND_S) as limit:
                self._current.result = await learner.call(
                    self._current.command, MeanStepDone, self._current.payload
                )
            if limit.cancelled_caught:
                return
            self._release()
            with trio.move_on_after(IDLE_S):
                self._current = await self._queue.receive()

    def _release(self) -> None:
        """Wake the caller of the current command, and drop the reference to its memory."""
        if self._current is not None:
            self._current.is_done.set()
            self._current = None
