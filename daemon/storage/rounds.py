"""Write the rounds' metrics to the store in the background, in order, and retry if the disk is
full."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio

from daemon.storage.job_store import JobStore
from daemon.storage.store import StoreFailed

# Overflow rule: if this many rounds are waiting, the metrics of new rounds are lost, which is
# reported once.
PENDING_ROUNDS = 1000
DISK_RETRY_S = 5.0


class RoundLog:
    """Writes metrics in the background, so that training does not wait for the disk."""

    def __init__(self, store: JobStore, report: Callable[[str, dict[str, Any]], None]) -> None:
        self._store = store
        self._report = report
        self._send, self._receive = trio.open_memory_channel[tuple[str, int, dict[str, Any]]](
            PENDING_ROUNDS
        )
        self._is_losing = False

    def add(self, run: str, number: int, data: dict[str, Any]) -> None:
        """Queue a round's metrics."""
        try:
            self._send.send_nowait((run, number, data))
        except trio.WouldBlock:
            if not self._is_losing:
                reason = "metrics are lost from this round on: the disk is too slow or full"
                self._report("metrics.lost", {"round": number, "reason": reason})
            self._is_losing = True
        else:
            self._is_losing = False

    async def run(self) -> None:
        """Write until cancelled."""
        async for row in self._receive:
            await self._write(row)

    async def _write(self, row: tuple[str, int, dict[str, Any]]) -> None:
        while True:
            try:
                await self._store.in_thread(self._store.add_round, *row)
                return
            except StoreFailed:  # reported by Store.tell
                await trio.sleep(DISK_RETRY_S)
