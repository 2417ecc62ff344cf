"""The model in memory that a training script and its learner share."""

from __future__ import annotations

import ctypes
import fcntl
import mmap
import os
import tempfile
from collections.abc import Sequence

BYTES_PER_VALUE = 4
# conda's builds of Python lack these constants of Linux and os.memfd_create, so libc is called.
MFD_CLOEXEC, MFD_ALLOW_SEALING = 1, 2
F_ADD_SEALS, F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW = 1033, 1, 2, 4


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
    libc = ctypes.CDLL(None, use_errno=True)
    if not hasattr(libc, "memfd_create"):  # macOS
        with tempfile.TemporaryFile() as file:
            file.truncate(size_bytes)
            return os.dup(file.fileno())
    descriptor: int = libc.memfd_create(b"gossipd", MFD_CLOEXEC | MFD_ALLOW_SEALING)
    if descriptor < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    os.ftruncate(descriptor, size_bytes)
    fcntl.fcntl(descriptor, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL)
    return descriptor
