"""Creates and maps segments: memory that two processes share, and that no other can open.

A segment is represented by a file descriptor, which `gossipd.system.channels` passes to the other
process. It is freed with its last descriptor and mapping, even after a crash.

On Linux, a segment is a memfd, which has no file on the disk. On macOS it is a temporary file
without a name, and on Windows a temporary file that cannot be opened again. These two systems may
write the contents to the disk.

Training scripts use this module, so it needs only the standard library on all systems.
"""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import sys
import tempfile

# conda's builds of Python lack these constants of Linux and os.memfd_create, so libc is called.
MFD_CLOEXEC = 1
MFD_ALLOW_SEALING = 2
F_ADD_SEALS = 1033
F_GET_SEALS = 1034
F_SEAL_SEAL = 1
F_SEAL_SHRINK = 2
F_SEAL_GROW = 4
# For CreateFileW of Windows.
GENERIC_READ_WRITE = 0xC0000000
SHARE_NOTHING = 0
CREATE_NEW = 1
FILE_ATTRIBUTE_TEMPORARY = 0x100  # keep it in the cache
FILE_FLAG_DELETE_ON_CLOSE = 0x04000000


def new_segment(size_bytes: int) -> int:
    """Create shared memory that is filled with zeros, and return its descriptor. Raises OSError.

    On Linux, the size is sealed. If one process could shrink the segment, the other would be killed
    when it reads beyond the new end (SIGBUS).
    """
    if sys.platform == "win32":
        with open(_new_exclusive_file(), "r+b") as file:
            mmap.mmap(file.fileno(), size_bytes).close()  # `truncate` would write all the zeros
            return os.dup(file.fileno())
    else:
        import fcntl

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


def can_shrink(descriptor: int) -> bool:
    """Whether a sandboxed process that may write this file could shrink it. Only Linux has a
    sandbox, so this is false elsewhere."""
    if sys.platform != "linux":
        return False
    else:
        import fcntl

        try:
            return not fcntl.fcntl(descriptor, F_GET_SEALS) & F_SEAL_SHRINK
        except OSError:  # only a memory file has seals
            return True


def descriptor_to_pass(descriptor: int) -> int:
    """Return a new descriptor, through which the segment cannot be shrunk: that of a file without
    seals is read-only. Raises OSError."""
    if can_shrink(descriptor):
        return os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY)
    return os.dup(descriptor)


def copy_to_new_segment(view: memoryview) -> int:
    """Create shared memory with these bytes, and return its descriptor. Raises OSError.

    Writing to a descriptor does not hold the interpreter's lock, and takes less than half as long
    as writing to a new mapping, which faults on every page."""
    descriptor = new_segment(view.nbytes)
    try:
        while view:
            view = view[os.write(descriptor, view) :]
        os.lseek(descriptor, 0, os.SEEK_SET)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def map_memory(descriptor: int, size_bytes: int) -> mmap.mmap:
    """Map `size_bytes` of a segment. Raises ValueError if the segment is smaller, or OSError."""
    if os.fstat(descriptor).st_size < size_bytes:  # Windows would fill it up with zeros
        raise ValueError(f"the shared memory has a length of less than {size_bytes} bytes")
    return mmap.mmap(descriptor, size_bytes)


def map_passed(descriptor: int) -> mmap.mmap:
    """Map all of another process's segment. If the descriptor is read-only, changes stay in this
    process. Raises OSError, or ValueError if it is empty."""
    try:
        return mmap.mmap(descriptor, 0)
    except PermissionError:
        return mmap.mmap(descriptor, 0, access=mmap.ACCESS_COPY)


def discard_contents(memory: mmap.mmap) -> None:
    """Tell the system that a segment is no longer read. Linux then frees its pages at once."""
    if sys.platform == "linux":
        # If this fails, the pages are freed later.
        with contextlib.suppress(AttributeError, OSError):
            memory.madvise(mmap.MADV_REMOVE)


if sys.platform == "win32":

    def _new_exclusive_file() -> int:
        """Create a temporary file that nobody can open, whatever the ACL of its folder says."""
        import msvcrt
        from ctypes.wintypes import DWORD, HANDLE, LPCWSTR, LPVOID

        create = ctypes.WinDLL("kernel32", use_last_error=True).CreateFileW
        create.argtypes = (LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
        create.restype = HANDLE
        path = os.path.join(tempfile.gettempdir(), f"gossipd-{os.urandom(16).hex()}.memory")
        flags = FILE_ATTRIBUTE_TEMPORARY | FILE_FLAG_DELETE_ON_CLOSE
        handle = create(path, GENERIC_READ_WRITE, SHARE_NOTHING, None, CREATE_NEW, flags, None)
        if handle == HANDLE(-1).value:
            raise ctypes.WinError(ctypes.get_last_error())
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
