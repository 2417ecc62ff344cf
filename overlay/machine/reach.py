"""Chooses between direct and relayed connections, to other members and to this peer.

Theory of operation. When a link opens between two members that observe each other, each *dials
back* the addresses at which the other listens, its *own addresses*. So a peer notices that it is
hidden if at least half of its observers never connect to it. It then announces two relays in its
entry, chosen among the members that it has dialled itself. It keeps links to these relays, and
other members reach it through them. While a link is relayed, the peer tries from time to time to
*upgrade* it to a direct connection.

A peer counts only the connections that really arrive, and trusts no report. So a malicious member
can only withhold its own connection.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass

from overlay.addresses import (
    MAX_ADDRESSES,
    RELAYED,
    is_relayed,
    punched_address,
    relayed_address,
)
from overlay.identity.ids import is_id
from overlay.machine.dialer import Dialler
from overlay.machine.events import Dial, DialBack, LinkUp
from overlay.machine.link_states import Links
from overlay.machine.reachability import Reachability
from overlay.membership.view import Knowledge
from overlay.timing import Profile

# How many relays a peer announces if others cannot dial it. One may crash; more would cost links.
RELAYS = 2
MAX_CALLS = 3  # how many relays one dial tries at most
# The longest pauses between two attempts to upgrade a link, and between two searches for relays.
LONGEST_UPGRADE_S = 3600.0
LONGEST_SEARCH_S = 600.0


@dataclass(slots=True)
class _Upgrade:
    """The attempts to replace a relayed link by a direct link.

    - `addresses`: the member's own addresses. If they change, the attempts start anew;
    - `at`: the time of the next attempt;
    - `wait_s`: the pause after that attempt.
    """

    addresses: tuple[str, ...]
    at: float
    wait_s: float


class Reach:
    """One peer's relays, and its routes to other members."""

    def __init__(
        self,
        known: Knowledge,
        links: Links,
        dialler: Dialler,
        profile: Profile,
        rng: random.Random,
        *,
        is_active: bool,
    ) -> None:
        """`is_active` says whether the network has certificates, without which no member relays."""
        # What this peer knows about whether it can dial each of the other members.
        self.others = Reachability(
            absent_s=profile.silence_longest_s, refused_s=profile.hard_wait_s
        )
        # Whether this peer forwards connections for others.
        self.passes_on = is_active
        # None until an observer has tried to dial this peer.
        self.is_hidden: bool | None = None
        self._known = known  # announces changes of this peer's entry, and reports to the user
        self._table = known.table
        # `graph.watched` has this peer's observers, which it observes in turn.
        self._graph = known.graph
        self._links = links
        self._dialler = dialler
        self._profile = profile
        self._rng = rng
        self._has_certificates = is_active
        # The members that have connected to one of this peer's own addresses.
        self._direct_callers: set[str] = set()
        # By observer: since when it has had the chance to dial back.
        self._observed_since: dict[str, float] = {}
        self._upgrades: dict[str, _Upgrade] = {}  # by the member at the link's other end
        # The search for further relays: when it dials next, the pause after that (which grows), and
        # the members that it has dialled already.
        self._next_search_at = 0.0
        self._search_wait_s = profile.heartbeat_s
        self._tried_as_relays: set[str] = set()

    # Reaching other members.

    def is_reached(self, peer: str) -> bool:
        """Whether this peer has dialled a member directly, with success, at its current
        addresses."""
        entry = self._table.get(peer)
        return entry is not None and self.others.is_reached(peer, entry.own_addresses)

    def routes(self, dial: Dial) -> Iterator[str]:
        """The addresses to dial, in order; each is computed when the previous one has failed."""
        target = dial.target
        # Use no relay for a target that is only an address, or for a linked member: a dial of a
        # linked member tries to upgrade the link.
        if not self._has_certificates or not is_id(target) or target in self._links:
            return iter(dial.addresses)
        # The first dial after a lost link has a short timeout, which leaves no time for relays.
        is_quick = dial.timeout_s < self._profile.dial_timeout_s
        return self.ways_to(target, dial.addresses, with_relays=not is_quick)

    def ways_to(
        self, target: str, addresses: tuple[str, ...], *, with_relays: bool = True
    ) -> Iterator[str]:
        """Yield the addresses to dial, in order, for a member that announces `addresses`."""
        own = [address for address in addresses if not is_relayed(address)]
        announces_relays = len(own) < len(addresses)
        if not announces_relays:
            yield from own
        if with_relays:
            yield from (relayed_address(relay, target) for relay in self._relays_to(target))
        if announces_relays:
            yield from own

    def _relays_to(self, target: str) -> list[str]:
        """Return the members to try as relays to `target`, the most promising first.

        The target's announced relays and its observers come first, because they have a link to it.
        The list is empty if this peer has reached the target directly before. Such a target needs
        no relay: if a direct dial fails, it has probably failed itself.
        """
        entry = self._table.get(target)
        if entry is None or self.is_reached(target):
            return []
        target_observers = self._graph.observers(target)
        reached_neighbours = [
            peer for peer in self._links if peer != target and self.is_reached(peer)
        ]
        reached_neighbours.sort(key=lambda peer: (peer not in target_observers, peer))
        announced = [peer for peer in entry.relays if self._table.is_live(peer)]
        relays = dict.fromkeys([*announced, *reached_neighbours])
        relays.pop(self._table.my_id, None)
        return list(relays)[:MAX_CALLS]

    # Being reached by other members.

    def arrived(self, peer: str) -> None:
        """A member has dialled this peer directly."""
        self._direct_callers.add(peer)

    def linked(self, event: LinkUp, now: float) -> None:
        """Note what a new link shows about who can dial whom."""
        entry = event.entry
        peer = event.entry.peer_id
        # `event.target` is what this peer has dialled; '' if the other peer has dialled.
        is_dialled = bool(event.target) and event.way == "direct"
        self.others.linked(peer, event.instance, entry.own_addresses, dialled=is_dialled)
        if event.way == "direct" and not event.target:
            self._direct_callers.add(peer)
        # The member has dialled this peer before, but not this time, so test that again.
        elif peer in self._direct_callers:
            self._direct_callers.discard(peer)
            self._observed_since.pop(peer, None)
        if self.is_hidden and len(self._table.me.relays) < RELAYS:
            self._announce_relays(now)

    def addresses(self, own: tuple[str, ...]) -> tuple[str, ...]:
        """Return the addresses to announce if this peer listens at the addresses `own`: these, and
        its relays.
        """
        if own != self._table.me.own_addresses:  # test again whether others can dial this peer
            self._direct_callers.clear()
            self._observed_since.clear()
        return self._with_relays(own, self._table.me.relays)

    def beat(self, now: float) -> list[Dial | DialBack]:
        """Update this peer's relays, and return the dials to start. Call this at each heartbeat."""
        if not self._has_certificates:
            return [*self._dial_backs()]
        self._judge_own_reach(now)
        self._announce_relays(now)
        return [*self._dial_backs(), *self._upgrade_dials(now)]

    def _judge_own_reach(self, now: float) -> None:
        """Decide whether this peer is hidden.

        An observer that has not connected to this peer's address after a while is assumed to be
        unable to. Only linked observers count. But if no observer is linked, all observers count: a
        new hidden peer has no link to observers that are hidden too.
        """
        # Without any link, this peer is cut off, and cannot judge.
        observers = self._graph.watched if self._links else frozenset()
        self._observed_since = {p: self._observed_since.get(p, now) for p in observers}
        self._direct_callers = {peer for peer in self._direct_callers if self._table.is_live(peer)}
        wait_s = self._profile.dial_timeout_s
        counted = observers.intersection(self._links) or observers
        # The observers that have connected, or have had enough time to do so.
        tried = [
            peer
            for peer in counted
            if peer in self._direct_callers or now - self._observed_since[peer] >= wait_s
        ]
        if tried:
            connected = self._direct_callers.intersection(tried)
            self.is_hidden = 2 * len(connected) <= len(tried)

    def _announce_relays(self, now: float) -> None:
        """Bring the relays in this peer's entry up to date."""
        if self.is_hidden is None:
            return
        me = self._table.me
        relays = self._choose_relays(now) if self.is_hidden else ()
        if relays != me.relays:
            addresses = self._with_relays(me.own_addresses, relays)
            self._known.describe_me(now, addresses=addresses)
            self._known.report("relay.chosen", me.peer_id, relays=list(relays))

    def _choose_relays(self, now: float) -> tuple[str, ...]:
        """Keep the relays that still have a link, and look for more if there are too few."""
        usable = [peer for peer in self._links if self._can_relay(peer)]
        announced = self._table.me.relays
        kept = [peer for peer in announced if peer in usable]
        # Choose randomly, to spread the load, but prefer members to which this peer needs a link
        # anyway. The sort is stable, so the random order remains within both groups.
        candidates = sorted(set(usable).difference(kept))
        self._rng.shuffle(candidates)
        candidates.sort(key=lambda peer: peer not in self._graph.all_wanted)
        relays = (*kept, *candidates)[:RELAYS]
        # Reset the search if a relay was lost, so that it starts at once, or if it has succeeded.
        if len(kept) < len(announced) or len(relays) == RELAYS:
            self._next_search_at = now
            self._search_wait_s = self._profile.heartbeat_s
            self._tried_as_relays.clear()
        if len(relays) < RELAYS and now >= self._next_search_at:
            self._look_for_relays()
            self._next_search_at = now + self._search_wait_s
            self._search_wait_s = min(1.5 * self._search_wait_s, LONGEST_SEARCH_S)
        return relays

    def _can_relay(self, peer: str) -> bool:
        """Whether a member can be this peer's relay. `link.relays` says that it offers to forward
        connections, whereas `entry.relays` are the relays that it needs itself.
        """
        link = self._links.get(peer)
        entry = self._table.live_entry(peer)
        if link is None or entry is None or entry.relays:
            return False
        return link.relays and self.is_reached(peer)

    def _announces_relays(self, peer: str) -> bool:
        entry = self._table.get(peer)
        return entry is not None and bool(entry.relays)

    def _look_for_relays(self) -> None:
        """Dial some unlinked members that seem to be reachable. When such a link opens, `linked`
        announces the member as a relay.
        """
        unlinked = [
            peer
            for peer in sorted(self._table.live_ids())
            if peer not in self._links and not self._announces_relays(peer)
        ]
        untried = [peer for peer in unlinked if peer not in self._tried_as_relays]
        if not untried:
            self._tried_as_relays.clear()  # the next search begins anew with all members
        chosen = self._rng.sample(untried, min(RELAYS, len(untried)))
        # If nearly all members are hidden, a random search takes minutes to find the one relay.
        if not self._table.me.relays and (known := self._known_relays().intersection(unlinked)):
            chosen = [self._rng.choice(sorted(known)), *chosen[1:]]
        for peer in dict.fromkeys(chosen):
            self._tried_as_relays.add(peer)
            self._dialler.look(peer)  # a single dial

    def _known_relays(self) -> set[str]:
        """Return the members that only relay, and those that any member announces as its relay."""
        return self._table.relays.union(*(entry.relays for entry in self._table.live()))

    def _with_relays(self, own: tuple[str, ...], relays: tuple[str, ...]) -> tuple[str, ...]:
        """Join own addresses and relays. Beyond MAX_ADDRESSES, own addresses are left out."""
        return (*own[: MAX_ADDRESSES - len(relays)], *(RELAYED + relay for relay in relays))

    # Dialling back, and replacing relayed links.

    def _dial_backs(self) -> list[DialBack]:
        """Return the dial-backs to start: one for each observed and linked member that was not yet
        tested in its current instance and at its current addresses.
        """
        watched = self._graph.watched
        places = {}
        for peer in sorted(watched):
            link = self._links.get(peer)
            entry = self._table.get(peer)
            if link is not None and entry is not None:
                places[peer] = (link.instance, entry.own_addresses)
        timeout_s = self._profile.dial_timeout_s
        peers = self.others.to_dial_back(places)
        self.others.forget([*watched, *self._links])  # forgets all members except these
        return [DialBack(peer, places[peer][1], timeout_s) for peer in peers]

    def _upgrade_dials(self, now: float) -> list[Dial]:
        """Dials that try to replace relayed links by direct ones, at growing intervals."""
        dials = []
        for peer in [peer for peer in self._upgrades if not self._table.is_live(peer)]:
            del self._upgrades[peer]
        for peer in self._links:
            link = self._links.get(peer)
            entry = self._table.live_entry(peer)
            if link is None or entry is None:
                continue
            upgrade = self._upgrades.get(peer)
            own = entry.own_addresses
            # After an upgrade, remember the pause until the direct link has lasted that long.
            # Otherwise a direct link that keeps breaking would be retried at short intervals.
            if link.way != "relayed":
                if upgrade is not None and now - link.up_since > upgrade.wait_s:
                    del self._upgrades[peer]
                continue
            if upgrade is None or upgrade.addresses != own:
                upgrade = _Upgrade(own, now, 4 * self._profile.heartbeat_s)
                self._upgrades[peer] = upgrade
            if now < upgrade.at:
                continue
            upgrade.at = now + upgrade.wait_s
            upgrade.wait_s = min(4 * upgrade.wait_s, LONGEST_UPGRADE_S)
            # Try the member's own addresses, unless it is hidden.
            addresses = () if entry.relays else own
            # Also try hole punching, in which a relay makes both ends dial each other at once. Only
            # one end needs to ask for that, so the link's dialler does.
            if link.dialled:
                punched = [punched_address(relay, peer) for relay in self._relays_to(peer)]
                addresses = (*addresses, *punched[:1])
            if addresses:
                dials.append(Dial(peer, addresses, self._profile.dial_timeout_s))
        return dials
