"""Simulates a network of daemons in one process: their links, their dials and their failures.

This module is the driver of each peer's real `OverlayMachine`. `connections` delivers the messages,
`dials` opens the links, and the base class `Timeline` is the simulated clock.

All random numbers come from `seed`, and nothing depends on the order of a set, so the same seed
always gives the same events.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from overlay.machine.events import (
    CloseLink,
    Dial,
    DialBack,
    Effect,
    Event,
    Found,
    Join,
    Leave,
    LinkUp,
    Received,
    Send,
    Wake,
)
from overlay.machine.machine import OverlayMachine
from overlay.membership.former import Absent
from overlay.membership.table import Membership
from overlay.membership.view import Report
from overlay.simulator.clock import Timeline
from overlay.simulator.connections import Transport
from overlay.simulator.dials import Dials
from overlay.simulator.latency import Conditions, wire_bytes
from overlay.simulator.peer import Connection, PlaceholderSigner, SimulatedPeer
from overlay.timing import Profile
from overlay.topology.rings import Rings
from overlay.wire.codec import size_of
from overlay.wire.entries import Member, MemberEntry
from overlay.wire.messages import LinkMessage


@dataclass(frozen=True, slots=True)
class Stored:
    """The part of a daemon's member table that survives a restart."""

    members: tuple[Member, ...] = ()  # without this peer
    former: tuple[Absent, ...] = ()  # each with the length of its absence

    @classmethod
    def of(cls, table: Membership, now: float) -> Stored:
        """Take from a table what a daemon would store at the time `now`."""
        others = tuple(m for m in table.members() if m.entry.peer_id != table.my_id)
        return cls(others, tuple(Absent(f.member, now - f.since) for f in table.former))


