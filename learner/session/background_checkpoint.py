"""Writes a large checkpoint in a thread, while a streamed model is exchanged.

Theory of operation. The checkpoint has the state of one moment, but no copy of that state is made.
Instead, whatever a command is about to change is written first. An entry changes only one fragment,
and the thread writes the fragments in their order, so it is usually ahead.

A model that is not streamed changes as a whole, even within a command. So all its values are
written at once, and only the checksums and the wait for the disk are left to the thread.
"""

from __future__ import annotations

import time
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace

from learner.job.streaming import WHOLE
from learner.model.checkpoint import NewCheckpoint
from learner.model.fragments import Ranges
from learner.model.vector import Layout
from learner.protocol import messages
from learner.protocol.slices import EncodeSlices
from learner.script.fragments import ranges_of

# These commands change no tensor of a streamed model's checkpoint in place.
READS = (
    *messages.LOOKS,
    EncodeSlices,
    messages.KeepCandidate,
    messages.ScoreCandidate,
    messages.ChooseCandidate,
)


class BackgroundCheckpoint:
    """One checkpoint, from its beginning until its outcome is known."""

    def __init__(
        self, file: NewCheckpoint, reply: messages.CheckpointSaved, *, is_streamed: bool
    ) -> None:
        """`reply` has the seconds that were spent so far."""
        self._began = time.perf_counter() - reply.seconds
        self._file = file
        self._reply = reply
        file.write_values(() if is_streamed else None)
        threads = ThreadPoolExecutor(1)
        self._saved: Future[messages.CheckpointSaved] = threads.submit(self._complete)
        threads.shutdown(wait=False)

    def _complete(self) -> messages.CheckpointSaved:
        self._file.complete()
        return replace(self._reply, seconds=time.perf_counter() - self._began)

    def before(self, command: messages.Message, layout: Layout) -> None:
        """Write the values that a command may change."""
        if not self._saved.done():
            self._file.write_values(_changed_by(command, layout))

    def wait(self) -> None:
        """Wait until the checkpoint is complete, or has failed."""
        self._saved.exception()

    def outcome(self) -> messages.CheckpointSaved:
        """Return at once. Raises LearnerError (disk) if the checkpoint has failed."""
        return self._saved.result() if self._saved.done() else replace(self._reply, is_pending=True)


def _changed_by(command: messages.Message, layout: Layout) -> Ranges | None:
    """Return which values of a streamed model a command may change; None for all."""
    match command:
        case messages.RunLocal() if command.leg is not None:
            return ()
        case messages.Mix() if command.entry is not None and command.entry.fragment != WHOLE:
            return ranges_of(layout, command.entry.fragment)
    return () if isinstance(command, READS) else None
