"""Streams a script's model without a network, to measure what that costs the script.

The learner is real, and its only partner has the same change as the script. It computes only while
the script calls `exchange`, so the script's steps can be timed without it.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from typing import Any

from learner.errors import LearnerError
from learner.job.plans import Turn
from learner.job.reading import job_from_table
from learner.job.streaming import Fragment, Leg, Stream
from learner.learner import Learner
from learner.protocol.messages import Configure, Failed, Message, Mix, RunLocal
from learner.protocol.rounds import Contribution
from learner.protocol.slices import EncodeSlices, EntryLayout, FoundHistory, ReduceSlice

FRAGMENTS = 8
BITS = 3.0
ROUNDS = 1000  # more than any measurement takes
OWNERS = (0,)
POLL_S = 0.01
MAX_WAIT_S = 120.0  # for a fragment that the script has already handed over
NO_FRAGMENT = "the script has sent no fragment after a leg's steps; its guard may suspect a loss"


class EchoRun:
    """One run with the default algorithm. A script attaches to `folder`, and takes `first_steps`.
    Then it repeats: call `exchange`, and take `leg_steps`. The last of these has a sync."""

    def __init__(self, folder: Path, thread: ThreadPoolExecutor, *, leg_steps: int) -> None:
        self.folder = folder
        self.leg_steps = leg_steps
        self.first_steps = (FRAGMENTS + 1) * leg_steps
        self._thread = thread
        self._learner = Learner()
        self._learner.pause = lambda working: self._raise_if_stopped()
        self._stopped = Event()
        self._legs = 0  # that were exchanged
        self._steps = thread.submit(self._begin)

    @property
    def fragment(self) -> Fragment:
        """That which leaves after the current leg."""
        return Fragment(self._legs % FRAGMENTS, FRAGMENTS)

    def wait_for_socket(self) -> None:
        """Return when a script can attach. Raises LearnerError."""
        while not self._socket.exists():
            if self._steps.done():
                self._steps.result()
            self._stopped.wait(POLL_S)

    def wait_for_fragment(self) -> None:
        """Return when the learner has the fragment of the last leg. Raises LearnerError."""
        try:
            self._steps.result(MAX_WAIT_S)
        except TimeoutError:
            raise LearnerError("script", NO_FRAGMENT) from None

    def exchange(self) -> None:
        """Mix that fragment, and begin the next leg. Raises LearnerError."""
        self.wait_for_fragment()
        fragment = self.fragment
        self._legs += 1
        self._thread.submit(self._mix, self._round - 1, fragment).result()
        self._steps = self._thread.submit(self._run_leg)

    def close(self) -> None:
        self._stopped.set()
        self._thread.submit(self._learner.close).result()

    @property
    def _socket(self) -> Path:
        return self.folder / "control.script"

    @property
    def _round(self) -> int:
        return 2 + self._legs // FRAGMENTS

    @property
    def _leg(self) -> Leg:
        steps = FRAGMENTS * self.leg_steps
        stream = Stream(FRAGMENTS, FRAGMENTS, drains=False, position=self.fragment.number)
        return stream.leg(turn_steps=steps, later_steps=steps)

    def _begin(self) -> None:
        """As in any run, the first turn is not cut into legs."""
        training = {"local_steps": FRAGMENTS * self.leg_steps, "rounds": ROUNDS, "min_peers": 1}
        table = {"model": {"name": "script"}, "algorithm": "scaffold", "training": training}
        job = job_from_table(table, source="a trial")
        self._ask(
            Configure(
                job=job.to_json(),
                source="",
                data_dir="",
                part=0,
                checkpoint_dir=str(self.folder / "checkpoints"),
                resume=False,
                threads=0,
                script_socket=str(self._socket),
            )
        )
        self._ask(RunLocal(1, turn=Turn()))
        self._ask(FoundHistory())
        self._mix(1, Fragment(FRAGMENTS - 1, FRAGMENTS))
        self._run_leg()

    def _run_leg(self) -> None:
        self._ask(RunLocal(self._round, turn=Turn(), leg=self._leg))

    def _mix(self, round: int, fragment: Fragment) -> None:
        change = self._ask(EncodeSlices(OWNERS, BITS, False, fragment))
        reduce = ReduceSlice(OWNERS, 0, BITS, (len(change),) * 2, (1, 1), fragment=fragment)
        result = self._ask(reduce, change * 2)
        entry = EntryLayout(OWNERS, OWNERS, counted=OWNERS, fragment=fragment)
        partner = Contribution("partner", 0.0, size_bytes=len(result))
        self._ask(Mix(round, Contribution("own", 0.0), (partner,), entry=entry), result)

    def _ask(self, command: Message, payload: Any = b"") -> bytearray:
        reply, data = self._learner.answer(command, payload)
        if isinstance(reply, Failed):
            raise LearnerError("script", reply.message)
        return bytearray(data)

    def _raise_if_stopped(self) -> None:
        if self._stopped.is_set():
            raise LearnerError("script", "the measurement has ended")


@contextmanager
def open_echo_run(*, leg_steps: int) -> Iterator[EchoRun]:
    """Start the learner in a thread, and wait until a script can attach. Raises LearnerError."""
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(1) as thread:
        run = EchoRun(Path(folder), thread, leg_steps=leg_steps)
        try:
            run.wait_for_socket()
            yield run
        finally:
            run.close()
