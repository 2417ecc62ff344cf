"""Writes the metrics of training rounds to the store, in the background and in order.

Rules kept here:
- each write is followed by a pause of WRITE_S, so that very short rounds share one transaction. A
  transaction would cost a tenth of such a round;
- saving a checkpoint ends that pause (`hurry`). So `kill -9` loses at most the rounds of the last
  WRITE_S seconds, and only rounds whose training is lost too;
- code that reads the metrics calls `write` first, so that it finds all rounds;
- if the disk is full, the rounds wait in memory.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import trio

from daemon.storage.job_store import JobStore
from daemon.storage.store import Round, StoreFailed

# Overflow rule: if this many rounds are waiting, the metrics of new rounds are dropped. That is
# reported once.
PENDING_ROUNDS = 1000
WRITE_S = 0.5
DISK_RETRY_S = 5.0


class RoundLog:
    """Queues the metrics, so that training does not wait for the disk."""

    def __init__(self, store: JobStore, report: Callable[[str, dict[str, Any]], None]) -> None:
        self._store = store
        self._report = report
        # The queued rounds, including the rounds that are being written.
        self._waiting: list[Round] = []
        self._writing = trio.Lock()
        self._added = trio.lowlevel.ParkingLot()
        self._pause = trio.CancelScope()
        self._is_losing = False

    def add(self, run: str, number: int, data: dict[str, Any], *, ago_s: float = 0.0) -> None:
        """Queue the metrics of round `number` of a training run, which has ended `ago_s` ago."""
        is_full = len(self._waiting) >= PENDING_ROUNDS
        if not is_full:
            self._waiting.append(Round(time.time() - ago_s, run, number, data))
            self._added.unpark()
        elif not self._is_losing:
            reason = "metrics are lost from this round on: the disk is too slow or full"
            self._report("metrics.lost", {"round": number, "reason": reason})
        self._is_losing = is_full
        if len(self._waiting) > PENDING_ROUNDS // 2:
            self.hurry()

    async def forget(self, run: str, *, after: int) -> None:
        """Delete the metrics of later rounds, whose training is lost."""
        await self.write()
        with suppress(StoreFailed):  # `Store.tell` reports the failure
            await self._store.in_thread(self._store.forget_rounds, run, after)

    def hurry(self) -> None:
        """End the current pause, so that the queued rounds are written at once."""
        self._pause.cancel()

    async def run(self) -> None:
        """Write the queued rounds until cancelled, and then write once more."""
        try:
            while True:
                while not self._waiting:
                    await self._added.park()
                # Create the scope before the write, because `hurry` may be called during the write.
                self._pause = trio.CancelScope()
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
                except StoreFailed:  # `Store.tell` reports the failure
                    return False
                del self._waiting[: len(rounds)]
        return True
