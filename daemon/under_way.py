"""Counts work that a stop should let finish, such as an export."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import trio


class UnderWay:
    """The blocks of `holding` that have not ended."""

    def __init__(self) -> None:
        self._endings: set[trio.Event] = set()

    def __bool__(self) -> bool:
        return bool(self._endings)

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Make `wait` wait for this block."""
        has_ended = trio.Event()
        self._endings.add(has_ended)
        try:
            yield
        finally:
            self._endings.remove(has_ended)
            has_ended.set()

    async def wait(self, limit_s: float) -> None:
        """Wait for the blocks that are under way now, but for at most `limit_s`."""
        with trio.move_on_after(limit_s):
            for has_ended in list(self._endings):
                await has_ended.wait()
