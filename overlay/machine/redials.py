"""Chooses which absent members to dial, so that a split network reunites.

Rules kept here:
- an absent member is dialled with growing pauses (`Profile.redial_absent_s`) for as long as this
  peer knows it, even after the table has dropped it (`table.former`);
- for a dead member that this peer has reached before, it uses these pauses as they are. For any
  other absent member, n live members share the dials, so each waits n times as long. Its address
  may now belong to an unrelated host, and a member that has left dials by itself when it starts;
- at most two members are dialled every `heal_s`, however many are absent. The first is the member
  that went last, so that a new split heals soon. The second is the most overdue member, so that
  each member is dialled eventually;
- after a start, each absent member is dialled once more, FIRST_DIALS at a time, because this peer
  may have a new address that none of them knows;
- absent relay-only members are dialled every `heal_s` by about one live member, and by each peer
  without links, because a relay cannot dial the members that need it.
"""

from __future__ import annotations

import random

from overlay.addresses import NOWHERE
from overlay.membership.table import Membership
from overlay.timing import Profile
from overlay.wire.entries import Member, State

# The dials of an absent member are spread over at most this many members, because perhaps only one
# of them can reach it.
MAX_SHARERS = 32
FIRST_DIALS = 8


class Redials:
    """When this peer has dialled each absent member."""

    def __init__(self, table: Membership, profile: Profile, rng: random.Random) -> None:
        self._table = table
        self._profile = profile
        self._rng = rng
        self._reached: set[str] = set()  # members that this peer has dialled with success
        self._dialled_at: dict[str, float] = {}
        # The members that were not dialled since the start, with the longest absence first.
        self._undialled: list[str] = []

    def start(self) -> None:
        """Schedule the first dials, after the stored members have been loaded."""
        self._undialled = [m.entry.peer_id for m, _ in self._table.absent() if _may_listen(m)]

    def reached(self, peer: str) -> None:
        """This peer has dialled a member directly, with success."""
        self._reached.add(peer)

    def choose(self, now: float, *, alone: bool) -> list[str]:
        """Return the absent members to dial now. Call this every `heal_s`. `alone` is true if this
        peer has no link.
        """
        table = self._table
        self._reached = {p for p in self._reached if table.get(p) or p in table.former}
        first = [peer for peer in self._undialled[-FIRST_DIALS:] if not table.is_live(peer)]
        del self._undialled[-FIRST_DIALS:]
        chosen = [*first, *self._choose_members(now), *self._choose_relays(alone=alone)]
        return list(dict.fromkeys(chosen))

    def _choose_members(self, now: float) -> list[str]:
        # Build `_dialled_at` anew, which drops the members that are no longer absent.
        last_dials = self._dialled_at
        self._dialled_at = {}
        due_at = {}
        for member, since in self._table.absent():
            peer = member.entry.peer_id
            if not _may_listen(member):
                continue
            wait_s = self._wait_s(member, now - since)
            # For a newly absent member, pretend that the last dial was at a random time. Otherwise
            # all live members would dial it at once.
            if peer not in last_dials:
                last_dials[peer] = now - self._rng.uniform(0, wait_s)
            self._dialled_at[peer] = last_dials[peer]
            due_at[peer] = last_dials[peer] + wait_s
        # Include the members that are due within `heal_s`, because the next call may come up to 1.5
        # times `heal_s` later.
        due = [peer for peer, at in due_at.items() if at <= now + self._profile.heal_s]
        if not due:
            return []
        # `due` has the longest absence first.
        chosen = [due[-1], min(due, key=due_at.__getitem__)]
        for peer in chosen:
            self._dialled_at[peer] = now
        return chosen

    def _wait_s(self, member: Member, absent_s: float) -> float:
        wait_s = self._profile.redial_absent_s(absent_s)
        if member.state is State.DEAD and member.entry.peer_id in self._reached:
            return wait_s
        return wait_s * min(self._table.live_count, MAX_SHARERS)

    def _choose_relays(self, *, alone: bool) -> list[str]:
        table = self._table
        absent = [p for p in sorted(table.relays) if table.state(p) in (State.DEAD, State.LEFT)]
        if absent and (alone or self._rng.random() * table.live_count < 1):
            return absent
        return []


def _may_listen(member: Member) -> bool:
    """Check whether a dial could reach an absent member. A member that has left and had no
    listening port cannot be reached. A dead member without a port may still have a relay.
    """
    return member.state is State.DEAD or NOWHERE not in member.entry.addresses
