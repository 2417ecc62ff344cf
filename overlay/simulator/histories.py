"""Simulates random series of failures (*histories*), and checks that the overlay heals after each.

Start reading at `live_through`. The random seed determines a network of 2 to 200 members, some of
which are hidden or relay-only. It also determines a series of events, such as crashes, outages and
restores from a backup. The time between two events is often too short for the network to heal.

The invariant (docs/operation/failure-detection.md): when the history has ended, two running members
belong together if one has learnt an address at which the other answers. Each such group becomes one
overlay, whose members count exactly each other as alive. The history keeps its own list of the
learnt addresses, so that the check also catches a member that wrongly forgets one.

An outage of days is a jump of all clocks, because its heartbeats would take too long to simulate.
Certificates do not expire here.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from random import Random

from msgspec.structs import replace

from overlay.addresses import NOWHERE
from overlay.identity.certificates import Chain, certify, found_authority
from overlay.identity.keys import new_key
from overlay.machine.events import Dial
from overlay.membership.verification import believed
from overlay.simulator.latency import Conditions, parse_latency
from overlay.simulator.network import SimulatedNetwork, Stored
from overlay.simulator.observer import links_between
from overlay.simulator.peer import Connection, PlaceholderSigner, SimulatedPeer
from overlay.simulator.report import make_entry
from overlay.timing import PROFILES
from overlay.wire.entries import MemberEntry
from overlay.wire.messages import LinkMessage

MAX_MEMBERS = 200
MAX_SHORT_LIVED = 240  # how many members come and go in one event
OUTAGE_DAYS = (0.2, 3.0, 3.0, 14.0, 60.0)  # an outage draws its length from these
# The network has healed if the invariant holds for this many seconds without a break. This is
# longer than a member can stay suspect.
STABLE_S = 10


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one history."""

    seed: int
    # The number of members at the start.
    members: int
    # The number of members that run at the end.
    survivors: int
    # A description of each event.
    events: tuple[str, ...]
    # Seconds from the history's end until the network had healed; None if not in time.
    healed_s: float | None
    # What was still wrong at the time limit; '' if the network healed.
    flaw: str


@dataclass(frozen=True, slots=True)
class Backup:
    """A member's state at one time, and the entries that it had learnt by then."""

    incarnation: int
    stored: Stored
    learnt: dict[str, MemberEntry]


def live_through(seed: int, *, limit_s: float, max_members: int = MAX_MEMBERS) -> Outcome:
    """Simulate the history of a seed, and then at most `limit_s` for the network to heal."""
    history = History(seed, max_members)
    history.happen()
    network = history.network
    groups = history.groups()
    ended_at = last_violation_at = network.now
    flaw = ""
    # Check each second, until the invariant has held for STABLE_S or was broken after `limit_s`.
    while network.now - last_violation_at < STABLE_S and last_violation_at - ended_at <= limit_s:
        network.run_for(1.0)
        if violation := next(filter(None, map(_describe_violation, groups)), ""):
            flaw = violation
            last_violation_at = network.now
    took_s = last_violation_at - ended_at
    has_healed = took_s <= limit_s
    return Outcome(
        seed,
        history.size,
        len(network.up()),
        tuple(history.events),
        took_s if has_healed else None,
        "" if has_healed else flaw,
    )


class VerifyingNetwork(SimulatedNetwork):
    """A simulated network whose peers verify messages as a daemon does. So they drop some parts,
    such as accusations by unknown members.
    """

    def arrive(
        self,
        connection: Connection,
        peer: SimulatedPeer,
        other: SimulatedPeer,
        message: LinkMessage,
    ) -> None:
        machine = other.machine
        verified = believed(message, PlaceholderSigner(other.id), machine.table, machine.is_news)
        super().arrive(connection, peer, other, verified)


