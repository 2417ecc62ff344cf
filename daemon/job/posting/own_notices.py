"""Remembers which binding notices this peer has signed, to recognise one that its store has lost.

The newest notice of a topic is not enough for that. A peer that was set back may sign a newer one
before a neighbour returns the lost one.

Rules kept here:
- an entry is on the disk before its notice is sent, and survives a loss of power;
- only notices from the oldest entry on are judged. Releases up to 0.5.0 made no entries, so the
  first one is the notice that the store had before.
"""

from __future__ import annotations

import json
import zlib

from daemon.job.posting.notice_table import NoticeTable
from daemon.job.state.messages import Notice
from daemon.storage.job_store import JobStore

# Overflow rule: the oldest go. Neighbours keep only a topic's newest notice, so a few are enough.
MAX_ENTRIES = 32

Entry = tuple[int, int]  # when a notice was signed, and a checksum of what it says
BEFORE_ALL: Entry = (0, 0)


class OwnNotices:
    """Those of one job."""

    def __init__(self, store: JobStore, table: NoticeTable) -> None:
        self._store = store
        self._table = table
        self._unsaved: dict[str, list[Entry]] = {}  # by topic, while the disk is full

    def add(self, notice: Notice) -> None:
        """Remember a notice that is not in the table yet. Raises StoreFailed."""
        entries = [*self._entries(notice), _entry_of(notice)][-MAX_ENTRIES:]
        self._unsaved[notice.topic] = entries
        self._store.put({_key(notice.topic): json.dumps(entries)}, durable=True)
        del self._unsaved[notice.topic]

    def is_unknown(self, notice: Notice) -> bool:
        """Whether the store should know a notice in this peer's name, and does not."""
        if notice == self._table.get(notice.key):
            return False
        entries = self._entries(notice)
        oldest_at, _ = entries[0]
        return notice.proof.at >= oldest_at and _entry_of(notice) not in entries

    def _entries(self, notice: Notice) -> list[Entry]:
        """Return the entries on a notice's topic, the oldest first."""
        if notice.topic in self._unsaved:
            return self._unsaved[notice.topic]
        if stored := self._store.get(_key(notice.topic)):
            return [(signed_at, checksum) for signed_at, checksum in json.loads(stored)]
        last = self._table.get(notice.key)
        return [BEFORE_ALL if last is None else _entry_of(last)]


def _key(topic: str) -> str:
    return f"signed {topic}"


def _entry_of(notice: Notice) -> Entry:
    return notice.proof.at, zlib.crc32(f"{notice.run} {notice.text}".encode())
