"""Keeps the member table, the graphs of links and the outbox for news consistent with each other.

Changes of the table go through `Knowledge`, which updates the graphs, queues the news for the
neighbours, and reports it to the user.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from overlay.membership.broadcast import Outbox
from overlay.membership.former import Absent
from overlay.membership.neighbours import Neighbourhood
from overlay.membership.table import Change, Membership
from overlay.timing import Profile
from overlay.wire.entries import Fate, Member, MemberEntry, State
from overlay.wire.revocation import Revocation

Listener = Callable[[list[Change], float], None]


@dataclass(frozen=True, slots=True)
class Report:
    """An event for users and scripts, such as `member.joined`."""

    kind: str
    data: dict[str, Any]


class Knowledge:
    """What this peer knows of the network's members."""

    def __init__(self, table: Membership, graph: Neighbourhood, profile: Profile) -> None:
        self.table = table
        self.graph = graph  # says to which members this peer needs links
        self.outbox = Outbox(profile.flush_s)
        self.reports: list[Report] = []  # the machine empties this list after each event
        self._listener: Listener = lambda changes, now: None
        self._has_refuted = False

    def listen(self, tell: Listener) -> None:
        """Register the failure detector's function `tell(changes, now)` for the table's changes."""
        self._listener = tell

    def remember(self, members: Iterable[Member], now: float) -> None:
        """Load the member table that was stored before a restart, without forwarding it.

        Suspect members start as alive, because the accusations that would decide their suspicion
        are lost. Revoked members are skipped: only the revocations themselves exclude a member.
        """
        for member in members:
            if member.state is State.REVOKED:
                continue
            entry = member.entry
            state = member.state
            self.table.former.pop(entry.peer_id)  # or `merge` would bring it back as absent
            gone = Fate(entry.peer_id, entry.incarnation, state) if not member.is_live else None
            self.recall(entry, gone, now)

    def remember_former(self, former: Iterable[Absent], now: float) -> None:
        """Load the former members that were stored before a restart."""
        # The table keeps its former members in order, the longest absence first.
        for member, absent_s in sorted(former, key=lambda absent: -absent.absent_s):
            if self.table.get(member.entry.peer_id) is None:
                self.table.former.add(member, now - absent_s)

    def recall(self, entry: MemberEntry, gone: Fate | None, now: float) -> None:
        """Store one member without forwarding it. `gone` is its fate if it is dead or has left."""
        changes = [self.table.merge(entry, now)]
        if gone is not None:
            changes.append(self.table.judge(gone, now))
        self.graph.follow([change for change in changes if change is not None])

    def learn(self, entry: MemberEntry, source: str, now: float) -> None:
        """Merge a member's entry, and forward it if it is new."""
        change = self.table.merge(entry, now)
        if change is not None:
            self._spread_entry(change, source, now)

    def judge(self, fates: Iterable[Fate], source: str, now: float, *, tell: bool = True) -> None:
        """Apply fates to the table, and forward the new ones. `tell=False` forwards none, and is
        for fates that the other peers derive on their own.
        """
        changes = self.table.judge_many(fates, now)
        me = self.table.my_id
        # The table answers a fate of this peer itself with a new entry, so a change about this
        # peer is a refutation.
        refutations = [change for change in changes if change.entry.peer_id == me]
        others = [c for c in changes if c.entry.peer_id != me] if refutations else changes
        if refutations:  # the last one has the highest incarnation, and replaces the others
            self._has_refuted = True
            self._spread_entry(refutations[-1], source="", now=now)
        if tell:
            self.outbox.add_fates([self.table.fates[c.entry.peer_id] for c in others], source)
        self._follow(others, now)

    def acquit(self, peer: str, now: float) -> None:
        """Make a suspect or dead member alive again, without a new incarnation."""
        if (change := self.table.acquit(peer)) is not None:
            self._follow([change], now)

    def take_doubted(self) -> bool:
        """Whether this peer has had to refute a fate of itself since the last call."""
        has_refuted = self._has_refuted
        self._has_refuted = False
        return has_refuted

    def describe_me(self, now: float, **changes: Any) -> None:
        """Change this peer's own entry, and broadcast it."""
        self._spread_entry(self.table.update_me(**changes), source="", now=now)

    def revoke(self, revocation: Revocation, source: str, now: float) -> list[str] | None:
        """Exclude a member. Returns the ids of the newly excluded members, or None if the
        revocation is not new."""
        if not self.table.revocations.is_news(revocation):
            return None
        changes = self.table.revoke(revocation, now)
        self.outbox.add_revocation(revocation, source)
        self._follow(changes, now)
        excluded_peers = [change.entry.peer_id for change in changes]
        if self.table.my_id in excluded_peers:
            self.report("network.revoked", self.table.my_id, reason=revocation.reason)
        return excluded_peers

    def leave(self, now: float) -> None:
        self.outbox.add_fates([self.table.leave(now)], source="")
        self.report("member.left", self.table.my_id)

    def forget(self, now: float) -> None:
        """Remove the members that have not been live for a day (`FORGET_S`)."""
        for peer in self.table.forget(now):
            self.graph.forget(peer)

    def report(self, kind: str, peer: str, **data: Any) -> None:
        """Report an event about a member to users and scripts."""
        entry = self.table.get(peer)
        about = {"peer": peer, "name": entry.name} if entry is not None else {}
        self.reports.append(Report(kind, {**about, **data}))

    def _spread_entry(self, change: Change, source: str, now: float) -> None:
        # This peer's refutation goes to all neighbours, including the one that sent the claim.
        is_own = change.entry.peer_id == self.table.my_id
        self.outbox.add_entry(change.entry, "" if is_own else source)
        self._follow([change], now)

    def _follow(self, changes: list[Change], now: float) -> None:
        self.graph.follow(changes)
        self._listener(changes, now)
        for change in changes:
            entry, state, before = change
            # The member's state is no longer just a copy from a neighbour's table (`unchecked`).
            self.table.unchecked.discard(entry.peer_id)
            if state is before or entry.peer_id == self.table.my_id:
                continue
            if before is None:
                kind = "member.joined"
            elif state is State.ALIVE and change.appeared:
                kind = "member.returned"
            elif state is State.DEAD and self.table.has_expired(entry):
                kind = "member.expired"  # the member may still run, but needs a new certificate
            else:
                kind = _KINDS[state]
            self.reports.append(Report(kind, {"peer": entry.peer_id, "name": entry.name}))


# The usual report for each new state. ALIVE gets here only from SUSPECT.
_KINDS = {
    State.ALIVE: "member.refuted",
    State.SUSPECT: "member.suspect",
    State.DEAD: "member.dead",
    State.LEFT: "member.left",
    State.REVOKED: "member.revoked",
}
