"""Decides which members sit out the sums of some rounds, because they have made sums fail.

If one member disappears during a sum, the masks do not cancel, and the whole group loses that
round.

Each peer counts only the failures that it has seen itself. A member that crashes forgets its own
failures, and a failure that others report may be their own fault.

Rules kept here:
- after its second failure a member sits out 2 rounds, then 4, 8, and so on up to MAX_ROUNDS;
- a member that only gave up a sum because another member failed is not to blame;
- one failure is forgiven for every FORGIVEN_AFTER sums that a member completes in a row.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

# Both values are guesses. A member that fails only once in FORGIVEN_AFTER rounds never sits out,
# and costs the others 3 % of their rounds.
MAX_ROUNDS = 64
FORGIVEN_AFTER = 32


class SittingOut:
    """Counts the failed sums that each other member has caused."""

    def __init__(self) -> None:
        self._failures: Counter[str] = Counter()
        # By member: how many sums it has completed since its last failure or forgiveness.
        self._in_a_row: Counter[str] = Counter()
        # By member: the number of completed rounds from which it takes part again.
        self._until: dict[str, int] = {}

    def on_failure(self, blamed: Collection[str], *, round: int) -> None:
        """Count a sum that failed after `round` completed rounds against the `blamed` members."""
        for peer in blamed:
            self._failures[peer] += 1
            self._in_a_row[peer] = 0
            if self._failures[peer] > 1:
                self._until[peer] = round + min(MAX_ROUNDS, 2 ** (self._failures[peer] - 1))

    def on_sum(self, members: Collection[str]) -> None:
        """Count a completed sum for these members, and forgive a failure where that is due."""
        for peer in self._failures.keys() & members:
            self._in_a_row[peer] += 1
            if self._in_a_row[peer] == FORGIVEN_AFTER:
                self._in_a_row[peer] = 0
                self._failures -= Counter([peer])

    def after(self, round: int, blamed: Collection[str] = ()) -> set[str]:
        """Return the members that sit out the sum that follows `round` completed rounds. `blamed`
        members have caused a failure that is not counted yet, and sit out unless it is their first.
        """
        repeat_offenders = {peer for peer in blamed if self._failures[peer]}
        return repeat_offenders | {peer for peer, until in self._until.items() if round < until}
