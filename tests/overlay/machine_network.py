"""The simulated network for tests: it creates fixed members by number, records all reports, and
encodes a sample of the messages with the real codec."""

import random
from collections import Counter
from dataclasses import asdict, dataclass

from overlay.identity.ids import short
from overlay.machine.events import Dial, Found, LinkDown
from overlay.machine.machine import OverlayMachine
from overlay.membership.signatures import Forged
from overlay.membership.verification import believed
from overlay.simulator.latency import Conditions, parse_latency
from overlay.simulator.network import SimulatedNetwork
from overlay.simulator.peer import SimulatedPeer
from overlay.timing import PROFILES
from overlay.wire.codec import size_of
from overlay.wire.entries import State
from overlay.wire.messages import CONTROL

LOOK_EVERY_S = 0.05

# The default repr of a dataclass would print all connected peers recursively.
SimulatedPeer.__repr__ = lambda peer: f"SimulatedPeer({peer.number}, {short(peer.id)})"


@dataclass(frozen=True)
class Said:
    """A report of a machine."""

    at: float
    by: int
    kind: str
    about: str


class World(SimulatedNetwork):
    """A simulated network of members made by `member(number, **changes)`."""

    def __init__(
        self, member, *, seed=0, profile=PROFILES["lan"], network_id=None, conditions=None
    ):
        super().__init__(
            seed=seed,
            profile=profile,
            conditions=conditions or Conditions(parse_latency("lan")),
            network_id=network_id or member("network").peer_id,
        )
        self._member = member
        self.said = []
        self.sent_kinds = Counter()
        self.sent_by = Counter()  # messages by the sender's number
        self.dialled = []  # (time, number of the dialling peer, dial)
        self.deaf = set()  # numbers of peers that receive no messages, although their links work
        self._cut_pairs = set()
        self._next_network = None

    # Processes and failures.

    def start(self, number, *, seeds=(), network_id=None, **changes):
        """Start a process, possibly the restart of an earlier one, which joins through `seeds`
        (numbers or addresses); with `network_id` "" it has no network yet."""
        changes.setdefault("addresses", (f"ws://peer{number}:1",))
        addresses = [seed if isinstance(seed, str) else self.peers[seed].address for seed in seeds]
        self._next_network = network_id
        return super().start(number, self._member(number, **changes), addresses)

    def settled(self, count):
        """Start `count` members in a steady state; returns this network."""
        self.settle([self._member(number) for number in range(count)])
        self.run(2 * self.profile.heartbeat_s)
        self.forget_what_was_said()
        return self

    def cut_pair(self, one, other):
        """Drop all packets between these two peers until `mend`."""
        self._cut_pairs.add(frozenset((self.peers[one].id, self.peers[other].id)))

    def mend(self):
        """End all cuts."""
        self._cut_pairs.clear()
        self.heal()

    def is_cut(self, one, other):
        return super().is_cut(one, other) or frozenset((one, other)) in self._cut_pairs

    def grow(self, count, *, seed_peer=0, spacing_s=0.05, **changes):
        """Start `count` peers at short intervals; all join through `seed_peer`."""
        for number in range(count):
            self.start(number, seeds=() if number == seed_peer else (seed_peer,), **changes)
            self.run(spacing_s)
        return [self.peers[number] for number in range(count)]

    # Time.

    def run(self, duration_s):
        """Simulate the next `duration_s`."""
        self.run_for(duration_s)

    def run_until(self, condition, limit_s):
        """Run until `condition()` is true; returns the seconds it took, or None after `limit_s`."""
        began, end = self.now, self.now + limit_s
        while not condition():
            if self.now >= end:
                return None
            self.run_for(min(LOOK_EVERY_S, end - self.now))
        return self.now - began

    # State.

    def converged(self):
        """Whether all running peers have equal tables in which exactly they are alive, and exactly
        the links of the graph."""
        up = self.up()
        ids = {peer.id for peer in up}
        return all(
            peer.machine.table.digest == up[0].machine.table.digest
            and peer.machine.links == peer.machine.graph.wanted
            for peer in up
        ) and all(
            {m.entry.peer_id for m in live} == ids and all(m.state is State.ALIVE for m in live)
            for live in ([m for m in peer.machine.table.members() if m.is_live] for peer in up)
        )

    def state(self, by, about):
        """The state of one peer in another's table."""
        return self.peers[by].machine.table.state(self.peers[about].id)

    def believed(self, number, *states):
        """Whether `number` has one of `states` in the tables of all other running peers."""
        subject = self.peers[number]
        return all(
            p.machine.table.state(subject.id) in states for p in self.up() if p is not subject
        )

    def heard(self, *kinds, about=None):
        """The reports of these kinds."""
        subject = None if about is None else self.peers[about].id
        return [s for s in self.said if s.kind in kinds and subject in (None, s.about)]

    def forget_what_was_said(self):
        """Clear all records."""
        self.said.clear()
        self.sent_kinds.clear()
        self.sent_by.clear()
        self.dialled.clear()

    def seen(self, peer, report):
        self.said.append(Said(self.now, peer.number, report.kind, report.data.get("peer", "")))

    def sent(self, peer, message):
        kind = type(message).__name__
        self.sent_kinds[kind] += 1
        self.sent_by[peer.number] += 1
        if self.sent_kinds[kind] <= 100:  # encode a sample
            data = CONTROL.encode(message)
            assert CONTROL.decode(data) == message
            assert size_of(message) == len(data)

    def _create(self, number, record, network_id, table, rings):
        given, self._next_network = self._next_network, None
        network_id = network_id if given is None else given
        return super()._create(number, record, network_id, table, rings)

    def _perform_rare(self, peer, effect):
        if isinstance(effect, Dial):
            self.dialled.append((self.now, peer.number, effect))
        if isinstance(effect, Found):
            self.said.append(Said(self.now, peer.number, "founded", peer.id))
            peer.machine.adopt_network(self._member(f"network of {peer.number}").peer_id)
        else:
            super()._perform_rare(peer, effect)

    def arrive(self, connection, peer, other, message):
        if other.number not in self.deaf:
            super().arrive(connection, peer, other, message)

    def __repr__(self):
        up = ", ".join(
            f"{p.number}:{short(p.id)} knows {p.machine.table.live_count}"
            f" links {len(p.machine.links)}"
            for p in self.up()
        )
        last = ", ".join(f"{s.at:.2f} {s.by} {s.kind} {short(s.about)}" for s in self.said[-20:])
        return (
            f"World(seed={self.seed}, now={self.now}, {asdict(self.profile)}, {up}; last: {last})"
        )


