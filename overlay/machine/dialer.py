"""Decides which peers to dial, and when.

Four kinds of targets are dialled:
- neighbours to which this peer needs a link, and has none;
- seeds;
- absent members, so that a split network can reunite (`redials` chooses them);
- members that get a *check*: a single dial, which verifies a reported failure or tries a relay.

Rules kept here:
- there is one dial per target at a time. The wait after a failure grows exponentially, with jitter;
- of two neighbours, one dials at once, and the other only after `courtesy_s`. A hidden peer dials
  first; otherwise the peer with the lower id does. This avoids double links, and still works if
  only one of the two can dial;
- the first dial after a lost link is *quick*: it has a short timeout and is repeated at once,
  because a dying process may still accept a connection;
- a seed is dialled when it is given, and while this peer has no link. Later, it gets a rare *retry*
  as long as no live member has its address, because it may be in another part of a split network;
- checks start one after the other, so a malicious peer that reports all members as dead causes only
  a few dials per second. The order is random, so that peers with the same checks share the work.
"""

from __future__ import annotations

import math
import random
from collections.abc import Container, Iterable
from dataclasses import dataclass

from overlay.addresses import is_relayed
from overlay.machine.events import Dial
from overlay.machine.redials import Redials
from overlay.membership.table import Membership
from overlay.timing import Profile

# How many checks run at once. More than one, because a dial of a dead member may take its whole
# timeout.
MAX_CHECKS = 8


@dataclass(slots=True)
class _Attempt:
    """The schedule for dialling one target, with exponential backoff."""

    # When to dial next.
    at: float
    # The wait after the next failure.
    wait_s: float
    quick: bool = False  # whether the next dial is quick


@dataclass(slots=True)
class _Seed(_Attempt):
    """The schedule for dialling a seed.

    While this peer has links, a seed is dialled only for `asked`, for `again`, or as a retry.
    """

    asked: bool = True  # true from `ask` until the next dial
    again: bool = False  # true from `tell_seeds` until the next dial
    # The id of the member that has answered there; this peer's own id if the dials have crossed.
    member: str = ""
    # Since when the seed needs retries, and when the next one is due. Infinite while it needs none.
    absent_since: float = math.inf
    retry_at: float = math.inf
    is_retry: bool = False  # whether the last dial was a retry


