"""Tells how long a sum has waited for other members' steps, as opposed to their lines. No I/O.

The members do not begin a turn together: each begins when its own slices have arrived. A member
that begins late also ends late, but the cause of that is a transfer. So only the part of a wait by
which a member's steps took longer than this peer's is blamed on these steps.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from daemon.job.state.sum_notes import SumState


@dataclass(frozen=True, slots=True)
class _Turn:
    """A member's turn, as its standings have shown it to this peer."""

    ended_at: float
    late_s: float  # how much later than this peer it has begun; negative if earlier


class PartnerTimes:
    """The times at which the members begin and end their turns."""

    def __init__(self) -> None:
        self._own_began_at = 0.0
        self._began_at: dict[str, float] = {}
        self._ended_at: dict[str, float] = {}
        # The turns whose updates are in the last sum. A quick member may end its next turn before
        # that sum is complete here.
        self._summed: dict[str, _Turn] = {}

    def on_own_turn(self, now: float) -> None:
        """Record that this peer can begin a turn."""
        self._own_began_at = now

    def on_standing(self, peer: str, old: SumState | None, new: SumState, now: float) -> None:
        """Record a member's standing. `old` is its last one, which a heartbeat repeats."""
        old_ready = old.ready if old else None
        has_dropped_update = old_ready is not None and new.ready != old_ready
        if old is None or new.joint != old.joint or has_dropped_update:
            self._began_at[peer] = now
        if new.ready is not None and new.ready != old_ready:
            self._ended_at[peer] = now

    def on_masked(self, members: Collection[str]) -> None:
        """Keep the turns of a sum's members."""
        self._summed = {
            peer: _Turn(self._ended_at[peer], self._began_at[peer] - self._own_began_at)
            for peer in members
            if peer in self._ended_at
        }

    def forget(self, peer: str) -> None:
        """Forget a member that is gone."""
        self._began_at.pop(peer, None)
        self._ended_at.pop(peer, None)

    def ready_times(self) -> dict[str, float]:
        """Return when each other member of the last sum would have ended its steps, had it begun
        no later than this peer."""
        return {peer: turn.ended_at - max(0.0, turn.late_s) for peer, turn in self._summed.items()}

    def early_s(self, own_ended_at: float) -> float:
        """Return for how long more than half of the last sum's other members have waited for this
        peer's steps. A head start of theirs does not count."""
        waits_s = sorted(
            (
                own_ended_at - turn.ended_at + min(0.0, turn.late_s)
                for turn in self._summed.values()
            ),
            reverse=True,
        )
        # With the longest first, the middle entry is the time for which a majority has waited.
        return max(0.0, waits_s[len(waits_s) // 2]) if waits_s else 0.0
