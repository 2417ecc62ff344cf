"""Memory for a passing copy of a whole model, such as a download. A large copy is a mapped file.

The system writes the pages of such a file to the disk when memory is short, and reads them again
when they are used. So a copy that is read or written from front to back needs only a few pages at a
time, however large the model is. Only Linux needs this: elsewhere, each segment is a file.

Rules kept here:
- the file has no name, so it disappears with its last view, even after a crash;
- its space is reserved at once, and it never takes what the next checkpoint needs;
- if the disk cannot take it, the copy is in memory;
- a file cannot be sealed, and a process that reads a mapping beyond its file's end is killed
  (SIGBUS). So the daemon maps no file that a learner may write: it makes its own copy with
  `copy_to_segment` or `read`, and passes its own files read-only (`descriptor_to_pass`).
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import shutil
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from gossipd.system.shared_memory import map_memory, new_segment

MIN_FILE_BYTES = 1 << 25  # a smaller copy is little beside the memory of PyTorch itself
SPARE_BYTES = 1 << 30  # of the disk, for the daemon's store and logs
# A copy also leaves room for the next checkpoint, which has up to 14 bytes for a model's 4.
CHECKPOINT_COPIES = 4
PIECE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Scratch:
    """Where a process keeps its passing copies. Without a `folder`, they are in memory."""

    folder: Path | None = None

    def prefers_file(self, size_bytes: int) -> bool:
        """Whether a copy of this size goes to the disk if there is room."""
        return self.folder is not None and size_bytes >= MIN_FILE_BYTES

    def new_segment(self, size_bytes: int) -> int:
        """Return the descriptor of a segment with zeros. Raises OSError."""
        if self.folder is not None and self.prefers_file(size_bytes):
            with contextlib.suppress(OSError):
                return _new_file(self.folder, size_bytes)
        return new_segment(size_bytes)

    def allocate(self, size_bytes: int) -> memoryview:
        """Return writable zeros for this process alone. Raises OSError or MemoryError."""
        if not self.prefers_file(size_bytes):
            return memoryview(bytearray(size_bytes))
        return _map_and_close(self.new_segment(size_bytes), size_bytes)

    def copy_to_segment(self, file: BinaryIO, size_bytes: int) -> int:
        """Return the descriptor of a segment with the next bytes of a file. Raises OSError, also if
        the file ends early."""
        with open(self.new_segment(size_bytes), "r+b") as copy:
            while left := size_bytes - copy.tell():
                if not copy.write(file.read(min(left, PIECE_BYTES))):
                    raise OSError(errno.ENODATA, f"the file lacks {left:,} bytes")
            return os.dup(copy.fileno())

    def read(self, file: BinaryIO, size_bytes: int) -> memoryview:
        """Return a copy of the next bytes of a file. Raises OSError, also if it ends early."""
        if not size_bytes:
            return memoryview(bytearray())
        return _map_and_close(self.copy_to_segment(file, size_bytes), size_bytes)


IN_MEMORY = Scratch()


def _map_and_close(descriptor: int, size_bytes: int) -> memoryview:
    try:
        return memoryview(map_memory(descriptor, size_bytes))
    finally:
        os.close(descriptor)


def _new_file(folder: Path, size_bytes: int) -> int:
    """The space is reserved, because a full disk would kill a process that writes to the mapping
    (SIGBUS). `os.posix_fallocate` is not used: where a file system cannot reserve space, it writes
    to every block, which may take minutes. Raises OSError."""
    if sys.platform != "linux":
        raise OSError("a segment is a file already")
    else:
        folder.mkdir(parents=True, exist_ok=True)
        if shutil.disk_usage(folder).free < (1 + CHECKPOINT_COPIES) * size_bytes + SPARE_BYTES:
            raise OSError("the disk is nearly full")
        libc = ctypes.CDLL(None, use_errno=True)
        reserve = getattr(libc, "fallocate64", None) or libc.fallocate  # musl has only the latter
        with tempfile.TemporaryFile(dir=folder) as file:
            if reserve(file.fileno(), 0, ctypes.c_int64(0), ctypes.c_int64(size_bytes)):
                raise OSError(number := ctypes.get_errno(), os.strerror(number))
            return os.dup(file.fileno())