class Dialler:
    """Schedules the dials. The machine reports what happens to links and dials, and calls `due` for
    the dials to start. A dial's *target* is a member's id or a seed's address.
    """

    def __init__(
        self,
        table: Membership,
        profile: Profile,
        rng: random.Random,
        now: float,
        *,
        links: Container[str] = (),
    ) -> None:
        """`links` has the ids of the linked members; the caller keeps it up to date."""
        self._table = table
        self._links = links
        self._profile = profile
        self._rng = rng
        self._attempts: dict[str, _Attempt] = {}  # by the id of a neighbour without a link
        self._seeds: dict[str, _Seed] = {}  # by address
        # By target: when its dial in progress has started.
        self._in_flight: dict[str, float] = {}
        # The members to check, each with its `_incarnation_and_liveness` when that was scheduled.
        self._queued_checks: dict[str, tuple[int, bool]] = {}
        self._running_checks: set[str] = set()  # the members that a check is dialling now
        self._next_check_at = now  # the earliest time to start another check
        # When absent members are dialled next.
        self._heal_at = now + self._jitter(profile.heal_s)
        self._redials = Redials(table, profile, rng)

    def has_just_dialled(self, target: str, now: float) -> bool:
        """Whether a dial of `target` is in progress and has used less than half of its timeout. An
        older dial will probably fail, so it is no reason to refuse a link that `target` dials.
        """
        since = self._in_flight.get(target)
        return since is not None and now - since < self._profile.dial_timeout_s / 2

    def wake_at(self) -> float:
        """When the next dial is due, at the latest."""
        at = self._heal_at
        if self._queued_checks and len(self._running_checks) < MAX_CHECKS:
            at = min(at, self._next_check_at)
        for attempts in (self._attempts, self._seeds):
            for target, attempt in attempts.items():
                if attempt.at < at and target not in self._in_flight:
                    at = attempt.at
        return at

    def ask(self, address: str, now: float) -> None:
        """Schedule the dials that join the network through the seed at `address`."""
        self._seeds[address] = _Seed(now, self._profile.redial_first_s)

    def remembered(self) -> None:
        """Schedule the dials of absent members, after the stored table was loaded at a restart."""
        self._redials.start()

    def tell_seeds(self) -> None:
        """Dial all seeds again, because this peer has joined a network. A seed may still be
        homeless, and perhaps no other member knows its address."""
        for attempt in self._seeds.values():
            attempt.again = True
            attempt.at = -math.inf  # at once

    def lost(self, peer: str, now: float) -> None:
        """A link was lost: dial at once, because the result shows whether the member has failed."""
        self._attempts[peer] = _Attempt(now, self._profile.redial_first_s, quick=True)

    def broken(self, peer: str, now: float) -> None:
        """A link ended right after it was opened: wait before the next dial. Otherwise a peer that
        always does this would cause an endless fast loop of dials."""
        wait_s = self._profile.redial_first_s
        self._attempts[peer] = _Attempt(now + self._jitter(wait_s), wait_s)

    def hurry(self, peer: str, now: float) -> None:
        """Dial a member now, without waiting for it to dial first, unless a dial is scheduled."""
        if peer not in self._attempts:
            self._attempts[peer] = _Attempt(now, self._profile.redial_first_s)

    def look(self, peer: str) -> None:
        """Schedule a check of a member. It is skipped if the member's state changes first."""
        self._queued_checks[peer] = self._incarnation_and_liveness(peer)

    def is_retry(self, target: str) -> bool:
        return target in self._seeds and self._seeds[target].is_retry

    def linked(self, peer: str, target: str, *, is_direct: bool = True) -> None:
        """A link to `peer` is up; `target` is the target of this peer's dial, '' if `peer` dialled.
        Only a direct link (`is_direct`) proves that the peer's addresses work."""
        self._attempts.pop(peer, None)
        self._queued_checks.pop(peer, None)
        self._end_dial(target)
        if target and is_direct:
            self._redials.reached(peer)
        if target in self._seeds:
            self._seeds[target].member = peer

    def failed(self, target: str, now: float, *, crossed: bool = False) -> bool:
        """Schedule the next dial after a failure. Returns whether the failed dial was quick."""
        self._end_dial(target)
        # If the dials have crossed, the link comes from the seed's own dial, so this peer never
        # learns which member has this address. Any live id stops the retries, so use this peer's.
        if crossed and target in self._seeds and not self._seeds[target].member:
            self._seeds[target].member = self._table.my_id
        attempt = self._attempts.get(target) or self._seeds.get(target)
        if attempt is None:  # checks and dials of absent members are not repeated
            return False
        if attempt.quick:
            attempt.quick = False
            attempt.at = now + self._profile.flush_s  # the profile's shortest time
            return True
        if crossed:  # the target has answered, so the wait does not grow
            attempt.at = now + self._jitter(self._profile.redial_first_s)
            return False
        attempt.at = now + self._jitter(attempt.wait_s)
        attempt.wait_s = min(2 * attempt.wait_s, self._profile.redial_last_s)
        return False

    def homeless(self, seed: str, now: float) -> None:
        """Dial a seed again soon, because it answered that it has no network yet."""
        self._end_dial(seed)
        if (attempt := self._seeds.get(seed)) is not None:
            attempt.wait_s = self._profile.redial_first_s
            attempt.at = now + self._jitter(attempt.wait_s)

    def due(self, missing: Iterable[str], *, alone: bool, now: float) -> list[Dial]:
        """The dials to start now. `missing` are the neighbours without a link; `alone`: this peer
        has no link at all."""
        missing = {peer for peer in missing if self._addresses(peer)}
        idle = not (missing or self._attempts or self._seeds or self._queued_checks)
        if idle and now < self._heal_at:
            return []
        # Forget the schedules of members that have a link by now, or are no longer neighbours.
        for peer in self._attempts.keys() - missing - self._in_flight.keys():
            del self._attempts[peer]
        return [
            *self._due_neighbours(sorted(missing), now),
            *self._due_seeds(now, alone=alone),
            *self._due_check(now),
            *self._due_absent(now, alone=alone),
        ]

    def _due_neighbours(self, missing: list[str], now: float) -> list[Dial]:
        """Schedule a dial for each newly missing neighbour, and return the dials that are due."""
        for peer in missing:
            if peer not in self._attempts:
                first = self._dials_first(peer)
                wait = 0.0 if first else self._jitter(self._profile.courtesy_s)
                self._attempts[peer] = _Attempt(now + wait, self._profile.redial_first_s)
        ready = [peer for peer in missing if now >= self._attempts[peer].at]
        return [dial for peer in ready if (dial := self._dial_member(peer, now)) is not None]

    def _dials_first(self, peer: str) -> bool:
        """A peer counts as hidden if it announces relays."""
        me = self._table.me
        entry = self._table.get(peer)
        i_have_relays = bool(me.relays)
        peer_has_relays = entry is not None and bool(entry.relays)
        if i_have_relays != peer_has_relays:
            return i_have_relays
        return me.peer_id < peer

    def _due_seeds(self, now: float, *, alone: bool) -> list[Dial]:
        dials = []
        for address, seed in self._seeds.items():
            # A live member has this address, so the seed is in the network already.
            if seed.again and self._table.holder(address) is not None:
                seed.again = False
            if now < seed.at or address in self._in_flight:
                continue
            is_wanted = alone or seed.asked or seed.again
            if is_wanted or self._is_retry_due(address, seed, now):
                seed.asked = seed.again = False
                seed.is_retry = not is_wanted
                self._in_flight[address] = now
                dials.append(Dial(address, (address,), self._profile.dial_timeout_s))
            else:  # there is no reason to dial now, so look again later
                seed.at = now + self._profile.heal_s
        return dials

    def _is_retry_due(self, address: str, seed: _Seed, now: float) -> bool:
        """Whether to retry a seed now. Also schedules its first or next retry."""
        if self._table.is_live(seed.member) or self._table.holder(address) is not None:
            seed.absent_since = seed.retry_at = math.inf
            return False
        is_due = now >= seed.retry_at
        is_newly_absent = seed.retry_at == math.inf
        if is_due or is_newly_absent:
            seed.absent_since = min(seed.absent_since, now)
            wait_s = self._profile.redial_absent_s(now - seed.absent_since)
            seed.retry_at = now + self._jitter(wait_s)
        return is_due

    def _due_check(self, now: float) -> list[Dial]:
        """Return at most one check. The checks that it passes over are no longer needed."""
        if (
            not self._queued_checks
            or now < self._next_check_at
            or len(self._running_checks) >= MAX_CHECKS
        ):
            return []
        peers = list(self._queued_checks)
        self._rng.shuffle(peers)
        for peer in peers:
            is_unchanged = self._queued_checks.pop(peer) == self._incarnation_and_liveness(peer)
            if is_unchanged and (dial := self._dial_member(peer, now)) is not None:
                self._running_checks.add(peer)
                self._next_check_at = now + self._profile.redial_first_s
                return [dial]
        return []

    def _incarnation_and_liveness(self, peer: str) -> tuple[int, bool]:
        """A member's incarnation (-1 if the member is unknown), and whether it is live. If either
        changes, newer information has made a check unnecessary.
        """
        entry = self._table.get(peer)
        return (entry.incarnation if entry else -1), self._table.is_live(peer)

    def _end_dial(self, target: str) -> None:
        self._in_flight.pop(target, None)
        self._running_checks.discard(target)

    def _due_absent(self, now: float, *, alone: bool) -> list[Dial]:
        if now < self._heal_at:
            return []
        self._heal_at = now + self._jitter(self._profile.heal_s)
        dials = []
        for peer in self._redials.choose(now, alone=alone):
            # If a live member now uses the address (the same machine with a new id), a dial would
            # only replace the link to that member.
            if all(self._table.holder(address) for address in self._addresses(peer)):
                continue
            if (dial := self._dial_member(peer, now)) is not None:
                dials.append(dial)
        return dials

    def _dial_member(self, peer: str, now: float) -> Dial | None:
        """Mark a dial of a member as in progress, and return it. Returns None if the member has no
        address, is being dialled, or has a link.
        """
        addresses = self._addresses(peer)
        if not addresses or peer in self._in_flight or peer in self._links:
            return None
        self._in_flight[peer] = now
        attempt = self._attempts.get(peer)
        # A dial through a relay takes longer, so it never gets the short timeout.
        quick = attempt is not None and attempt.quick and not any(map(is_relayed, addresses))
        timeout_s = self._profile.quick_dial_s if quick else self._profile.dial_timeout_s
        # The relay or either end may be busy, so such a timeout grows with the backoff.
        if attempt is not None and any(map(is_relayed, addresses)):
            timeout_s += attempt.wait_s - self._profile.redial_first_s
        return Dial(peer, addresses, timeout_s)

    def _addresses(self, peer: str) -> tuple[str, ...]:
        """Return the addresses of a member, or of a former member."""
        former = self._table.former.get(peer)
        entry = former.member.entry if former is not None else self._table.get(peer)
        return entry.addresses if entry is not None else ()

    def _jitter(self, seconds: float) -> float:
        return seconds * self._rng.uniform(0.5, 1.5)
