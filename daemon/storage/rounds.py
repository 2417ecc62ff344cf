"""Write the rounds' metrics to the store in the background, in order.

Rules kept here:
- a round is written at once, unless another was written in the last WRITE_S. So short rounds share
  a transaction, which costs as much as a tenth of such a round;
- a checkpoint ends that pause. So after `kill -9`, at most the last WRITE_S are missing, of rounds
  whose training is lost too;
- readers call `write` first, and then find all rounds;
- if the disk is full, the rounds wait in memory.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import trio

from daemon.storage.job_store import JobStore
from daemon.storage.store import Round, StoreFailed

# Overflow rule: if this many rounds are waiting, the metrics of new rounds are lost, which is
# reported once.
PENDING_ROUNDS = 1000
WRITE_S = 0.5
DISK_RETRY_S = 5.0


class RoundLog:
    """Writes metrics in the background, so that training does not wait for the disk."""

    def __init__(self, store: JobStore, report: Callable[[str, dict[str, Any]], None]) -> None:
        self._store = store
        self._report = report
        self._waiting: list[Round] = []  # including those that are being written
        self._writing = trio.Lock()
        self._added = trio.lowlevel.ParkingLot()
        self._pause = trio.CancelScope()
        self._is_losing = False

    def add(self, run: str, number: int, data: dict[str, Any]) -> None:
        """Queue a round's metrics."""
        is_full = len(self._waiting) >= PENDING_ROUNDS
        if not is_full:
            self._waiting.append(Round(time.time(), run, number, data))
            self._added.unpark()
        elif not self._is_losing:
            reason = "metrics are lost from this round on: the disk is too slow or full"
            self._report("metrics.lost", {"round": number, "reason": reason})
        self._is_losing = is_full
        if len(self._waiting) > PENDING_ROUNDS // 2:
            self.hurry()

    def hurry(self) -> None:
        """Have the queued rounds written without a pause."""
        self._pause.cancel()

    async def run(self) -> None:
        """Write until cancelled, and once more then."""
        try:
            while True:
                while not self._waiting:
                    await self._added.park()
                self._pause = trio.CancelScope()  # before the write, during which `hurry` may come
                if not await self.write():
                    await trio.sleep(DISK_RETRY_S)
                    continue
                with self._pause:
                    await trio.sleep(WRITE_S)
        finally:
            with trio.CancelScope(shield=True):
                await self.write()

    async def write(self) -> bool:
        """Write the queued rounds. Returns False if that failed; they stay queued then."""
        async with self._writing:
            if rounds := self._waiting.copy():
                try:
                    await self._store.in_thread(self._store.add_rounds, rounds)
                except StoreFailed:  # reported by Store.tell
                    return False
                del self._waiting[: len(rounds)]
        return True
