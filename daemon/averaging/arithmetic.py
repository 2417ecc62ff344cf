"""Runs the child process that computes for `average` (`daemon.averaging`). The daemon itself loads
no numpy.

It is a learner without PyTorch. It starts with the first command, and ends when it has been idle
for IDLE_S, which frees the shared memory. A caller that is cancelled does not end it, because other
calls may need it.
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

SCOPE = "average"  # stands for a run: in the names of transfers, and for their memory
IDLE_S = 120.0  # a start takes about half a second, so it costs less than 1 % after such a pause
MAX_COMMAND_S = 300.0  # a gigabyte takes seconds, so after this time the process hangs


@dataclass(slots=True)
class _Order:
    """A command that waits for the process, and its outcome."""

    command: MeanCommand
    payload: Sequence[Payload]
    answer: tuple[MeanStepDone, Buffer] | None = None
    failure: str = "it does not answer"
    is_done: trio.Event = field(default_factory=trio.Event)


class Arithmetic:
    """Carries out the commands of all calls, one at a time. `pool` is for the callers' values."""

    def __init__(self, start_learner: StartLearner) -> None:
        self._start_learner = start_learner
        self._send, self._orders = trio.open_memory_channel[_Order](0)
        self._current: _Order | None = None
        self._has_process = False
        self.pool = Pool()

    async def compute(self, command: MeanCommand, *payload: Payload) -> tuple[MeanStepDone, Buffer]:
        """Return the reply to a command, and its payload. Raises AverageFailed."""
        # A call's first check also starts the process, so that no member has to wait for that.
        if self._has_process and passes_plainly(command, payload):
            await trio.lowlevel.checkpoint_if_cancelled()
            return MeanStepDone(), bytearray()
        for _ in range(2):  # the process may have been killed while it was idle
            order = _Order(command, payload)
            await self._send.send(order)
            await order.is_done.wait()
            if order.answer is not None:
                return order.answer
        raise AverageFailed(
            "failed",
            f"the daemon's process for averages has failed: {order.failure}",
            "check the free memory, and learner.log in the data directory",
        )

    async def run(self) -> None:
        """Start the process whenever there are commands. Runs until cancelled."""
        while True:
            self._current = await self._orders.receive()
            try:
                with self.pool.opened():
                    async with self._start_learner(lambda: SCOPE, None) as learner:
                        await self._serve(learner)
            except (LearnerDied, LearnerFailed) as error:
                self._current.failure = str(error)
            self._has_process = False
            self._release()

    async def _serve(self, learner: Learner) -> None:
        """Carry out orders until there is none for a while, or one takes too long."""
        # A first command without a payload tells the process that it needs no PyTorch.
        with trio.move_on_after(MAX_COMMAND_S) as limit:
            await learner.call(CheckValues((), is_masked=False), MeanStepDone)
        if limit.cancelled_caught:
            return
        self._has_process = True
        while self._current is not None:
            with trio.move_on_after(MAX_COMMAND_S) as limit:
                self._current.answer = await learner.call(
                    self._current.command, MeanStepDone, self._current.payload
                )
            if limit.cancelled_caught:
                return
            self._release()
            with trio.move_on_after(IDLE_S):
                self._current = await self._orders.receive()

    def _release(self) -> None:
        """Wake the caller, and keep no reference to its memory."""
        if self._current is not None:
            self._current.is_done.set()
            self._current = None
