"""A pool of shared memory blocks, in which `gossipd.averaging` passes tensors to the daemon.

New pages take three times as long to fill as used pages, so a block is kept for the next call.

Rules kept here:
- a block is used by one call at a time, so the pool grows to the number of concurrent calls;
- after an exception, a block is not used again, because the daemon may still write to it;
- a forked child uses none of its parent's blocks;
- a block is freed after IDLE_S without a call.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from gossipd.system.passed_memory import PassedMemory, new_memory

IDLE_S = 120.0  # the daemon keeps its own buffers equally long

# The idle blocks, by the timer that will free each. The thread that removes an entry owns that
# block. Removal from a dict is atomic, so no lock is needed. A lock would be unsafe, because a fork
# could copy it while it is held.
_idle: dict[threading.Timer, PassedMemory] = {}


@contextmanager
def memory_with(parts: Sequence[memoryview]) -> Iterator[PassedMemory | None]:
    """Yield a block of shared memory that begins with the bytes of `parts`, or None if the system
    provides no such memory.
    """
    try:
        memory = _take()
    except OSError:
        memory = None
    if memory is None:
        yield None
        return
    is_reusable = False
    try:
        is_filled = _fill(memory, parts)
        yield memory if is_filled else None
        is_reusable = is_filled
    finally:
        if is_reusable:
            _keep(memory)
        else:
            memory.free()


def _take() -> PassedMemory:
    """Take the most recently used block, or create one. Raises OSError."""
    try:
        timer, memory = _idle.popitem()
    except KeyError:
        return new_memory()
    timer.cancel()
    return memory


def _fill(memory: PassedMemory, parts: Sequence[memoryview]) -> bool:
    try:
        memory.write(parts)
    except OSError:  # such as a limit on the size of files
        return False
    return True


def _keep(memory: PassedMemory) -> None:

    def free() -> None:
        if _idle.pop(timer, None) is not None:
            memory.free()

    timer = threading.Timer(IDLE_S, free)
    timer.daemon = True
    _idle[timer] = memory
    try:
        timer.start()
    except RuntimeError:  # no further thread can be started, or the program is ending
        free()


def _forget_parents_memory() -> None:
    while _idle:
        _idle.popitem()[1].close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parents_memory)
