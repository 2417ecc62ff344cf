"""The shared memory in which this program hands tensors to its daemon (`gossipd.averaging`).

New pages take three times as long to fill as used ones, so the memory is kept for the next call.

Rules kept here:
- one call uses a memory at a time, so there are as many as there were calls at the same time;
- after an exception the memory is not used again, because the daemon may still write to it;
- a forked child uses none of its parent's;
- memory is freed after IDLE_S without a call.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from gossipd.system.passed_memory import PassedMemory, new_memory

IDLE_S = 120.0  # as long as the daemon keeps its own

# The idle memories, by the timer that frees each. The thread that removes an entry owns its memory.
# A removal is atomic, so there is no lock, which a fork could copy while it is held.
_idle: dict[threading.Timer, PassedMemory] = {}


@contextmanager
def memory_with(parts: Sequence[memoryview]) -> Iterator[PassedMemory | None]:
    """Yield memory that begins with these bytes, or None if the system gives none."""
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
    """Return the memory that was used last, or a new one. Raises OSError."""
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
    except RuntimeError:  # no further thread is possible, or the program ends
        free()


def _forget_parents_memory() -> None:
    while _idle:
        _idle.popitem()[1].close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parents_memory)
