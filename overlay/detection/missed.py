"""Tracks the members that do not answer this peer, and observes further members beyond them.

A member stays missed until it has a link, a new incarnation or a verdict. Usually the verdict comes
within a second. If it does not, the member's other observers may have failed too. This peer then
*passes* the member: it also observes and dials the next member on the ring, and so on until a
member answers. So two survivors walk towards each other from both ends of a gap, link up, and both
accuse every member in between.

Rules kept here:
- only this peer's own failed dials and silent links make it pass a member. Accusations by others
  never do, so false accusations cannot make their author an observer of further members;
- a member that this peer no longer observes is no longer missed;
- a passed member is not dialled again unless it is a regular neighbour. Members are passed only at
  a heartbeat, so each heartbeat adds at most six dials: two on each of the three rings.
"""

from __future__ import annotations

from collections.abc import Iterable

from overlay.membership.neighbours import MEMBERSHIP_RINGS, Neighbourhood
from overlay.membership.table import Change, Membership
from overlay.wire.messages import Accusation


class MissedMembers:
    """The members that this peer misses, and those among them that it has passed."""

    def __init__(self, table: Membership, graph: Neighbourhood, *, wait_s: float) -> None:
        """`graph` has the *regular* neighbours (`all_wanted`), and among them the ring neighbours
        (`watched`). A missed ring neighbour is passed after `wait_s`, which leaves time for a
        verdict. A member further on is passed at the next heartbeat.
        """
        self._table = table
        self._graph = graph
        self._wait_s = wait_s
        self._accusations: dict[str, Accusation] = {}  # this peer's accusations, by accused member
        # When to pass each missed member that is not passed yet.
        self._pass_at: dict[str, float] = {}
        self._passed: set[str] = set()
        # Caches for the properties of the same names; None if they must be computed again.
        self._observed: frozenset[str] | None = None
        self._sought: frozenset[str] | None = None
        self._wanted: frozenset[str] | None = None  # the set from which `_sought` was computed

    def __contains__(self, peer: str) -> bool:
        return peer in self._accusations

    @property
    def accusations(self) -> list[Accusation]:
        """This peer's accusation against each missed member."""
        return list(self._accusations.values())

    @property
    def is_alone(self) -> bool:
        """Whether this peer misses all other live members."""
        return len(self._accusations) >= self._table.live_count - 1

    @property
    def observed(self) -> frozenset[str]:
        """The members that this peer observes: its ring neighbours, and those after passed ones."""
        if not self._passed:
            return self._graph.watched
        if self._observed is None:  # observing is mutual, so these are this peer's own observers
            self._observed = self.observers(self._table.my_id)
        return self._observed

    @property
    def sought(self) -> frozenset[str]:
        """The members to keep links to: the regular neighbours, and the first member beyond each
        series of passed members. The same object is returned while nothing changes.
        """
        wanted = self._graph.all_wanted
        if not self._passed:
            return wanted
        if self._sought is None or self._wanted is not wanted:
            self._wanted = wanted
            self._sought = wanted | (self.observed - self._passed)
        return self._sought

    def observers(self, peer: str) -> frozenset[str]:
        """Return a member's observers in this peer's view. On each ring and in both directions,
        they are all live members up to and including the first member that is not passed.
        """
        beyond = self._graph.rings.up_to(peer, MEMBERSHIP_RINGS, self._table.is_live, self._passed)
        return self._graph.observers(peer) | beyond

    def add(self, accusation: Accusation, now: float) -> None:
        """This peer has accused a member that it observes."""
        peer = accusation.subject
        if peer not in self._accusations:
            self._pass_at[peer] = now + self._wait_s if peer in self._graph.watched else now
        self._accusations[peer] = accusation

    def discard(self, peer: str) -> None:
        """A member is not missed any more."""
        self._accusations.pop(peer, None)
        self._pass_at.pop(peer, None)
        if peer in self._passed:
            self._passed.remove(peer)
            self._invalidate()

    def follow(self, changes: Iterable[Change]) -> None:
        """The table has changed: forget the members that are gone or have a new incarnation."""
        if not self._accusations:
            return
        self._invalidate()
        for change in changes:
            entry = change.entry
            accusation = self._accusations.get(entry.peer_id)
            if accusation and (not change.is_live or accusation.incarnation < entry.incarnation):
                self.discard(accusation.subject)

    def beat(self, now: float) -> None:
        """A heartbeat interval has passed: pass the members that have had no verdict in time."""
        for peer in self._accusations.keys() - self.observed:
            self.discard(peer)
        for peer in [peer for peer, at in self._pass_at.items() if now >= at]:
            del self._pass_at[peer]
            self._passed.add(peer)
            self._invalidate()

    def _invalidate(self) -> None:
        self._observed = self._sought = None
