"""A copy of this peer's model on disk, from which joining peers fetch the model piece by piece.

A joining peer needs all pieces from the same round, but this peer keeps training meanwhile. So
`learner.session.joining` makes a copy. A copy in memory would double the size of the process. The
file has no name, so it disappears when the process ends.
"""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

import torch
from torch import Tensor

from learner.errors import LearnerError
from learner.model.fragments import Ranges

CHUNK_VALUES = 1 << 22  # the number of values that are written at a time
# A peer that has requested nothing for this long does not need the copy any more.
UNUSED_S = 60.0


class DiskCopy:
    """The copy of a model after `round` completed rounds."""

    def __init__(self, folder: Path, x: Tensor, round: int) -> None:
        """Write the model `x`, float32 [1, d], to a temporary file in `folder`. Raises LearnerError
        (disk).
        """
        self.round = round
        try:
            folder.mkdir(parents=True, exist_ok=True)
            self._file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 (closed by `close`)
            for chunk in torch.split(x[0], CHUNK_VALUES):
                self._file.write(chunk.cpu().numpy().data)
        except OSError as error:
            message = f"no room in {folder} for a copy of the model: {error.strerror or error}"
            raise LearnerError("disk", message) from error
        self._used_at = time.monotonic()

    @property
    def is_used(self) -> bool:
        """Whether the copy was written or read in the last UNUSED_S seconds."""
        return time.monotonic() < self._used_at + UNUSED_S

    def take(self, ranges: Ranges) -> Tensor:
        """Read these index ranges of the model, and return them joined, as float32 [1, …]."""
        self._used_at = time.monotonic()
        values = torch.empty(sum(where.stop - where.start for where in ranges))
        pieces = torch.split(values, [where.stop - where.start for where in ranges])
        for where, piece in zip(ranges, pieces, strict=True):
            self._file.seek(where.start * values.itemsize)
            self._file.readinto(piece.numpy().data.cast("B"))
        return values[None]

    def close(self) -> None:
        """Free the space."""
        self._file.close()
