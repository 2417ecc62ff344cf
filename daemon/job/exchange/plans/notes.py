"""Keeps the members' `Conditions`, and ignores those whose round is impossible. No I/O.

A note's `round` is the last round of its sender's turn, which is also the number of the exchange.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import combinations
from typing import TypeVar

from daemon.job.state.messages import Conditions
from learner.job.member_state import MemberState, Witness
from learner.job.planning import Owner
from overlay.identity.ids import short

T = TypeVar("T")


class Notes:
    """The notes of one run."""

    def __init__(self, *, rounds: int) -> None:
        self._rounds = rounds
        self.own: Conditions | None = None  # as they were sent last
        self.newest: dict[str, Conditions] = {}  # by neighbour
        self.impossible: set[str] = set()  # the senders whose newest note has an impossible round
        # Notes whose senders have sent one for a later exchange. They still count for their own.
        self._earlier: dict[str, Conditions] = {}
        # The members that are known to use a plan: they have sent a note since their last restart.
        self.with_plan: set[str] = set()

    def add_missed(self, peer: str, note: Conditions, *, completed: int) -> None:
        """Like `add`, for a note that has arrived earlier. It replaces none, and blames no peer."""
        if not self.has_heard(peer) and self._is_possible(note, completed):
            self.newest[peer] = note
            self.with_plan.add(peer)

    def has_heard(self, peer: str) -> bool:
        """Whether a neighbour has sent any note over its present link."""
        return peer in self.newest or peer in self.impossible

    def add(self, peer: str, note: Conditions, *, completed: int) -> None:
        """Keep the newest note of a neighbour that is known to have `completed` rounds."""
        self.with_plan.add(peer)
        if peer in self.newest and self.newest[peer].round < note.round:
            self._earlier[peer] = self.newest[peer]
        if self._is_possible(note, completed):
            self.impossible.discard(peer)
            self.newest[peer] = note
        else:
            self.impossible.add(peer)
            self.newest.pop(peer, None)

    def _is_possible(self, note: Conditions, completed: int) -> bool:
        """Whether the note's exchange is at most one turn after its sender's completed rounds."""
        # The view may be one round behind, because it takes an announced round as completed only
        # when the next one is announced. Hence the + 1.
        return completed <= note.round <= min(self._rounds, completed + 1 + note.span)

    def forget(self, peer: str) -> None:
        """Stop expecting a neighbour that is gone or has restarted."""
        self.impossible.discard(peer)
        self.newest.pop(peer, None)

    def end_turn(self, number: int) -> None:
        """Drop the `_earlier` notes of the exchanges up to `number`, which are over."""
        self._earlier = {peer: note for peer, note in self._earlier.items() if note.round > number}

    def exchange_of(self, peer: str) -> int:
        """Return the number of a neighbour's next exchange; 0 if that is not known."""
        return self.newest[peer].round if peer in self.newest else 0

    def lacks_kernels(self, peer: str) -> bool:
        """Whether a neighbour has said that it cannot compress."""
        return peer in self.newest and self.newest[peer].lacks_kernels

    def of_exchange(self, number: int) -> dict[str, Conditions]:
        """Return all notes for an exchange."""
        return {
            peer: note
            for peer, note in (*self._earlier.items(), *self.newest.items())
            if note.round == number
        }

    def most_common(self, partners: Iterable[str], *, from_round: int) -> Conditions | None:
        """Return a note of the exchange that most of these partners have next, from `from_round`
        on. In a tie, the later exchange wins."""
        notes = [self.newest[peer] for peer in partners if self.exchange_of(peer) >= from_round]
        counts = Counter(note.round for note in notes)
        return max(notes, key=lambda note: (counts[note.round], note.round), default=None)


def state_in(note: Conditions, members: Collection[str]) -> MemberState:
    """Convert a note to the planner's input. Expand its shortened ids to those of the `members`."""
    ids = {short(member): member for member in members}

    def by_id(values: Mapping[str, T]) -> dict[str, T]:
        return {ids[name]: value for name, value in values.items() if name in ids}

    return MemberState(
        note.round,
        note.overlap,
        note.base,
        note.group,
        note.follows_plan,
        by_id(note.copies),
        note.wants_copies,
        Owner(note.steps_s, note.work_s, whole_work_s=note.whole_work_s),
        by_id(note.rates),
        note.lacks_kernels,
        # An unknown partner keeps its short id. If it were dropped, this peer could find two sets
        # equal that differ at other peers.
        frozenset(ids.get(name, name) for name in note.partners),
        note.wants_whole,
        bool(note.unlinked),
        Witness(note.max_s, note.min_rate),
        note.latency_s,
        note.max_partners,
        note.training,
    )


def unlinked_pairs(
    notes: Mapping[str, Conditions], *, me: str, overdue: Collection[str]
) -> list[tuple[str, str]]:
    """Return the pairs of members that both train, but have no link to each other.

    `overdue` are the members whose link to this peer is overdue. It has no notes from them, so
    they count as training if another member's note names them as a partner.
    """
    training = {name for note in notes.values() for name in note.partners}
    pairs = [(me, peer) for peer in sorted(overdue) if short(peer) in training]
    for first, second in combinations(sorted(notes.keys() - {me}), 2):
        if short(second) in notes[first].unlinked and short(first) in notes[second].unlinked:
            pairs.append((first, second))
    return pairs
