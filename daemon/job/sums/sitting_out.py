"""Decides which members *sit out*: they are left out of the secure sums for some rounds, because
earlier sums have failed through them.

Each peer keeps its own count, from what it has seen itself: a member that crashes forgets, and
what others say of it may be their own fault. Rules kept here:
- after its second failure a member sits out 2 rounds, then 4, 8, and so on up to MAX_ROUNDS;
- a member that only gave up a sum, because of another one, is not to blame;
- one failure is forgiven for every FORGIVEN_AFTER sums that a member completes in a row.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

# Both are guesses. A member that fails once in FORGIVEN_AFTER rounds costs the others 3 %.
MAX_ROUNDS = 64
FORGIVEN_AFTER = 32


class SittingOut:
    """Counts the failed sums that each other member has caused."""

    def __init__(self) -> None:
        self._failures: Counter[str] = Counter()
        self._in_a_row: Counter[str] = Counter()
        self._until: dict[str, int] = {}  # the round of the joint model with which it returns

    def on_failure(self, blamed: Collection[str], *, round: int) -> None:
        """A sum has failed, after `round` completed rounds."""
        for peer in blamed:
            self._failures[peer] += 1
            self._in_a_row[peer] = 0
            if self._failures[peer] > 1:
                self._until[peer] = round + min(MAX_ROUNDS, 2 ** (self._failures[peer] - 1))

    def on_sum(self, members: Collection[str]) -> None:
        """These members have completed a sum."""
        for peer in self._failures.keys() & members:
            self._in_a_row[peer] += 1
            if self._in_a_row[peer] == FORGIVEN_AFTER:
                self._in_a_row[peer] = 0
                self._failures -= Counter([peer])

    def after(self, round: int, blamed: Collection[str] = ()) -> set[str]:
        """Return the members that sit out the sum that follows `round` completed rounds. `blamed`
        are the members that caused a failure which is not counted yet."""
        again = {peer for peer in blamed if self._failures[peer]}
        return again | {peer for peer, until in self._until.items() if round < until}
