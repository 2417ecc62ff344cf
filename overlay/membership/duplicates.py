"""Detects a second daemon with this peer's key, which happens if a data directory was copied.

This peer may receive a *foreign* entry: a member entry of itself that this process did not write.
The first can be harmless, because after a restart, other peers may remember a higher incarnation
than this peer's disk does. This peer refutes it with an incarnation that is LEAP higher. Normal
increments never get that far, and no other peer can forge an entry. So a second foreign entry at or
above the new incarnation proves that a daemon with the same key runs now, and has received the
refutation.

From then on, this peer refutes at most once in ANSWER_S. Otherwise the two daemons would refute
each other endlessly, and every refutation floods the network.
"""

from __future__ import annotations

import math

from overlay.wire.entries import MemberEntry

LEAP = 1_000_000
ANSWER_S = 60.0
# A duplicate is reported for this long after its last entry. Both daemons delay their refutations,
# so two minutes may pass between two entries of the other daemon.
KEPT_S = 3 * ANSWER_S


class Duplicate:
    """What one peer knows of a daemon with the same key."""

    def __init__(self) -> None:
        # The other daemon's entry; None until a duplicate is proved.
        self._entry: MemberEntry | None = None
        self._heard_at = -math.inf  # when that entry arrived
        self._answered_at = -math.inf  # when this peer last refuted an entry

    def hear(self, entry: MemberEntry, now: float) -> bool:
        """Handle a foreign entry whose incarnation is at least the current one. Returns whether to
        refute it now, which is always so for the first two.
        """
        is_known = self._entry is not None
        if self._answered_at > -math.inf:
            self._entry = entry
            self._heard_at = now
        if is_known and now - self._answered_at < ANSWER_S:
            return False
        self._answered_at = now
        return True

    def at(self, now: float) -> MemberEntry | None:
        """The other daemon's entry; None if none arrived within KEPT_S."""
        return self._entry if now - self._heard_at < KEPT_S else None
