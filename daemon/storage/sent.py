"""Logs what has left this machine: which peer was given what, how much of it, and when. The owner
reads this log with `gossipctl privacy sent`.

Rules kept here:
- an entry is the sum of an hour, so that weeks of training take megabytes; nothing deletes entries;
- it has every blob that a member fetches, and every message with a figure of this peer's model or
  data (`LocalPeer.send`). What members pass on for each other is not in it;
- the entries are written every WRITE_S seconds and when the daemon ends. After `kill -9`, at most
  the last WRITE_S are missing;
- if the disk is full, they wait in memory.

Its task also reports the troubles of the database (`Store.tell`), because it runs all the time.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import trio

from daemon.storage.store import Sent, Store, StoreFailed

WRITE_S = 1.0
HOUR_S = 3600
# The kind of a further entry for each message with a mean gradient. Its bytes are in the message's.
GRADIENT = "gradient"
TICKET = "ticket "  # and its id, in place of a peer: the holder was shown a job before joining


class SentLog:
    """Collects what neighbours are given, and writes it to the store."""

    def __init__(self, store: Store, report: Callable[[str, dict[str, Any]], None]) -> None:
        self._store = store
        self._report = report
        self._waiting: dict[tuple[int, str, str, str], Sent] = {}
        self._writing = trio.Lock()

    def add(self, peer: str, run: str, what: str, *, round: int, size: int, until: int = 0) -> None:
        """A peer was given `size` bytes of a run's round, or of the rounds `until` a later one."""
        hour = int(time.time() // HOUR_S)
        self._add(Sent(hour, peer, run, what, round, max(round, until), 1, size))

    async def run(self) -> None:
        """Write until cancelled, and once more then."""
        try:
            while True:
                await trio.sleep(WRITE_S)
                await self.write()
                self._store.tell(self._report)
        finally:
            with trio.CancelScope(shield=True):
                await self.write()

    async def write(self) -> None:
        """Write what is new. If that fails, the entries are kept."""
        async with self._writing:  # so that a reader also finds what is being written
            if not self._waiting:
                return
            entries = self._waiting
            self._waiting = {}
            try:
                await self._store.in_thread(self._store.add_sent, entries.values())
            except StoreFailed:
                for entry in entries.values():
                    self._add(entry)

    def _add(self, new: Sent) -> None:
        key = new.hour, new.peer, new.run, new.what
        if (known := self._waiting.get(key)) is not None:
            new = Sent(
                *key,
                first_round=min(known.first_round, new.first_round),
                last_round=max(known.last_round, new.last_round),
                messages=known.messages + new.messages,
                bytes=known.bytes + new.bytes,
            )
        self._waiting[key] = new
