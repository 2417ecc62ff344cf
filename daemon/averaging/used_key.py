"""Holds what a peer remembers of a key of `average` between its calls: how many means the key has
had, and the members of the last one.

The members of a key's last mean are its *kept group*. A call waits only for them, and for the
members that have called since. If there are no others, it needs no agreement (`callers`).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from daemon.job.state.average_notes import AverageAgain, AverageStep
from daemon.job.state.sum_notes import SumState


@dataclass(slots=True)
class UsedKey:
    """The memory of one key. `group` is the kept group; None unless this peer was in the last
    mean."""

    number: int = 0  # of the last mean that this peer knows of
    peers: frozenset[str] | None = None  # whom its last call has admitted
    group: frozenset[str] | None = None
    callers: set[str] = field(default_factory=set)  # since the last group was agreed
    offers: dict[str, AverageAgain] = field(default_factory=dict)  # by member

    def advance(self, number: int, group: Iterable[str] | None = None) -> None:
        """Record that the key has had `number` means, unless a later one is known."""
        if number > self.number:
            self.number = number
            self.group = None if group is None else frozenset(group)
            for peer in self.offers.keys() - (self.group or ()):
                del self.offers[peer]

    def on_note(self, peer: str, note: AverageStep | AverageAgain, *, has_call: bool) -> None:
        """Record an admitted member's note, which may arrive before this peer calls."""
        if note.is_calling:
            self.callers.add(peer)
        if isinstance(note, AverageAgain):
            if has_call or peer in (self.group or ()):  # an open call may add it to the group
                self.offers[peer] = note
        elif isinstance(note.note, SumState):
            self.offers.pop(peer, None)  # it has withdrawn its offer, or has ended its call
