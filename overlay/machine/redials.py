"""Chooses which absent members to dial. Without these dials, a split network would never reunite.

Rules kept here:
- a member that is dead, has left or is a former member is dialled ever more rarely, but for as long
  as this peer knows it (`Profile.redial_absent_s`);
- each peer dials at that rate only the dead members that it has reached before. For any other
  absent member, that is the rate of all live members together: its address may now belong to an
  unrelated host, and a member that has left dials by itself when it starts again;
- at most two members are dialled every `heal_s`, however many are absent: the one that has gone
  last, so that a new split heals soon, and the one that is most overdue, so that each has its turn;
- after a start, each absent member is dialled once more, FIRST_DIALS at a time: this peer may have
  a new address, which none of them knows;
- the absent relays are dialled every `heal_s` by about one live member, and by each peer without
  links: a relay cannot dial the members that need it.

Pure: time is an argument, randomness is injected.
"""

from __future__ import annotations

import random

from overlay.addresses import NOWHERE
from overlay.membership.table import Membership
from overlay.timing import Profile
from overlay.wire.records import Member, State

# At most so many members share the dials of an absent one. Perhaps only one of them can reach it.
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
        self._undialled: list[str] = []  # since the start; the longest absence first

    def start(self) -> None:
        """The stored members have been loaded."""
        self._undialled = [m.record.peer_id for m, _ in self._table.absent() if _may_listen(m)]

    def reached(self, peer: str) -> None:
        """This peer has dialled a member directly, with success."""
        self._reached.add(peer)

    def choose(self, now: float, *, alone: bool) -> list[str]:
        """The absent members to dial now; call it every `heal_s`. `alone`: there is no link."""
        table = self._table
        self._reached = {p for p in self._reached if table.get(p) or p in table.former}
        first = [peer for peer in self._undialled[-FIRST_DIALS:] if not table.is_live(peer)]
        del self._undialled[-FIRST_DIALS:]
        chosen = [*first, *self._choose_members(now), *self._choose_relays(alone=alone)]
        return list(dict.fromkeys(chosen))

    def _choose_members(self, now: float) -> list[str]:
        before = self._dialled_at
        self._dialled_at = {}
        due_at = {}
        for member, since in self._table.absent():
            peer = member.record.peer_id
            if not _may_listen(member):
                continue
            wait_s = self._wait_s(member, now - since)
            if peer not in before:  # at a random time, or all live members would dial at once
                before[peer] = now - self._rng.uniform(0, wait_s)
            self._dialled_at[peer] = before[peer]
            due_at[peer] = before[peer] + wait_s
        # The next call comes up to 1.5 times `heal_s` later, so this one is about on time.
        due = [peer for peer, at in due_at.items() if at <= now + self._profile.heal_s]
        if not due:
            return []
        chosen = [due[-1], min(due, key=due_at.__getitem__)]
        for peer in chosen:
            self._dialled_at[peer] = now
        return chosen

    def _wait_s(self, member: Member, absent_s: float) -> float:
        wait_s = self._profile.redial_absent_s(absent_s)
        if member.state is State.DEAD and member.record.peer_id in self._reached:
            return wait_s
        return wait_s * min(self._table.live_count, MAX_SHARERS)

    def _choose_relays(self, *, alone: bool) -> list[str]:
        table = self._table
        absent = [p for p in sorted(table.relays) if table.state(p) in (State.DEAD, State.LEFT)]
        if absent and (alone or self._rng.random() * table.live_count < 1):
            return absent
        return []


def _may_listen(member: Member) -> bool:
    """Whether a dial can find an absent member. A dead one without a port may have a relay."""
    return member.state is State.DEAD or NOWHERE not in member.record.addresses
