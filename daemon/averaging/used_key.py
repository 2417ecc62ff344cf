"""What a peer remembers about a key between two calls.

`callers` uses it to know for whom a call waits, and whether the members can skip the agreement on a
group by sending offers.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from daemon.job.state.average_notes import AverageAgain, AverageStep
from daemon.job.state.sum_notes import SumState


@dataclass(slots=True)
class UsedKey:
    """The last mean of one key, and the members that have called since."""

    number: int = 0  # the number of the last mean that this peer knows of
    # The members that this peer's last call admitted; None for all.
    peers: frozenset[str] | None = None
    # The kept group; None unless this peer was in the last mean.
    group: frozenset[str] | None = None
    # The members that have called since the last group was agreed.
    callers: set[str] = field(default_factory=set)
    offers: dict[str, AverageAgain] = field(default_factory=dict)  # the open offers, by member

    def advance(self, number: int, group: Iterable[str] | None = None) -> None:
        """Record that the key has had `number` means, unless a later mean is already known. `group`
        has the members of that mean if this peer was in it.
        """
        if number > self.number:
            self.number = number
            self.group = None if group is None else frozenset(group)
            # Only offers from the new kept group can still be used.
            for peer in self.offers.keys() - (self.group or ()):
                del self.offers[peer]

    def on_note(self, peer: str, note: AverageStep | AverageAgain, *, has_call: bool) -> None:
        """Record a note from an admitted member. It may arrive before this peer calls; `has_call`
        is true if this peer's call is open.

        An `AverageAgain` is an offer. An `AverageStep` wraps a note of the usual agreement.
        """
        if note.is_calling:
            self.callers.add(peer)
        if isinstance(note, AverageAgain):
            # An open call may yet make that member part of the kept group.
            if has_call or peer in (self.group or ()):
                self.offers[peer] = note
        elif isinstance(note.note, SumState):
            # The member has withdrawn its offer, or has ended its call.
            self.offers.pop(peer, None)