class SimulatedNetwork(Timeline):
    """The simulated peers and their connections, on a clock of their own."""

    def __init__(
        self, *, seed: object, profile: Profile, conditions: Conditions, network_id: str
    ) -> None:
        super().__init__()
        self.seed = seed
        self.profile = profile
        self.network_id = network_id
        # All peers that were started, by their numbers.
        self.peers: dict[int, SimulatedPeer] = {}
        # The number of messages that all peers have sent, and their total size on the wire.
        self.messages = 0
        self.bytes = 0
        self._conditions = conditions  # latency and packet loss
        self._rng = random.Random(f"lines {seed}")
        self._dials = Dials(self, conditions, self._rng)
        self._transport = Transport(self, conditions, self._rng)
        # By peer id: its group. Packets pass only within a group. `partition` makes the positive
        # groups, and `cut_off` a negative one for each peer. All other peers form one more group.
        self._groups: dict[str, int] = {}
        self.hidden: set[str] = set()  # ids of peers that cannot be dialled
        self._by_id: dict[str, SimulatedPeer] = {}
        self._by_address: dict[str, SimulatedPeer] = {}

    # Processes and failures.

    def start(
        self,
        number: int,
        entry: MemberEntry,
        seeds: Iterable[str] = (),
        *,
        has_network: bool = True,
        stored: Stored | None = None,
    ) -> SimulatedPeer:
        """Start a process, which joins the network by dialling the addresses `seeds`.

        `has_network` says whether the peer knows the network's id already. `stored` is what the
        peer has kept from before a restart.
        """
        peer = self._create(
            number, entry, self.network_id if has_network else "", table=None, rings=None
        )
        if stored is not None:
            peer.machine.remember(stored.members, self.now, former=stored.former)
        self.handle(peer, Join(tuple(seeds)))
        return peer

    def settle(self, entries: Sequence[MemberEntry]) -> None:
        """Start these peers in a steady state: all tables are equal, and all links open within one
        heartbeat interval.

        The table and the hash rings, which determine the neighbours, are built only once. Each peer
        gets a copy that shares memory until it changes (`fork`).
        """
        table = Membership(entries[0])
        for entry in entries[1:]:
            table.merge(entry, self.now)
        rings: Rings | None = None
        for number, entry in enumerate(entries):
            peer = self._create(number, entry, self.network_id, table.fork(entry.peer_id), rings)
            rings = rings or peer.machine.graph.rings
        for peer in self.peers.values():
            self.later(self._rng.uniform(0, self.profile.heartbeat_s), self._open_links, peer)

    def _open_links(self, peer: SimulatedPeer) -> None:
        """Give a peer of `settle` its links to all neighbours, without dials or handshakes."""
        own_entry = peer.machine.table.me
        for other_id in sorted(peer.machine.graph.wanted):
            other = self._by_id[other_id]
            entry = other.machine.table.me
            # A hidden member's entry names relays. A link needs one only if both ends are hidden.
            relay = entry.relays[0] if own_entry.relays and entry.relays else ""
            # The end that comes first creates the connection for both.
            connection = other.connections.get(peer.id) or Connection(
                dialler=min(peer.id, other_id), since=self.now, relay=relay
            )
            peer.connections[other_id] = connection
            # In a steady state, a peer knows which neighbours it can dial. The machine learns that
            # from a LinkUp with a `target`, which means that it has dialled. So both ends may get
            # one, except on a relayed link.
            is_dialled = connection.dialler == peer.id if relay else not entry.relays
            target = other_id if is_dialled else ""
            digest = peer.machine.table.digest
            event = LinkUp(entry, digest, target, other.instance, connection.way, relays=True)
            effects = peer.machine.handle(event, self.now)
            if not own_entry.relays:
                peer.machine.reach.arrived(other_id)  # as if the other end had dialled this peer
            # Drop the dials, because this loop opens the peer's other links too.
            self.perform(peer, [effect for effect in effects if type(effect) is not Dial])

    def kill(self, *numbers: int) -> None:
        """SIGKILL: the kernel resets every link, and refuses dials."""
        killed = [self.peers[number] for number in numbers]
        for peer in killed:
            peer.running = False
        for peer in killed:
            self._close_all(peer, orderly=False)

    def _close_all(self, peer: SimulatedPeer, *, orderly: bool) -> None:
        """Close the links of a peer whose process has ended, and the links that it relayed."""
        for other_id, connection in list(peer.connections.items()):
            self.close_other_end(other_id, peer.id, connection, orderly)
        peer.connections.clear()
        # Without hidden peers there are no relayed links, which saves a pass over all links.
        if self.hidden:
            for member in self.peers.values():
                for other_id, connection in list(member.connections.items()):
                    if connection.relay == peer.id:
                        self.close_other_end(member.id, other_id, connection, orderly=False)

    def free_machines(self, *numbers: int) -> None:
        """Free the memory of killed peers."""
        for number in numbers:
            del self.peers[number].machine

    def stop(self, number: int) -> None:
        """SIGSTOP, or a process that gets no CPU time: its kernel keeps the links open."""
        self.peers[number].stopped = True

    def resume(self, number: int) -> None:
        """SIGCONT: the process handles all waiting messages at once."""
        peer = self.peers[number]
        if not peer.stopped:
            return
        peer.resume()
        if peer.running:
            self.handle(peer, Wake())

    def leave(self, number: int) -> None:
        """The peer leaves the network and exits."""
        peer = self.peers[number]
        self.handle(peer, Leave())
        peer.running = False
        self._close_all(peer, orderly=True)

    def partition(self, *groups: Iterable[int]) -> None:
        """Drop all packets between the groups until `heal`; peers in no group belong to the
        first."""
        numbered = {self.peers[n].id: number for number, group in enumerate(groups) for n in group}
        # The first group, number 0, gets no entries, like the peers that are in no group.
        self._groups = {peer: number for peer, number in numbered.items() if number}

    def cut_off(self, *numbers: int) -> None:
        """Drop all packets to and from each of these peers until `restore`."""
        for number in numbers:
            self._groups[self.peers[number].id] = -1 - number

    def restore(self, *numbers: int) -> None:
        """End `cut_off` for these peers."""
        for number in numbers:
            self._groups.pop(self.peers[number].id, None)
        self._transport.release(self.peers.values())

    def heal(self) -> None:
        """End all partitions and cuts."""
        self._groups = {}
        self._transport.release(self.peers.values())

    def inject(self, number: int, source: int, message: LinkMessage) -> None:
        """Let the peer `number` handle a message as if it came from `source`."""
        self.handle(self.peers[number], Received(self.peers[source].id, message))

    # Queries about the current state.

    def up(self) -> list[SimulatedPeer]:
        """The peers whose processes run, and are not stopped."""
        return [peer for peer in self.peers.values() if peer.is_up]

    def peer(self, peer_id: str) -> SimulatedPeer:
        """The last started process with this peer id."""
        return self._by_id[peer_id]

    def listener(self, address: str) -> SimulatedPeer | None:
        """The last started process that listens at an address."""
        return self._by_address.get(address)

    def cut_ids(self) -> set[str]:
        """The ids of the peers that are cut off."""
        return {peer for peer, group in self._groups.items() if group < 0}

    def seen(self, peer: SimulatedPeer, report: Report) -> None:
        """A hook for subclasses: it is called for every event that a machine reports."""

    def sent(self, peer: SimulatedPeer, message: LinkMessage) -> None:
        """A hook for subclasses: it is called for every message that a peer sends."""

    # Machines.

    def _create(
        self,
        number: int,
        entry: MemberEntry,
        network_id: str,
        table: Membership | None,
        rings: Rings | None,
    ) -> SimulatedPeer:
        """Only `settle` passes `table` and `rings`."""
        machine = OverlayMachine(
            entry,
            network_id=network_id,
            profile=self.profile,
            rng=random.Random(f"{self.seed}/{entry.peer_id}/{entry.incarnation}"),
            now=self.now,
            signer=PlaceholderSigner(entry.peer_id),
            table=table,
            rings=rings.fork() if rings is not None else None,
        )
        address = entry.addresses[0] if entry.addresses else ""
        # The instance must change at each restart, as the incarnation does.
        instance = entry.incarnation.to_bytes(16)
        peer = SimulatedPeer(number, entry.peer_id, address, machine, instance)
        self.peers[number] = self._by_id[peer.id] = peer
        if address:
            self._by_address[address] = peer
        return peer

    def is_cut(self, first: str, second: str) -> bool:
        """Whether packets between two peers are dropped now."""
        groups = self._groups
        return bool(groups) and groups.get(first) != groups.get(second)

    def is_stuck(self, connection: Connection, first: str, second: str) -> bool:
        """Whether the path between two peers is cut now, or the path through their relay."""
        relay = connection.relay
        return self.is_cut(first, second) or (
            bool(relay) and (self.is_cut(first, relay) or self.is_cut(relay, second))
        )

    def handle(self, peer: SimulatedPeer, event: Event) -> None:
        """Let a peer's machine handle an event now, set its timer, and carry out its effects."""
        machine = peer.machine
        effects = machine.handle(event, self.now)
        wake_at = machine.wake_at()
        assert wake_at > self.now or effects, f"busy loop at {self.now} after {event}"
        # Timers cannot be cancelled, so set a new one only if it is earlier than the pending one.
        if wake_at < peer.wakes_at:
            peer.wakes_at = wake_at
            self.later(max(0.0, wake_at - self.now), self._wake, peer, wake_at)
        if effects:
            self.perform(peer, effects)

    def _wake(self, peer: SimulatedPeer, scheduled_at: float) -> None:
        """Handle the peer's timer, which was set for the time `scheduled_at`."""
        if peer.wakes_at != scheduled_at:
            # An earlier timer has replaced this one.
            return
        peer.wakes_at = float("inf")
        if not peer.is_up:
            return  # `resume` wakes a stopped peer
        wake_at = peer.machine.wake_at()
        if wake_at > self.now:  # it was postponed in the meantime
            peer.wakes_at = wake_at
            self.later(wake_at - self.now, self._wake, peer, wake_at)
        else:
            self.handle(peer, Wake())

    def perform(self, peer: SimulatedPeer, effects: list[Effect]) -> None:
        """Carry out the effects that a peer's machine has returned."""
        for effect in effects:
            kind = type(effect)
            if kind is Send:
                self._send(peer, effect.peer, effect.message)  # type: ignore[union-attr]
            elif kind is Report:
                self.seen(peer, effect)  # type: ignore[arg-type]
            else:
                self._perform_rare(peer, effect)

    def _perform_rare(self, peer: SimulatedPeer, effect: Effect) -> None:
        """Carry out an effect other than Send and Report, which `perform` tests first for speed."""
        if isinstance(effect, Dial):
            self._dials.start(peer, effect)
        elif isinstance(effect, DialBack):
            self._dials.back(peer, effect)
        elif isinstance(effect, CloseLink):
            connection = peer.connections.pop(effect.peer, None)
            if connection is not None:
                self.close_other_end(effect.peer, peer.id, connection, orderly=True)
        elif isinstance(effect, Found):
            peer.machine.adopt_network(peer.id)  # the peer founds a network; any unique id will do

    # Messages.

    def _send(self, peer: SimulatedPeer, to: str, message: LinkMessage) -> None:
        """The transport later calls `arrive`."""
        self.messages += 1
        self.bytes += wire_bytes(size_of(message))
        self.sent(peer, message)
        connection = peer.connections.get(to)
        if connection is not None:
            self._transport.send(connection, peer, self._by_id[to], message)

    def arrive(
        self,
        connection: Connection,
        peer: SimulatedPeer,
        other: SimulatedPeer,
        message: LinkMessage,
    ) -> None:
        """Deliver a message from `peer` to `other`, unless `other` has closed the connection."""
        if other.running and other.connections.get(peer.id) is connection:
            self.handle(other, Received(peer.id, message))

    # Links.

    def count(self, messages: int, size_bytes: int) -> None:
        self.messages += messages
        self.bytes += size_bytes

    def close_other_end(
        self, peer_id: str, closed_by: str, connection: Connection, orderly: bool
    ) -> None:
        """Tell `peer_id` that `closed_by` has closed their connection."""
        self._transport.close(connection, closed_by, self._by_id[peer_id], orderly=orderly)

    def open_link(
        self, peer: SimulatedPeer, other: SimulatedPeer, connection: Connection, event: LinkUp
    ) -> None:
        """Open a link to `other` at the end of `peer`, and close an older link between the two."""
        older = peer.connections.get(other.id)
        peer.connections[other.id] = connection
        if older is not None:
            self.close_other_end(other.id, peer.id, older, orderly=False)
        self.handle(peer, event)
