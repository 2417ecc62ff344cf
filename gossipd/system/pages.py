"""Gives unused pages back to the system: those of a segment, and those of the heap."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import sys


def release(segment: memoryview, *, stop: int | None = None) -> None:
    """Free a mapped segment's whole pages before the offset `stop`, in all processes. Their values
    are undefined afterwards, and any use takes memory again. Only Linux does this: elsewhere, a
    segment is a file, whose unused pages the system drops by itself.
    """
    memory = segment.obj
    assert isinstance(memory, mmap.mmap)
    assert len(memory) == segment.nbytes, "the view must begin with the segment"
    stop = len(memory) if stop is None else stop
    size_bytes = stop - stop % mmap.PAGESIZE
    if sys.platform == "linux" and size_bytes:
        with contextlib.suppress(AttributeError, OSError):  # the pages then stay
            memory.madvise(mmap.MADV_REMOVE, 0, size_bytes)


def release_heap() -> None:
    """Free the heap's unused pages. glibc keeps those of small blocks for later small blocks, and
    takes new pages for a large one."""
    if sys.platform == "linux" and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)):
        trim(ctypes.c_size_t(0))
