"""A simulated network that also measures: detection times, false deaths, and the state of links.

Rules kept here:
- a reported death is *false* if the member runs normally and the reporting peer can reach it. It is
  *true* if the member is stopped, out of reach, or was recently interrupted (*excused*). A death of
  a process that has ended is neither. Each incarnation of a member counts once;
- the network has recovered (is *whole*) when the running peers are connected, and each has a link
  to all its neighbours on their hash rings. A link counts only if it is up at both ends.
"""

from __future__ import annotations

import statistics
from array import array
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from overlay.membership.neighbours import MEMBERSHIP_RINGS
from overlay.membership.view import Report
from overlay.simulator.network import SimulatedNetwork
from overlay.simulator.peer import SimulatedPeer
from overlay.topology.rings import Rings
from overlay.wire.messages import LinkMessage

if TYPE_CHECKING:
    import networkx as nx


class ObservedNetwork(SimulatedNetwork):
    """A simulated network that counts the events that its peers report, and their messages."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        # The scenario enters its victims as keys here, and fills `survivors` and `excused`. For
        # each victim, this has the times at which the survivors learned of its death.
        self.learned: dict[str, array[float]] = {}
        self.survivors: set[str] = set()
        self.deaths_said: array[float] = array("d")  # times of all other reported deaths
        self.excused: set[str] = set()
        # Both hold pairs (peer, incarnation).
        self.false_deaths: set[tuple[str, int]] = set()
        self.true_deaths: set[tuple[str, int]] = set()
        # The number of reported events of each kind.
        self.kinds: dict[str, int] = {}
        # The number of sent messages of each type.
        self.traffic: dict[str, int] = {}

    def seen(self, peer: SimulatedPeer, report: Report) -> None:
        """Count a report of `peer`. If it reports a death, decide whether the death is false."""
        kind = report.kind
        self.kinds[kind] = self.kinds.get(kind, 0) + 1
        if kind != "member.dead":
            return
        subject = report.data["peer"]
        learned = self.learned.get(subject)
        if learned is None:
            self.deaths_said.append(self.now)
            self._classify_death(peer, subject)
        elif peer.id in self.survivors:
            learned.append(self.now)

    def _classify_death(self, reporter: SimulatedPeer, subject: str) -> None:
        member = self.peer(subject)
        if not member.running:
            return
        fate = reporter.machine.table.fate(subject)
        current = member.machine.table.me.incarnation
        reported = current if fate is None else fate.incarnation
        death = (subject, reported)
        is_healthy = member.is_up and subject not in self.excused  # `is_up`: not stopped
        # A reporter cannot reach a member across a partition, or while its own packets are dropped.
        is_reachable = not self.is_cut(reporter.id, subject) and reporter.id not in self.cut_ids()
        # A stopped peer may learn of a true death only after the member has refuted it.
        is_late_report = reported != current and death in self.true_deaths
        if not (is_healthy and is_reachable):
            self.true_deaths.add(death)
        elif not is_late_report:
            self.false_deaths.add(death)

    def sent(self, peer: SimulatedPeer, message: LinkMessage) -> None:
        kind = type(message).__name__
        self.traffic[kind] = self.traffic.get(kind, 0) + 1

    def links(self, members: Iterable[SimulatedPeer] | None = None) -> nx.Graph:
        """The graph of the links between `members`, by default the running peers."""
        return links_between(self.up() if members is None else members)

    def neighbours_of_all(self, members: Iterable[SimulatedPeer]) -> dict[str, frozenset[str]]:
        """Compute the neighbours that each member should have if there were only these members."""
        rings = Rings(self.network_id, MEMBERSHIP_RINGS)
        ids = [peer.id for peer in members]
        for peer in ids:
            rings.add(peer)
        return {peer: rings.neighbours(peer, MEMBERSHIP_RINGS, lambda _: True) for peer in ids}

    def is_whole(self, wanted: dict[str, frozenset[str]]) -> tuple[bool, bool]:
        """Return whether the links form a connected graph, and whether all wanted links are up.

        `wanted` maps the id of each member to the neighbours that it should have.
        """
        import networkx as nx

        members = [self.peer(peer) for peer in wanted]
        has_all_links = all(
            peer.connections.keys() >= wanted[peer.id]
            and all(
                self.peer(o).connections.get(peer.id) is peer.connections[o]
                for o in wanted[peer.id]
            )
            for peer in members
        )
        # If all links are up, the rings are connected.
        is_connected = has_all_links or nx.is_connected(self.links(members))
        return is_connected, has_all_links


def links_between(members: Iterable[SimulatedPeer]) -> nx.Graph:
    """The links between these peers that are up at both ends."""
    import networkx as nx

    chosen = {peer.id: peer for peer in members}
    graph = nx.Graph()
    graph.add_nodes_from(chosen)
    graph.add_edges_from(
        (peer.id, other)
        for peer in chosen.values()
        for other, connection in peer.connections.items()
        if other in chosen and chosen[other].connections.get(peer.id) is connection
    )
    return graph


def spread(times: Iterable[float], since: float) -> dict[str, float | None]:
    """The first, median and last time, in seconds after `since`; None without times."""
    after = sorted(at - since for at in times)
    if not after:
        return {"first": None, "median": None, "last": None}
    return {"first": after[0], "median": statistics.median(after), "last": after[-1]}