class History:
    """A network and the failures that happen to it. Members are known by their numbers."""

    def __init__(self, seed: int, max_members: int) -> None:
        self._seed = seed
        self._rng = rng = Random(f"history {seed}")
        self.size = round(self._log_uniform(2, max_members))
        self.events: list[str] = []
        self.network = VerifyingNetwork(
            seed=seed,
            profile=PROFILES["lan"],
            conditions=Conditions(parse_latency("lan")),
            network_id=make_entry(seed, -1).peer_id,
        )
        self._hidden_fraction = rng.choice([0.0, 0.0, 0.3, 0.8])
        self._relay_count = min(rng.choice([0, 0, 1, 2]), self.size - 1)
        self._hidden: set[int] = set()  # the members that are hidden for good
        self._entries: dict[int, MemberEntry] = {}  # as each member's owner has configured it
        # By member: its ticket's addresses, if it keeps them to dial them again later.
        self._seed_addresses: dict[int, tuple[str, ...]] = {}
        # Whether members do so. Otherwise they dial such an address only once, to join.
        self._keeps_seed_addresses = rng.random() < 0.5
        # For each member, the newest entry that it has seen of every other member.
        self._learnt: dict[int, dict[str, MemberEntry]] = {}
        self._backups: dict[int, Backup] = {}
        # The members join one by one, and then get time to open their links.
        for _ in range(self.size):
            self._join()
            self.network.run_for(0.05)
        self.network.run_for(8.0)

    def happen(self) -> None:
        """Let one to seven random events happen, and then mend the network."""
        # An event that is listed twice is drawn twice as often.
        events: list[Callable[[], str]] = [
            *(self._crash, self._crash, self._restart, self._restart, self._restore),
            *(self._cut, self._outage, self._outage, self._mend, self._churn, self._stop),
        ]
        for _ in range(self._rng.randint(1, 7)):
            self._update_learnt()
            self._back_up()
            self.events.append(self._rng.choice(events)())
            self.network.run_for(self._log_uniform(0.1, 40.0))
        self._mend()

    def groups(self) -> list[list[SimulatedPeer]]:
        """Return the groups of running members that must become one overlay each."""
        import networkx as nx

        self._update_learnt()
        network = self.network
        # Members that have a link belong together too, even if both are hidden.
        graph = links_between(self.network.up())
        for peer in network.up():
            entries = self._learnt[peer.number].values()
            addresses = [address for entry in entries for address in entry.own_addresses]
            for address in (*addresses, *self._seed_addresses[peer.number]):
                other = network.listener(address)
                if other is not None and other.is_up and other.id not in network.hidden:
                    graph.add_edge(peer.id, other.id)
        return [[network.peer(peer) for peer in sorted(g)] for g in nx.connected_components(graph)]

    # Events. Each returns its description.

    def _crash(self) -> str:
        """Processes are killed, or their machines vanish without resetting a connection."""
        running = self._running()
        victims = self._draw_some(running, spare=1)
        is_silent = self._rng.random() < 0.5
        if is_silent:
            # A vanished machine must not refuse dials, even after the cuts end. So also hide it.
            self.network.cut_off(*victims)
            self.network.hidden |= {self.network.peers[number].id for number in victims}
        self.network.kill(*victims)
        return f"{len(victims)} of {len(running)} {'vanish' if is_silent else 'crash'}"

    def _restart(self) -> str:
        """Members start with their stored tables; those that run are ended first."""
        numbers = self._draw_some(range(self.size))
        for number in numbers:
            self._end(number)
        for number in numbers:
            table = self.network.peers[number].machine.table
            self._start_again(number, table.me.incarnation, Stored.of(table, self.network.now))
        return f"{len(numbers)} restart"

    def _restore(self) -> str:
        """Members start from backups, with old tables and old incarnations."""
        numbers = self._draw_some(self._backups)
        for number in numbers:
            self._end(number)
        for number in numbers:
            backup = self._backups[number]
            self._learnt[number] = dict(backup.learnt)
            self._start_again(number, backup.incarnation, backup.stored)
        return f"{len(numbers)} are restored"

    def _cut(self) -> str:
        """Cut some members off, each on its own, or split them from the rest as one group."""
        numbers = self._draw_some(self._running(), spare=1)
        if self._rng.random() < 0.5:
            self.network.cut_off(*numbers)
            return f"{len(numbers)} are cut off"
        self.network.partition([], numbers)  # all other members belong to the first group
        return f"{len(numbers)} are split from the rest"

    def _outage(self) -> str:
        """Cut the network, and let hours or days pass. The cut stays until `_mend`."""
        cut = self._cut()
        self.network.run_for(self._log_uniform(20.0, 120.0))
        self._update_learnt()
        outage_s = 86400 * self._rng.choice(OUTAGE_DAYS)
        # The clocks jump in three steps, so that the members run in between.
        for _ in range(3):
            self.network.skip(outage_s / 3)
            self.network.run_for(10.0)
        return f"{cut} for {outage_s / 86400:.1f} days"

    def _mend(self) -> str:
        self.network.heal()
        for number in self._running():
            self.network.resume(number)
        return "all lines work"

    def _churn(self) -> str:
        """Members join, and soon leave or crash."""
        count = round(self._log_uniform(5, MAX_SHORT_LIVED))
        for _ in range(count):
            if (number := self._join()) is not None:
                process = self.network.peers[number]
                self.network.later(self._log_uniform(0.05, 3.0), process.do, self._end, number)
            self.network.run_for(0.1)
        self.network.run_for(3.0)
        return f"{count} come and go"

    def _stop(self) -> str:
        numbers = self._draw_some(self._running(), spare=1)
        for number in numbers:
            self.network.stop(number)
        return f"{len(numbers)} are stopped"

    # Members.

    def _join(self) -> int | None:
        """Start a new member with a ticket of a running one. Returns its number, or None if no
        running member can be dialled."""
        network = self.network
        number = len(self._entries)
        dialable = [peer.address for peer in network.up() if peer.id not in network.hidden]
        is_first = number == 0
        if not is_first and not dialable:
            return None
        entry = make_entry(self._seed, number)
        # The first members are the relays. Member 0 is never hidden, so that others can join.
        if number < self._relay_count:
            entry = replace(entry, learner=False, chain=_relay_chain())
        elif not is_first and self._rng.random() < self._hidden_fraction:
            self._hidden.add(number)
            network.hidden.add(entry.peer_id)
            # Half of the hidden members do not listen at all. The others are behind a router.
            if self._rng.random() < 0.5:
                entry = replace(entry, addresses=(NOWHERE,))
        self._entries[number] = entry
        ticket = () if is_first else (self._rng.choice(dialable),)
        self._seed_addresses[number] = ticket if self._keeps_seed_addresses else ()
        peer = network.start(number, entry, self._seed_addresses[number])
        if ticket and not self._keeps_seed_addresses:
            network.perform(peer, [Dial(ticket[0], ticket, network.profile.dial_timeout_s)])
        return number

    def _end(self, number: int) -> None:
        """End a member's process: it leaves the network in an orderly way, or it is killed."""
        peer = self.network.peers[number]
        if peer.is_up and self._rng.random() < 0.5:
            self.network.leave(number)
        elif peer.running:
            self.network.kill(number)

    def _start_again(self, number: int, incarnation: int, stored: Stored) -> None:
        """Restart a member with a stored table and the next incarnation. Its address may change."""
        entry = self._entries[number]
        if number not in self._hidden:
            self.network.hidden.discard(entry.peer_id)  # `_crash` may have hidden it
            if self._rng.random() < 0.3:
                entry = self._move(number)
        entry = replace(entry, incarnation=incarnation + 1)
        self.network.start(number, entry, self._seed_addresses[number], stored=stored)

    def _move(self, number: int) -> MemberEntry:
        """Give a member a new address, or swap it with that of a member that does not run."""
        entry = self._entries[number]
        addresses: tuple[str, ...] = (f"wss://moved{len(self.events)}.{number}:7400",)
        # This member does not run now, so the list is never empty.
        free = [n for n in self._entries if n not in self._hidden and n not in self._running()]
        if self._rng.random() < 0.3:
            other = self._rng.choice(free)
            addresses = self._entries[other].addresses
            self._entries[other] = replace(self._entries[other], addresses=entry.addresses)
        self._entries[number] = replace(entry, addresses=addresses)
        return self._entries[number]

    def _back_up(self) -> None:
        """Take a backup of some members. A member keeps its first backup."""
        for number in self._draw_some(range(self.size)):
            table = self.network.peers[number].machine.table
            stored = Stored.of(table, self.network.now)
            learnt = dict(self._learnt[number])
            self._backups.setdefault(number, Backup(table.me.incarnation, stored, learnt))

    def _update_learnt(self) -> None:
        """Add the entries in each member's table to the history's list of what it has learnt."""
        for number, peer in self.network.peers.items():
            if peer.running or number < self.size:  # short-lived members do not start again
                learnt = self._learnt.setdefault(number, {})
                learnt |= {entry.peer_id: entry for entry in peer.machine.table.entries()}

    def _running(self) -> list[int]:
        return [number for number, peer in self.network.peers.items() if peer.running]

    def _draw_some(self, numbers: Iterable[int], *, spare: int = 0) -> list[int]:
        """Draw a few of these members, or nearly all. At least `spare` members are not drawn."""
        candidates = sorted(numbers)
        limit = len(candidates) - spare
        if limit < 1:
            return []
        # `count` is usually small. Half of the time, use its mirror image, which is near `limit`.
        count = int(self._log_uniform(1, limit + 1))
        return sorted(self._rng.sample(candidates, self._rng.choice([count, limit + 1 - count])))

    def _log_uniform(self, low: float, high: float) -> float:
        return math.exp(self._rng.uniform(math.log(low), math.log(high)))


def _describe_violation(group: list[SimulatedPeer]) -> str:
    """Describe how a group of members breaks the invariant now. Return '' if it holds."""
    import networkx as nx

    ids = {peer.id for peer in group}
    for peer in group:
        table = peer.machine.table
        live = set(table.live_ids())
        if live != ids:
            return f"{peer.number} lacks {len(ids - live)} and counts {len(live - ids)} too many"
        # A live fate is a suspicion.
        if any(fate.is_live for fate in table.fates.values()):
            return f"{peer.number} suspects a member"
    return "" if nx.is_connected(links_between(group)) else "the links are not connected"


@functools.cache
def _relay_chain() -> Chain:
    """A certificate that marks a member as a relay. Simulated peers do not check whose it is."""
    key = new_key()
    authority = found_authority(key)
    return certify(
        key.public_key(), "member", issuer_key=key, issuer=(), authority=authority, is_relay=True
    )
