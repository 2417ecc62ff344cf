"""What all data links of a peer share: the owner's bandwidth limits, threads and memory."""

from __future__ import annotations

import mmap
import sys
import time
from collections.abc import Callable

import trio

# After a pause, a limited connection may transfer at once the bytes of this many seconds.
BURST_S = 0.1
# Less than one packet is not sent, to save work.
MIN_BYTES = 1500
# A control link and a data link between every two of 32 members are 992 connections. The rest is
# for further members, and for connections that have been replaced but have not ended yet.
RELAYED = 1280


class Bandwidth:
    """A limit in bytes per second, as a token bucket. `bytes_per_s` is 0 for no limit.

    Tasks and threads may use it at the same time. It has no lock, but stays exact enough.
    """

    def __init__(self, clock: Callable[[], float] = time.perf_counter) -> None:
        self.bytes_per_s = 0.0
        self._clock = clock
        self._left = 0.0  # the bytes in the bucket
        self._at = clock()  # when the bucket was last refilled

    def take(self, wanted: int) -> int:
        """Take up to `wanted` bytes from the bucket. Returns how many may be transferred now."""
        if not self.bytes_per_s:
            return wanted
        now = self._clock()
        capacity = max(2 * MIN_BYTES, BURST_S * self.bytes_per_s)
        self._left = min(capacity, self._left + (now - self._at) * self.bytes_per_s)
        self._at = now
        taken = min(wanted, int(self._left))
        if taken < min(wanted, MIN_BYTES):
            return 0
        self._left -= taken
        return taken

    def put_back(self, count: int) -> None:
        """Return bytes to the bucket that were taken but not transferred."""
        if self.bytes_per_s:
            self._left += count

    async def pay(self, count: int) -> None:
        """Wait until `count` bytes may be transferred, and take them from the bucket."""
        while count > 0:
            taken = self.take(count)
            count -= taken
            if not taken:
                await trio.sleep(self.wait_s)

    @property
    def wait_s(self) -> float:
        """How long to wait after `take` has returned 0."""
        return MIN_BYTES / self.bytes_per_s if self.bytes_per_s else 0.0


Allocate = Callable[[int, str, str], memoryview]
"""`allocate(size_bytes, scope, stream)` returns writable memory, with any content, for received
data. The scope says to which job the data belong, and the stream what they are.
"""


def new_memory(size_bytes: int, scope: str, stream: str) -> memoryview:
    """Allocate memory with mmap. A bytearray would be slower, because it first writes zeros to all
    of it.
    """
    return memoryview(mmap.mmap(-1, size_bytes) if size_bytes else bytearray())


def let_tasks_run_soon() -> None:
    """Let the event loop take Python's global lock (GIL) from a busy thread after half a
    millisecond instead of five. The loop needs the GIL several times to handle one heartbeat.
    """
    sys.setswitchinterval(0.0005)


class Resources:
    """The shared resources of one peer.

    Only one thread reads and one thread writes at a time, because more threads would delay
    heartbeats.
    """

    def __init__(self, allocate: Allocate = new_memory) -> None:
        self.allocate = allocate
        self.upload = Bandwidth()
        self.download = Bandwidth()
        self.relayed = RELAYED  # the most connections that this peer relays for others at a time
        self.reading = trio.CapacityLimiter(1)
        self.writing = trio.CapacityLimiter(1)
