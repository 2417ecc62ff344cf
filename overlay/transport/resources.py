"""What all data links of a peer share: the owner's limits of bandwidth, threads and memory."""

from __future__ import annotations

import mmap
import sys
import time
from collections.abc import Callable

import trio

# A limited connection may send so much time's worth at once.
BURST_S = 0.1
# Less than one packet is not sent, to save work.
MIN_BYTES = 1500


class Bandwidth:
    """A limit in bytes per second (token bucket), 0 for none. Tasks and threads may use it at the
    same time; it is then exact enough."""

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self.bytes_per_s = 0.0
        self._clock = clock
        self._left = 0.0
        self._at = clock()

    def take(self, wanted: int) -> int:
        """How many of the `wanted` bytes may be transferred now."""
        if not self.bytes_per_s:
            return wanted
        now = self._clock()
        most = max(2 * MIN_BYTES, BURST_S * self.bytes_per_s)
        self._left = min(most, self._left + (now - self._at) * self.bytes_per_s)
        self._at = now
        taken = min(wanted, int(self._left))
        if taken < min(wanted, MIN_BYTES):
            return 0
        self._left -= taken
        return taken

    def put_back(self, count: int) -> None:
        """Bytes that were taken and not transferred."""
        if self.bytes_per_s:
            self._left += count

    async def pay(self, count: int) -> None:
        """Wait until so many bytes may be transferred."""
        while count > 0:
            taken = self.take(count)
            count -= taken
            if not taken:
                await trio.sleep(self.wait_s)

    @property
    def wait_s(self) -> float:
        """How long to wait after `take` has returned 0."""
        return MIN_BYTES / self.bytes_per_s if self.bytes_per_s else 0.0


Allocate = Callable[[int, str], memoryview]
"""Returns writable memory for so many bytes of a scope (`Want`), which may hold anything."""


def new_memory(size_bytes: int, scope: str) -> memoryview:
    """Memory from the kernel. A bytearray would write zeros to all of it first."""
    return memoryview(mmap.mmap(-1, size_bytes) if size_bytes else bytearray())


def let_tasks_run_soon() -> None:
    """Let the event loop take the interpreter's lock from a thread that moves data after half a
    millisecond instead of five: it takes the lock several times to handle a heartbeat."""
    sys.setswitchinterval(0.0005)


class Resources:
    """`allocate` gives the memory for received data. One thread reads and one writes at a time:
    more would delay heartbeats."""

    def __init__(self, allocate: Allocate = new_memory) -> None:
        self.allocate = allocate
        self.upload = Bandwidth()
        self.download = Bandwidth()
        self.relayed = 256  # connections between other members at a time
        self.reading = trio.CapacityLimiter(1)
        self.writing = trio.CapacityLimiter(1)
