"""Simulates how peers open links: direct and relayed dials, and handshakes.

As in a daemon, `overlay.machine.reach` chooses a dial's addresses, and `overlay.machine.handshake`
says which peers get a link. Hole punching always fails, as with routers that use random ports.

A dial runs `_try_next` for each address, `_on_hello` at the dialled peer (`other`), and then
`_on_welcome` at the dialling `peer`. `network.later(delay_s, f, *args)` schedules a call. With
`peer.do` before `f`, the call waits while that peer is stopped, and is dropped if it is killed.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import TYPE_CHECKING

from overlay.addresses import split_relayed, way_of
from overlay.machine.events import (
    Arrived,
    Dial,
    DialBack,
    DialFailed,
    DialOutcome,
    MetHomeless,
    Reached,
    link_up,
)
from overlay.machine.handshake import (
    is_wrong_member,
    make_hello,
    make_welcome,
    objection,
    refusal,
)
from overlay.simulator.latency import Conditions
from overlay.simulator.peer import Connection, SimulatedPeer
from overlay.wire.messages import Hello, Refuse, Welcome

if TYPE_CHECKING:
    from overlay.simulator.network import SimulatedNetwork

NO_LINK_ID = bytes(16)  # data links are not simulated
# The cost of opening a link: packets that open and close the TCP connection, the websocket upgrade
# (about 500 bytes), hello and welcome (about 250 bytes each), with headers and acknowledgements.
DIAL_MESSAGES = 4
DIAL_BYTES = 1800
DIAL_BACK_MESSAGES = 2
DIAL_BACK_BYTES = 800
# The number of one-way trips that the TCP and websocket handshakes take before the first message.
HANDSHAKE_TRIPS = 4


class Dials:
    """Opens the links of a network."""

    def __init__(self, network: SimulatedNetwork, conditions: Conditions, rng: Random) -> None:
        self._network = network
        self._conditions = conditions
        self._rng = rng

    def start(self, peer: SimulatedPeer, dial: Dial) -> None:
        """Begin a dial. If it fails, its outcome is "refused" (no process listens), unless one of
        its direct addresses was "unreachable". It is "declined" if the link is rejected.
        """
        self._try_next(peer, dial, peer.machine.reach.routes(dial), outcome="refused")

    def back(self, peer: SimulatedPeer, effect: DialBack) -> None:
        """Simulate a `DialBack`, by which `peer` tests whether a linked member can be dialled. Only
        the first address is tried. After a success, both machines get an event."""
        network = self._network
        other = next((network.listener(address) for address in effect.addresses), None)
        if other is None or not other.is_up or not self._can_dial(peer, other):
            return
        network.count(DIAL_BACK_MESSAGES, DIAL_BACK_BYTES)
        network.later(
            self._delay_s(HANDSHAKE_TRIPS), peer.do, network.handle, peer, Reached(effect.peer)
        )
        network.later(
            self._delay_s(HANDSHAKE_TRIPS), other.do, network.handle, other, Arrived(peer.id)
        )

    def _can_dial(self, peer: SimulatedPeer, other: SimulatedPeer) -> bool:
        return other.id not in self._network.hidden and not self._network.is_cut(peer.id, other.id)

    def _knows_address(self, peer: SimulatedPeer, relay: SimulatedPeer) -> bool:
        """A relayed address has only the relay's id, so the dialling peer looks the relay up."""
        entry = peer.machine.table.live_entry(relay.id)
        return entry is not None and relay in map(self._network.listener, entry.own_addresses)

    def _delay_s(self, messages: int) -> float:
        """Draw the time that this many messages take, one after the other."""
        return sum(self._conditions.delay_s(self._rng) for _ in range(messages))

    def _try_next(
        self, peer: SimulatedPeer, dial: Dial, routes: Iterator[str], outcome: DialOutcome
    ) -> None:
        """Try the next address in `routes`. `outcome` is the dial's result if none is left."""
        address = next(routes, None)
        if address is None:
            self._fail(peer, dial, delay_s=0.0, outcome=outcome)
        elif way_of(address) == "direct":
            self._try_direct(peer, dial, address, routes, outcome)
        else:
            self._try_relayed(peer, dial, address, routes, outcome)

    def _try_direct(
        self,
        peer: SimulatedPeer,
        dial: Dial,
        address: str,
        routes: Iterator[str],
        outcome: DialOutcome,
    ) -> None:
        network = self._network
        other = self._network.listener(address)
        outward_s = self._delay_s(1)
        return_s = self._delay_s(1)
        handshakes_s = self._delay_s(HANDSHAKE_TRIPS)
        if other is not None and (other.stopped or not self._can_dial(peer, other)):
            # Nothing answers, so the dial waits for its timeout.
            network.later(dial.timeout_s, self._try_next, peer, dial, routes, "unreachable")
        elif other is None or not other.running:
            # No process listens, so the kernel refuses after one round trip.
            network.later(outward_s + return_s, self._try_next, peer, dial, routes, outcome)
        elif is_wrong_member(dial.target, other.id, peer.machine.table):
            # Another member listens at the address, which its certificate shows.
            network.later(handshakes_s, self._try_next, peer, dial, routes, "unreachable")
        elif other is peer:  # the peer has dialled its own address
            self._fail(peer, dial, outward_s + return_s, "declined")
        else:
            network.count(DIAL_MESSAGES, DIAL_BYTES)
            network.later(outward_s + handshakes_s, self._on_hello, peer, other, dial, return_s, "")

    def _try_relayed(
        self,
        peer: SimulatedPeer,
        dial: Dial,
        address: str,
        routes: Iterator[str],
        outcome: DialOutcome,
    ) -> None:
        """Dial through a relaying peer. A failure of that peer says nothing about the target, so
        `outcome` stays as it is.
        """
        network = self._network
        relay, other = map(network.peer, split_relayed(address))
        can_dial_relay = (
            not relay.stopped and self._can_dial(peer, relay) and self._knows_address(peer, relay)
        )
        relay_reaches_target = (
            relay.running
            and other.id in relay.connections
            and other.is_up
            and not network.is_cut(relay.id, other.id)
        )
        if not can_dial_relay or way_of(address) == "punched":
            network.later(dial.timeout_s, self._try_next, peer, dial, routes, outcome)
        elif not relay_reaches_target:
            network.later(self._delay_s(2), self._try_next, peer, dial, routes, outcome)
        else:
            # This takes three handshakes: of the caller with the relay, of the target with the
            # relay, and of the two peers with each other. The relay's messages come on top.
            network.count(4 * DIAL_MESSAGES, 3 * DIAL_BYTES)
            took_s = self._delay_s(3 * HANDSHAKE_TRIPS + 3)
            return_s = self._delay_s(2)
            network.later(took_s, self._on_hello, peer, other, dial, return_s, relay.id)

    def _on_hello(
        self, peer: SimulatedPeer, other: SimulatedPeer, dial: Dial, return_s: float, relay: str
    ) -> None:
        """`return_s` is the time that the answer will take. `relay` is an id, or '' for a direct
        link.
        """
        network = self._network
        if not peer.running:
            return
        if not other.running:
            self._fail(peer, dial, return_s, "refused")
            return
        if other.stopped or network.is_cut(peer.id, other.id):
            self._fail(peer, dial, dial.timeout_s, "unreachable")
            return
        # If `other` accepts, its end of the link is up at once, and the dialling end when the
        # welcome arrives.
        dialling = peer.machine
        accepting = other.machine
        hello = make_hello(
            dialling,
            instance=peer.instance,
            link_id=NO_LINK_ID,
            adopting=not dialling.network_id,  # a peer without a network joins the other's
            now=network.now,
        )
        if not relay:
            network.handle(other, Arrived(peer.id))  # `other` learns that it can be dialled
        refuse = refusal(hello, accepting, is_adopting=False, now=network.now)
        if refuse is not None:
            self._decline(peer, other, dial, hello, refuse, return_s)
            return
        if not accepting.network_id:
            accepting.adopt_network(hello.network)
        connection = Connection(dialler=peer.id, since=network.now, relay=relay)
        welcome = make_welcome(accepting, other.instance)
        network.open_link(other, peer, connection, link_up(hello, target="", way=connection.way))
        network.later(return_s, peer.do, self._on_welcome, peer, other, connection, dial, welcome)

    def _decline(
        self,
        peer: SimulatedPeer,
        other: SimulatedPeer,
        dial: Dial,
        hello: Hello,
        refuse: Refuse,
        return_s: float,
    ) -> None:
        """Let `other` refuse the link. Peers without a network (*homeless* ones) exchange their
        `candidacy` in this way: the lowest id that they know, to agree on a founder.
        """
        network = self._network
        if refuse.kind == "homeless" and hello.candidacy is not None:
            network.handle(other, MetHomeless(hello.candidacy, seed=""))
        if refuse.candidacy is not None:
            met = MetHomeless(refuse.candidacy, dial.target)
            network.later(return_s, peer.do, network.handle, peer, met)
        crossed = refuse.kind == "duplicate"  # both peers have dialled each other at once
        failed = DialFailed(dial.target, "declined", refuse.reason, crossed)
        network.later(return_s, peer.do, network.handle, peer, failed)

    def _on_welcome(
        self,
        peer: SimulatedPeer,
        other: SimulatedPeer,
        connection: Connection,
        dial: Dial,
        welcome: Welcome,
    ) -> None:
        network = self._network
        # The connection may have been closed, replaced or cut while the welcome was on its way.
        if other.connections.get(peer.id) is not connection or network.is_cut(peer.id, other.id):
            self._fail(peer, dial, delay_s=0.0, outcome="unreachable")
            return
        adopting = not peer.machine.network_id
        if objection(welcome, peer.machine, adopting=adopting, now=network.now) is not None:
            self._fail(peer, dial, delay_s=0.0, outcome="declined")
            network.close_other_end(other.id, peer.id, connection, orderly=True)
            return
        if adopting:
            peer.machine.adopt_network(welcome.network)
        event = link_up(welcome, dial.target, connection.way)
        network.open_link(peer, other, connection, event)

    def _fail(self, peer: SimulatedPeer, dial: Dial, delay_s: float, outcome: DialOutcome) -> None:
        event = DialFailed(dial.target, outcome, reason=outcome)
        self._network.later(delay_s, peer.do, self._network.handle, peer, event)
