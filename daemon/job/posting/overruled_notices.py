"""Keeps the notices that do not count now, but may count later (`notice_forms`).

For example, an unbound notice about the next run cannot replace a bound one about the current run.
It counts once that next run begins.

`notice_forms.outdates` leaves at most two such notices for each member and topic. Those about
withdrawals and orders are stored, so that a restart loses no withdrawal and no stop.
"""

from __future__ import annotations

from collections.abc import Sequence

from daemon.job.posting.notice_forms import HALTS
from daemon.job.posting.notice_table import MAX_BYTES, Key, read_stored, stored_text
from daemon.job.state.messages import Notice
from daemon.storage.job_store import JobStore

STORE_KEY = "overruled_notices"


class OverruledNotices:
    """The overruled notices of one job."""

    def __init__(self) -> None:
        self.by_key: dict[Key, Sequence[Notice]] = {}
        self._text_bytes = 0
        self._is_saved = True

    def has_room_for(self, notice: Notice) -> bool:
        """Whether the texts stay within the limit of a table of notices."""
        return self._text_bytes + len(notice.text) <= MAX_BYTES

    def put(self, key: Key, notices: Sequence[Notice]) -> None:
        """Replace the overruled notices of one member and topic."""
        before = self.by_key.pop(key, ())
        if notices:
            self.by_key[key] = notices
        self._text_bytes += sum(len(notice.text) for notice in notices)
        self._text_bytes -= sum(len(notice.text) for notice in before)
        if any(notice.topic in HALTS for notice in (*before, *notices)):
            self._is_saved = False

    def restore(self, store: JobStore) -> None:
        """Add the stored notices."""
        for text in store.get(STORE_KEY).split():
            if (notice := read_stored(text)) is not None:
                self.put(notice.key, [*self.by_key.get(notice.key, ()), notice])
        self._is_saved = True

    def save(self, store: JobStore) -> None:
        """Write the changes since the last call. Raises StoreFailed."""
        if self._is_saved:
            return
        notices = [notice for of_key in self.by_key.values() for notice in of_key]
        texts = [stored_text(notice) for notice in notices if notice.topic in HALTS]
        store.put({STORE_KEY: " ".join(texts)})
        self._is_saved = True
