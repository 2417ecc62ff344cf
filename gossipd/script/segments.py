"""The model in memory that a training script and its learner share."""

from __future__ import annotations

import fcntl
import mmap
import os
import tempfile
from collections.abc import Sequence

BYTES_PER_VALUE = 4


class Segments:
    """`model` and, with a delay, `sent` (else None): writable bytes of float32 values."""

    def __init__(self, descriptors: Sequence[int], size_bytes: int) -> None:
        """Map the memory and close the descriptors. Raises ValueError for another size."""
        try:
            maps = [memoryview(mmap.mmap(descriptor, size_bytes)) for descriptor in descriptors]
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        self.model = maps[0]
        self.sent = maps[1] if len(maps) > 1 else None


def new_segment(size_bytes: int) -> int:
    """A file descriptor of anonymous shared memory. Its size cannot change, because a process that
    reads beyond a shortened end is killed (SIGBUS). Raises OSError."""
    if not hasattr(os, "memfd_create"):  # macOS
        with tempfile.TemporaryFile() as file:
            file.truncate(size_bytes)
            return os.dup(file.fileno())
    descriptor = os.memfd_create("gossipd", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    os.ftruncate(descriptor, size_bytes)
    seals = fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_SEAL
    fcntl.fcntl(descriptor, fcntl.F_ADD_SEALS, seals)
    return descriptor
