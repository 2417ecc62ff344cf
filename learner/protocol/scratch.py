"""Memory for a passing copy of a whole model, such as a download. A large copy is a mapped file.

The system writes the pages of such a file to the disk when memory is short, and reads them again
when they are used. So a copy that is read or written from front to back needs only a few pages at a
time, however large the model is.

Rules kept here:
- the file has no name, so it disappears with its last view, even after a crash;
- its space is reserved at once, and it never takes the last of the disk;
- if the disk cannot take it, the copy is in memory.
"""

from __future__ import annotations

import contextlib
import shutil
from dataclasses import dataclass
from pathlib import Path

from gossipd.system.shared_memory import new_segment, new_segment_on_disk
from learner.protocol.shared_memory import SHARED_BYTES, map_to_give

MIN_FILE_BYTES = 1 << 25  # a smaller copy is little beside the memory of PyTorch itself
SPARE_BYTES = 1 << 30  # of the disk, for the daemon's store and logs


@dataclass(frozen=True, slots=True)
class Scratch:
    """Where one process keeps its passing copies. Without a `folder`, they are in memory."""

    folder: Path | None = None

    def prefers_file(self, size_bytes: int) -> bool:
        """Whether a copy of this size goes to the disk if there is room."""
        return self.folder is not None and size_bytes >= MIN_FILE_BYTES

    def allocate(self, size_bytes: int) -> memoryview:
        """Return writable zeros. They pass between a daemon and its learner without a copy, and
        must not be changed afterwards. Raises OSError without enough memory."""
        if size_bytes < SHARED_BYTES:
            return memoryview(bytearray(size_bytes))
        if self.prefers_file(size_bytes):
            with contextlib.suppress(OSError):
                return map_to_give(self._new_file(size_bytes), size_bytes)
        return map_to_give(new_segment(size_bytes), size_bytes)

    def _new_file(self, size_bytes: int) -> int:
        assert self.folder is not None
        self.folder.mkdir(parents=True, exist_ok=True)
        if shutil.disk_usage(self.folder).free < size_bytes + SPARE_BYTES:
            raise OSError("the disk is nearly full")
        return new_segment_on_disk(self.folder, size_bytes)


IN_MEMORY = Scratch()