class SignedWorld(World):
    """A network of certified members, which verify all messages; a forger loses its link."""

    def __init__(self, network, *, seed=0, **options):
        super().__init__(self._record_of, seed=seed, network_id=network.id, **options)
        self.network = network
        self.forgers = []  # the forger's number, for each closed link

    def person(self, number):
        """The certified member with this number."""
        return self.network.person(number)

    def _record_of(self, number, **changes):
        return self.person(number).says(**changes)

    def _create(self, number, record, network_id, table, rings):
        peer = super()._create(number, record, network_id, table, rings)
        peer.machine = OverlayMachine(
            record,
            network_id=network_id,
            profile=self.profile,
            rng=random.Random(f"{self.seed}/{number}"),
            now=self.now,
            signer=self.person(number).signer,
        )
        return peer

    def inject(self, number, source, message):
        peer = self.peers[number]
        signer = self.person(number).signer
        try:
            message = believed(message, signer, peer.machine.table)
        except Forged:
            self._turn_out(peer, self.peers[source])
        else:
            super().inject(number, source, message)

    def arrive(self, connection, peer, other, message):
        if other.running and other.connections.get(peer.id) is connection:
            self.inject(other.number, peer.number, message)

    def _turn_out(self, peer, forger):
        self.forgers.append(forger.number)
        connection = peer.connections.pop(forger.id, None)
        if connection is not None:
            self.close_other_end(forger.id, peer.id, connection, True)
            self.handle(peer, LinkDown(forger.id, orderly=True))
