"""Logs what has left this machine: which peer was given what, how much of it, and when.

The owner reads this log with `gossipctl privacy sent`. `daemon.job.posting.disclosures` declares
each kind.

Rules kept here:
- an entry adds up one hour for one peer, run and kind of data, so that weeks of training take only
  megabytes. Entries are never deleted;
- the log has every blob that a member fetches, and every message with a metric of this peer's model
  or data (`LocalPeer.send`). Messages that this peer only forwards for other members are not
  logged;
- the entries are written every WRITE_S seconds and when the daemon ends. After `kill -9`, at most
  the last WRITE_S are missing;
- if the disk is full, the entries wait in memory.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import trio

from daemon.storage.store import Sent, Store, StoreFailed

WRITE_S = 1.0
HOUR_S = 3600
# Followed by a ticket's id, this stands in place of a peer: the holder of that ticket was shown the
# job before joining.
TICKET = "ticket "


class SentLog:
    """Adds up the entries in memory until they are written."""

    def __init__(self, store: Store, report: Callable[[str, dict[str, Any]], None]) -> None:
        self._store = store
        self._report = report
        self._waiting: dict[tuple[int, str, str, str], Sent] = {}
        self._writing = trio.Lock()

    def add(self, peer: str, run: str, what: str, *, round: int, size: int, until: int = 0) -> None:
        """Log that `peer` was given `size` bytes of the kind `what`.

        The data belong to round `round` of a run. If `until` is higher, they may also contain the
        rounds up to `until`.
        """
        hour = int(time.time() // HOUR_S)
        self._add(Sent(hour, peer, run, what, round, max(round, until), 1, size))

    async def run(self) -> None:
        """Write the entries regularly until cancelled, and then write once more."""
        try:
            while True:
                await trio.sleep(WRITE_S)
                await self.write()
                # This task always runs, so it also reports the database's failures.
                self._store.tell(self._report)
        finally:
            with trio.CancelScope(shield=True):
                await self.write()

    async def write(self) -> None:
        """Write the new entries to the store. If that fails, they are kept for the next call."""
        # With the lock, a reader that calls `write` also finds the entries that are being written.
        async with self._writing:
            if not self._waiting:
                return
            entries = self._waiting
            self._waiting = {}
            try:
                with trio.CancelScope(shield=True):  # the entries are nowhere else now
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
