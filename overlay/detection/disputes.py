"""Settles *disputes*: members that are dead in one peer's table, and live in a neighbour's.

Normally, accusations decide whether a member is dead (`detector`). But after a large failure, a
long network split or a restart with an old table, peers disagree about who observes whom. Then the
same accusations convince one peer and not the next, and each comparison of their tables shows the
difference again. So this peer dials such a member, and the result decides.

The caller reports differences with `dead_elsewhere` and `live_elsewhere`, dials the members of
`take_looks`, and reports each result with `found` or `not_found`.

Rules kept here:
- a dispute is first left alone for the longest suspicion timeout, in which new accusations or a
  refutation may end it. After that time it is *overdue*, and this peer dials the member;
- a death in a neighbour's table is accepted if it has two votes, and this peer's dial fails too;
- a death in this peer's table ends when a link to the member opens;
- a wrong verdict suggests that this peer was cut off, if the verdict had few votes or most
  members are dead here. The peer then withdraws all verdicts that a neighbour's table contradicts.
  Otherwise each of those members would need a dial, or would flood the network with a refutation.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from overlay.membership.table import Change
from overlay.membership.view import Knowledge
from overlay.timing import Profile
from overlay.wire.entries import AGREEING, MAX_VOTES, Fate, MemberEntry, State

# After a wrong verdict, the neighbours' tables overrule this peer's other verdicts for this many
# heartbeats. Tables are compared every two to six heartbeats, and the neighbours may have been cut
# off too.
OVERRULED_BEATS = 30


class Disputes:
    """The differences about life and death between this peer's table and its neighbours'."""

    def __init__(self, known: Knowledge, profile: Profile) -> None:
        """`known` has this peer's table, and applies changes to it."""
        self._known = known
        self._table = known.table
        self._profile = profile
        # For members that are live here and dead elsewhere: their fate, with all votes seen so far.
        self._deaths_elsewhere: dict[str, Fate] = {}
        self._since: dict[str, float] = {}  # by member: when its dispute began
        self._to_dial: list[str] = []
        # Until this time, the neighbours' tables overrule this peer's verdicts (see `found`).
        self._overruled_until = -math.inf

    def dead_elsewhere(self, fate: Fate, now: float) -> None:
        """Note that a neighbour's table has a member as dead."""
        peer = fate.peer_id
        entry = self._table.live_entry(peer)
        # There is no dispute if the member is not live here, or has refuted this fate since.
        if entry is None or fate.incarnation < entry.incarnation:
            return
        # Collect the votes from all neighbours' tables, one for each observer.
        earlier = self._deaths_elsewhere[peer].votes if peer in self._deaths_elsewhere else ()
        votes = {vote.observer: vote for vote in (*earlier, *fate.votes)}
        self._deaths_elsewhere[peer] = Fate(
            peer, fate.incarnation, State.DEAD, tuple(votes.values())[:MAX_VOTES]
        )
        # A death with fewer than AGREEING (two) votes is never accepted, so it needs no dial.
        if len(votes) >= AGREEING:
            self._dial_if_overdue(peer, now)

    def live_elsewhere(self, entry: MemberEntry, now: float) -> None:
        """Note that a neighbour's table has a member as live."""
        peer = entry.peer_id
        fate = self._table.fate(peer)
        # There is a dispute only if the member is dead here, in the same incarnation.
        if fate is None or fate.state is not State.DEAD or entry.incarnation != fate.incarnation:
            return
        if now < self._overruled_until:
            self._known.acquit(peer, now)  # withdraws the verdict: the member is alive again
        else:
            self._dial_if_overdue(peer, now)

    def take_looks(self) -> list[str]:
        """Return the members that this peer shall dial now, and empty that list."""
        looks = self._to_dial
        self._to_dial = []
        return looks

    def not_found(self, peer: str, now: float) -> None:
        """Note that a dial of a member has failed, which may settle its dispute."""
        # `unchecked` has the deaths that this peer has only copied from another table, and so does
        # not vote for. Now that its own dial has failed, it may vote for this one.
        self._table.unchecked.discard(peer)
        if not self._is_overdue(peer, now):
            return
        del self._since[peer]
        fate = self._deaths_elsewhere.get(peer)
        if fate is not None and len(fate.votes) >= AGREEING:
            # Enter the death into this peer's table, without spreading it to others.
            self._known.judge([fate], "", now, tell=False)

    def found(self, peer: str, now: float) -> Fate | None:
        """Note that a link to a member is up. Returns the fate that the member has to refute, if
        any.

        A member refutes a fate with the votes of two other peers, and so becomes alive in all
        tables at once. This peer withdraws a fate by itself only if it has too few votes for that,
        or if the dispute is overdue.
        """
        here = self._table.fate(peer)
        elsewhere = self._deaths_elsewhere.get(peer)
        is_overdue = self._is_overdue(peer, now)
        self._end(peer)
        # The member is alive here. It only has to refute a death in other tables, if there is one.
        if here is None:
            return elsewhere
        is_refutable = len({vote.observer for vote in here.votes} - {self._table.my_id}) >= AGREEING
        # This peer was probably cut off, so its other verdicts are wrong too (see the last rule).
        if here.state is State.DEAD and (not is_refutable or self._are_most_dead()):
            self._overruled_until = now + OVERRULED_BEATS * self._profile.heartbeat_s
        if not is_refutable or is_overdue:
            self._known.acquit(peer, now)
        return here

    def follow(self, changes: Iterable[Change]) -> None:
        """The table has changed: a death, a return or a new incarnation ends a dispute."""
        if self._deaths_elsewhere or self._since:
            for change in changes:
                if change.state is not State.SUSPECT:
                    self._end(change.entry.peer_id)

    def _end(self, peer: str) -> None:
        self._deaths_elsewhere.pop(peer, None)
        self._since.pop(peer, None)

    def _dial_if_overdue(self, peer: str, now: float) -> None:
        self._since.setdefault(peer, now)
        if self._is_overdue(peer, now):
            self._to_dial.append(peer)

    def _is_overdue(self, peer: str, now: float) -> bool:
        return now - self._since.get(peer, now) > self._profile.suspicion_longest_s

    def _are_most_dead(self) -> bool:
        dead = sum(fate.state is State.DEAD for fate in self._table.fates.values())
        return dead > self._table.live_count
