"""Holds the features of all records: in memory or, for a large data set, in a temporary file."""

from __future__ import annotations

import os
import tempfile
import weakref
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from gossipd.messages import Message
from gossipd.system.files import read_at, write_at
from learner.data.disk.readers import Epoch
from learner.errors import LearnerError

# Enough for 16,000 pictures with ResNet-18. That is little compared with the learner's own memory,
# even while the split copies them.
IN_MEMORY_BYTES = 32 << 20


class Rows:
    """A `Reader` of features, float32 [n, width]. Its temporary file has no name, so it disappears
    with this process, and no other process can change it."""

    thread_safe = True

    def __init__(self, count: int, width: int, folder: Path) -> None:
        """Make room for `count` rows of `width` features. A temporary file goes into `folder`, if
        that is writable. Raises LearnerError (disk).
        """
        self.shape: tuple[int, ...] = (count, width)
        self._row_bytes = 4 * width
        self._folder = folder
        self._memory: Any = None
        if count * self._row_bytes <= IN_MEMORY_BYTES:
            self._memory = numpy.empty(self.shape, numpy.float32)
            return
        try:
            place = folder if os.access(folder, os.W_OK) else None
            self._file = tempfile.TemporaryFile(dir=place, buffering=0)  # noqa: SIM115
        except OSError as error:
            raise self._no_room(error.strerror) from error
        weakref.finalize(self, self._file.close)

    @property
    def inputs(self) -> Tensor | Rows:
        """The inputs for a `Dataset`: a tensor if the rows are in memory, else this reader."""
        return self if self._memory is None else torch.from_numpy(self._memory)

    def put(self, index: int, row: bytes) -> None:
        """Store the features of one record. Raises LearnerError (disk)."""
        if self._memory is not None:
            self._memory[index] = numpy.frombuffer(row, numpy.float32)
            return
        try:
            written = write_at(self._file.fileno(), row, index * self._row_bytes)
        except OSError as error:
            raise self._no_room(error.strerror) from error
        if written < len(row):
            raise self._no_room("the disk is full")

    def row(self, index: int) -> Any:
        """The features of one record, a numpy array float32 [width]."""
        if self._memory is not None:
            return self._memory[index]
        content = read_at(self._file.fileno(), self._row_bytes, index * self._row_bytes)
        return numpy.frombuffer(content, numpy.float32)

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        rows = numpy.array([self.row(index) for index in chosen.tolist()], numpy.float32)
        return torch.from_numpy(rows.reshape(len(chosen), self.shape[1]))

    def _no_room(self, reason: str | None) -> LearnerError:
        # The features are on the disk twice: in the cache, and in the temporary file.
        needed_mb = 2 * self.shape[0] * self._row_bytes / 1e6
        return LearnerError(
            "disk",
            Message(
                f"the features of {self.shape[0]:,} records need {needed_mb:,.0f} MB in"
                f" {self._folder} ({reason})",
                "free some space, and those computed so far are used",
            ),
        )
