"""Remembers which binding notices this peer has signed, to detect a restore from a snapshot.

Neighbours send a peer's binding notices back to it. If the store does not know such a notice, the
store has gone back in time.

It is not enough to compare with the newest notice on the topic: a restored peer may sign a newer
notice before a neighbour returns the lost notice. So this module keeps a list of `Entry` values for
each topic.

Rules kept here:
- an entry is on the disk before its notice is sent, and survives a loss of power;
- a notice that is older than the oldest entry never counts as lost. Releases up to 0.5.0 made no
  entries, so the list begins with the notice that the store had before the first entry was made.
"""

from __future__ import annotations

import json
import zlib

from daemon.job.posting.notice_table import NoticeTable
from daemon.job.state.messages import Notice
from daemon.storage.job_store import JobStore

# Overflow rule: the oldest entries are dropped. Neighbours keep only a topic's newest notice, so a
# few entries are enough.
MAX_ENTRIES = 32

Entry = tuple[int, int]  # when a notice was signed, and a checksum of what it says
# The first entry on a topic on which this peer has not signed anything yet.
BEFORE_ALL: Entry = (0, 0)


class OwnNotices:
    """The lists of this peer's binding notices in one job."""

    def __init__(self, store: JobStore, table: NoticeTable) -> None:
        self._store = store
        self._table = table
        # By topic: the entries that could not be stored, because the disk is full.
        self._unsaved: dict[str, list[Entry]] = {}

    def add(self, notice: Notice) -> None:
        """Store an entry for a new notice. Call this before the notice is added to the table.
        Raises StoreFailed.
        """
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
        """Return the entries on a notice's topic, the oldest first. The list is never empty."""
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
