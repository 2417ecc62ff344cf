"""Passes large tensors between a program and its daemon as an anonymous memory file (memfd).

Its descriptor is sent over the control socket, which is faster than sending the bytes. This is for
Linux only. Other systems would put such memory into a file on the disk, or cannot pass a
descriptor.

Rules kept here:
- neither process maps the memory. The other process can truncate it at any time, which would kill a
  process that reads a mapping (SIGBUS). With `pread`, truncation only ends a read early;
- a receiver accepts at most one descriptor, and keeps it only if it is a memory file. Reading a
  pipe or a file on a network drive could block for ever.
"""

from __future__ import annotations

import ctypes
import errno
import io
import mmap
import os
import socket
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from gossipd.system.shared_memory import F_GET_SEALS, MFD_CLOEXEC

MADV_HUGEPAGE = 14  # conda's builds of Python lack this constant of Linux
DESCRIPTOR_BYTES = 4  # a file descriptor is a C int
# From 4 MiB on, a buffer contains a whole huge page of 2 MiB, wherever it begins.
MIN_LARGE_PAGES_BYTES = 1 << 22


class PassedMemory:
    """Owns the descriptor of a memory file. Reading and writing release the GIL. The methods test
    `sys.platform` only for type checkers on other systems."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def write(self, parts: Iterable[bytes | bytearray | memoryview]) -> None:
        """Write the parts one after the other, from offset 0. The memory grows as needed. Raises
        OSError.
        """
        if sys.platform == "linux":
            offset = 0
            for part in parts:
                rest = memoryview(part)
                while rest:
                    count = os.pwrite(self.descriptor, rest, offset)
                    offset += count
                    rest = rest[count:]

    def read_into(self, parts: Iterable[memoryview], offset: int) -> None:
        """Fill the buffers one after the other, reading from `offset`. Raises OSError, also if the
        memory has too few bytes.
        """
        if sys.platform == "linux":
            for rest in parts:
                while rest:
                    count = os.preadv(self.descriptor, [rest], offset)
                    if not count:
                        raise OSError(errno.ENODATA, f"it ends after {offset:,} bytes")
                    offset += count
                    rest = rest[count:]

    def as_file(self) -> io.BufferedReader:
        """Return a reader at the beginning. Closing it leaves the descriptor open."""
        os.lseek(self.descriptor, 0, os.SEEK_SET)
        return open(self.descriptor, "rb", closefd=False)

    def close(self) -> None:
        """Give up only this descriptor: another process that has one can still read the memory."""
        os.close(self.descriptor)

    def free(self) -> None:
        """Free the pages and close, for the program that has made the memory. `close` alone would
        leave them allocated while a forked child has the descriptor.
        """
        with suppress(OSError):  # after a failure, closing the last descriptor frees the pages
            os.ftruncate(self.descriptor, 0)
        self.close()


def new_memory() -> PassedMemory:
    """Create empty memory. Raises OSError where the system or a sandbox has none."""
    libc = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None
    if libc is None or not hasattr(libc, "memfd_create"):
        raise OSError(errno.ENOSYS, "this system cannot pass memory")
    descriptor: int = libc.memfd_create(b"gossipd-average", MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return PassedMemory(descriptor)


async def receive(sock: Any, size: int) -> tuple[bytes, PassedMemory | None]:
    """Receive up to `size` bytes from a Unix socket of Trio, and the memory that came with them.
    Raises OSError."""
    if sys.platform != "linux":
        return await sock.recv(size), None
    else:
        import fcntl

        # Leave room for exactly one descriptor; the kernel closes any further ones. CMSG_SPACE
        # would leave room for two.
        room = socket.CMSG_LEN(DESCRIPTOR_BYTES)
        data, passed, _, _ = await sock.recvmsg(size, room, socket.MSG_CMSG_CLOEXEC)
        for level, kind, content in passed:
            if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS) and content:
                descriptor = int.from_bytes(content, sys.byteorder)
                with suppress(OSError):
                    # This fails for anything but a memory file.
                    fcntl.fcntl(descriptor, F_GET_SEALS)
                    return data, PassedMemory(descriptor)
                os.close(descriptor)
        return data, None


def prefer_large_pages(destination: memoryview) -> None:
    """Ask for huge pages for a newly allocated buffer, which then fills three times as fast. The
    system may ignore the request.
    """
    if sys.platform == "linux" and destination.nbytes >= MIN_LARGE_PAGES_BYTES:
        address = ctypes.addressof(ctypes.c_char.from_buffer(destination))
        # `madvise` needs an address at a page boundary, so skip the bytes up to the next one.
        skipped = -address % mmap.PAGESIZE
        size = ctypes.c_size_t(destination.nbytes - skipped)
        ctypes.CDLL(None).madvise(ctypes.c_void_p(address + skipped), size, MADV_HUGEPAGE)
