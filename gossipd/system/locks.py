"""Advisory file locks between processes, with the same behaviour on Linux, macOS and Windows.

A lock belongs to one `open` of a file, and ends with its process. It keeps other processes from
locking the file, but not from reading or writing it. Each `open` can hold only one lock at a time.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator


@contextlib.contextmanager
def locked(descriptor: int, *, shared: bool = False, wait: bool = True) -> Iterator[None]:
    """Hold a lock on an open file during the block. The lock is exclusive unless `shared` is true.
    The caller must flush its writes before the block ends.

    If `wait` is false and another process has the lock, this raises BlockingIOError. Other failures
    raise OSError.
    """
    if sys.platform == "win32":
        from gossipd.system import windows_files

        windows_files.lock(descriptor, shared=shared, wait=wait)
        try:
            yield
        finally:
            windows_files.unlock(descriptor)  # closing alone may release it late
    else:
        import fcntl

        operation = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        if not wait:
            operation |= fcntl.LOCK_NB
        fcntl.flock(descriptor, operation)
        try:
            yield
        finally:
            fcntl.flock(descriptor, fcntl.LOCK_UN)
