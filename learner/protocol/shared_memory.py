"""Memory that the daemon and its learner share, so that models are not copied between them.

Writing to new pages takes several times as long as writing to used ones, and mapping a segment
again takes as long as receiving its data. So a pool keeps unused segments mapped.

A learner has one pool, and the daemon one for each learner. Together they hold the peer's message,
one message of each neighbour, and earlier own messages that a partner may still fetch.
"""

from __future__ import annotations

import ctypes
import itertools
import mmap
import os
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from gossipd.system.scratch import PIECE_BYTES, Scratch
from gossipd.system.shared_memory import (
    discard_contents,
    map_memory,
    new_segment,
)

Payload = bytes | bytearray | memoryview
# The smallest payload that is shared. Smaller ones pass the socket in one call, and need no
# descriptors.
SHARED_BYTES = 1 << 16

_numbers = itertools.count(1)


@dataclass(slots=True, eq=False)
class Segment:
    """A block of shared memory that is mapped in this process."""

    memory: mmap.mmap
    descriptor: int | None = None  # None if the other process owns the segment, or if it is closed
    number: int = field(default_factory=lambda: next(_numbers))  # unique in its own process
    # Whether the other process must return the segment, or may keep it (`allocate_to_give`).
    is_lent: bool = True


class Lease:
    """A buffer over a segment that is in use (see `lease`). `segment_of` recognizes this class."""

    segment: Segment


class Pool:
    """Holds received messages in the daemon, and own messages in the learner.

    It never has more segments than were in use at the same time.
    """

    def __init__(self) -> None:
        self._free: list[Segment] = []  # the most recently used segment is last
        self._open_blocks = 0  # the number of `opened` blocks that have not ended

    @contextmanager
    def opened(self) -> Iterator[None]:
        """Keep unused segments for reuse. They are closed when the last `opened` block ends."""
        self._open_blocks += 1
        try:
            yield
        finally:
            self._open_blocks -= 1
            while self._free and not self._open_blocks:
                _close(self._free.pop())

    def allocate(self, size_bytes: int) -> memoryview:
        """Return writable memory, which may hold old data. Its segment returns to the pool when the
        last view is gone. Raises OSError without enough memory.
        """
        if size_bytes < SHARED_BYTES:
            return memoryview(bytearray(size_bytes))
        for place in reversed(range(len(self._free))):
            if len(self._free[place].memory) == size_bytes:
                return lease(self._free.pop(place), self._take_back)
        if self._free:  # the free segments have other sizes, so drop the oldest
            _discard(self._free.pop(0))
        return lease(map_segment(new_segment(size_bytes), size_bytes), self._take_back)

    def copy(self, data: memoryview) -> memoryview:
        """Copy these bytes into memory of the pool. Raises OSError without enough memory."""
        memory = self.allocate(len(data))
        memory[:] = data
        return memory

    def drop_unused(self) -> None:
        """Free the segments that are kept for reuse."""
        while self._free:
            _discard(self._free.pop())

    def _take_back(self, segment: Segment) -> None:
        if self._open_blocks:
            self._free.append(segment)
        else:
            _close(segment)


class Pools:
    """The daemon's memory for what neighbours send, with a new pool for each learner.

    A learner may run a job's code, which can go on reading every segment that was ever lent to it.
    So such a segment must never be reused for another job.
    """

    def __init__(self) -> None:
        self._pools: list[tuple[Callable[[], str], Pool]] = []

    @contextmanager
    def new(self, run: Callable[[], str]) -> Iterator[Pool]:
        """Yield a new pool for one learner, which `allocate` uses until the block ends.

        `run()` returns the name of the learner's current run. All its runs belong to the same job.
        """
        entry = run, Pool()
        self._pools.append(entry)
        try:
            yield entry[1]
        finally:
            self._pools.remove(entry)

    def allocate(self, size_bytes: int, scope: str) -> memoryview:
        """Allocate from the pool of the run that `scope` names, as 'RUN' or 'RUN#anything'.

        Two jobs with the same text give their runs the same name, so two pools can match. Unless
        exactly one matches, the memory is new, and is never reused.
        """
        pools = [pool for run, pool in self._pools if run() == scope.partition("#")[0]]
        return (pools[0] if len(pools) == 1 else Pool()).allocate(size_bytes)


def allocate_to_give(size_bytes: int, scratch: Scratch) -> memoryview:
    """Return writable memory for a passing copy, which the other process may keep.

    Sending the view or its beginning needs no further copy, and the caller must not change it
    afterwards. Raises OSError without enough memory.
    """
    if size_bytes < SHARED_BYTES:
        return memoryview(bytearray(size_bytes))
    segment = map_segment(scratch.new_segment(size_bytes), size_bytes)
    segment.is_lent = False
    return lease(segment, _close)


def ready_to_give(data: Payload, scratch: Scratch) -> memoryview:
    """Return the bytes of a passing copy, such that sending them does not copy a large one into
    memory. That may take a copy on the disk, so call this in a thread. Raises OSError."""
    view = memoryview(data)
    if not scratch.prefers_file(len(view)) or segment_to_give(view) is not None:
        return view
    copy = allocate_to_give(len(view), scratch)
    for start in range(0, len(view), PIECE_BYTES):  # each piece holds the interpreter's lock
        copy[start : start + PIECE_BYTES] = view[start : start + PIECE_BYTES]
    return copy


def map_segment(descriptor: int, size_bytes: int) -> Segment:
    """Map shared memory. On failure, close the descriptor, and raise OSError or ValueError."""
    try:
        return Segment(map_memory(descriptor, size_bytes), descriptor)
    except (OSError, ValueError):
        os.close(descriptor)
        raise


def _close(segment: Segment) -> None:
    """Close a segment's descriptor. The memory is freed once no process maps it any more."""
    assert segment.descriptor is not None
    os.close(segment.descriptor)
    segment.descriptor = None


def _discard(segment: Segment) -> None:
    """Close a segment and free its pages at once. An idle learner would keep them mapped until its
    next command tells it that the segment is closed.
    """
    discard_contents(segment.memory)
    _close(segment)


def lease(segment: Segment, end: Callable[[Segment], None]) -> memoryview:
    """Return a view of a segment. `end` is called, in any thread, when the last view is gone."""
    memory = _lease_type(len(segment.memory)).from_buffer(segment.memory)
    memory.segment = segment
    weakref.finalize(memory, end, segment).atexit = False
    return memoryview(memory).cast("B")


@lru_cache(maxsize=16)
def _lease_type(size_bytes: int) -> Any:
    """Make a ctypes array type, to which `lease` can attach its finalizer.

    A finalizer on a memoryview would run too early: a slice does not keep that view alive, but only
    the array below it.
    """
    return type("SizedLease", (ctypes.c_char * size_bytes, Lease), {})


def segment_of(view: memoryview) -> Segment | None:
    """Return the segment behind a view, or None unless the view covers exactly one segment."""
    memory = view.obj
    if isinstance(memory, Lease) and view.nbytes == len(memory.segment.memory):
        return memory.segment
    return None


def segment_to_give(view: memoryview) -> Segment | None:
    """Return the segment of `allocate_to_give` that begins with this view, or None."""
    memory: Any = view.obj
    if not isinstance(memory, Lease) or memory.segment.is_lent or view.readonly:
        return None
    is_at_start = _address_of(view) == _address_of(memory.segment.memory)
    return memory.segment if is_at_start else None


def _address_of(memory: memoryview | mmap.mmap) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


def close_all(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
