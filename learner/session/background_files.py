"""Writes large checkpoints, exports and candidates in threads, while the learner answers commands.

Theory of operation. A file has the state of one moment, but no copy of that state is made. Instead,
whatever a command is about to change is written first. An entry changes only one fragment of a
streamed model, and the thread writes the fragments in their order, so it is usually ahead.

Such a file is *pending*. Its command's reply has its number, with which the daemon asks for its
progress and its outcome (`CheckFile`).
"""

from __future__ import annotations

import enum
import itertools
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from learner.errors import LearnerError
from learner.job.streaming import WHOLE
from learner.model.fragments import Ranges
from learner.model.new_file import NewFile
from learner.model.vector import Layout
from learner.protocol import messages
from learner.protocol.slices import EncodeSlices
from learner.script.legs import ranges_of

MIN_BACKGROUND_BYTES = 1 << 25  # a smaller file is written within a moment
# These commands change no tensor of a streamed model's checkpoint in place.
READS = (
    *messages.LOOKS,
    EncodeSlices,
    messages.KeepCandidate,
    messages.ScoreCandidate,
    messages.ChooseCandidate,
)


class Changes(enum.Enum):
    """When the tensors of a file change."""

    NEVER = enum.auto()  # they are read from another file
    BY_FRAGMENT = enum.auto()  # the model is streamed
    BY_COMMAND = enum.auto()  # the next command may change all of them
    # A command is under way. So all values are written at once, and only the checksums and the wait
    # for the disk are left to the thread.
    ANY_TIME = enum.auto()


@dataclass(frozen=True, slots=True)
class _Pending:
    file: NewFile
    changes: Changes
    completion: Future[None]


class BackgroundFiles:
    """The pending files of one run, until the daemon has learnt their outcome."""

    def __init__(self, model_changes: Callable[[], Changes]) -> None:
        """`model_changes()` says when the model may change from now on."""
        self._model_changes = model_changes
        self._numbers = itertools.count(1)
        self._pending: dict[int, _Pending] = {}

    def write(self, file: NewFile, *, in_background: bool, changes: Changes | None = None) -> int:
        """Return the file's number if it is left pending, or 0 if it is complete. Without
        `changes`, its tensors are the model's. Raises LearnerError."""
        if not in_background or file.contents.size_bytes < MIN_BACKGROUND_BYTES:
            file.complete()
            return 0
        changes = changes or self._model_changes()
        if changes is not Changes.NEVER:
            file.contents.write_values(() if changes is not Changes.ANY_TIME else None)
        threads = ThreadPoolExecutor(1)
        number = next(self._numbers)
        self._pending[number] = _Pending(file, changes, threads.submit(file.complete))
        threads.shutdown(wait=False)
        return number

    def before(self, command: messages.Message, layout: Layout) -> None:
        """Write the values that a command may change."""
        for pending in self._pending.values():
            if pending.changes is Changes.BY_FRAGMENT:
                pending.file.contents.write_values(_changed_by(command, layout))
            elif pending.changes is Changes.BY_COMMAND:
                pending.file.contents.write_values()

    @property
    def temporary_paths(self) -> set[Path]:
        return {pending.file.temporary for pending in self._pending.values()}

    def wait(self, is_awaited: Callable[[NewFile], bool] = lambda file: True) -> None:
        """Wait until these files are complete, or have failed."""
        for pending in self._pending.values():
            if is_awaited(pending.file):
                pending.completion.exception()

    def wait_for_path(self, path: Path) -> None:
        """Call this before a new file begins, because both would have the same temporary path."""
        self.wait(lambda file: file.path == path)

    def check(self, number: int) -> messages.FileChecked:
        """Return at once. Raises the LearnerError of a file that has failed."""
        if (pending := self._pending.get(number)) is None:
            raise LearnerError("job", f"no file with the number {number} is pending")
        contents = pending.file.contents
        if is_complete := pending.completion.done():
            self._pending.pop(number).completion.result()
        return messages.FileChecked(contents.written_bytes, contents.size_bytes, is_complete)


def _changed_by(command: messages.Message, layout: Layout) -> Ranges | None:
    """Return which values of a streamed model a command may change; None for all."""
    match command:
        case messages.RunLocal() if command.leg is not None:
            return ()
        case messages.Mix() if command.entry is not None and command.entry.fragment != WHOLE:
            return ranges_of(layout, command.entry.fragment)
    return () if isinstance(command, READS) else None
