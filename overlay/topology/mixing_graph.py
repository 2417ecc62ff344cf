"""Computes a job's mixing graph from the network's members: each peer's partners and links.

Rules kept here:
- a graph depends only on the network id and the set of members, so peers with equal member tables
  compute equal graphs, and links are symmetric;
- if the graph changes from round to round, a peer has links to its partners in all rounds of the
  period.

The topology `expander` is a union of *hash rings*, each of which orders the members in a circle by
a hash of their ids. So a join or departure changes at most three edges per ring. All others number
the members along the first ring, and compute their schedule anew after every such change.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from overlay.topology import graphs
from overlay.topology.base_k import base_k
from overlay.topology.graphs import SUM_TOLERANCE
from overlay.topology.own_graph import GraphImpossible, OwnGraph, own_schedule
from overlay.topology.rings import IsMember, Rings
from overlay.topology.schedule import Schedule, from_edges
from overlay.topology.schedule import graph as schedule_graph
from overlay.topology.spanning_tree import spanning_tree
from overlay.wire.entries import MemberEntry

if TYPE_CHECKING:
    import networkx as nx

DEFAULT_DEGREE = 6

# The weight of each partner, by its id; None if the job's rule decides.
Row = Mapping[str, float | None]


@dataclass(frozen=True, slots=True)
class NamedEdge:
    """An edge of the topology `static` between two members, each given by its id or its name. If
    the edge is one-way, only `one` sends its vectors to `other`."""

    one: str
    other: str
    weight: float | None = None
    one_way: bool = False


@dataclass(frozen=True, slots=True)
class Choice:
    """A topology by name, with its parameters.

    - `degree` is the number of neighbours per peer in `expander` (even) and `random-regular`, the
      maximum number of partners per round in `base-k`, and the number of rounds of the period in
      `random-matching`.
    - `probability` is the probability of each edge in `erdos-renyi`.
    - `edges` is the user's list of edges for `static`.
    - `own` is the user's function that builds the graph, for a name that is not in NAMES.
    - With `links_all`, all members of the graph have links to each other, even if they do not mix.
    """

    name: str = "expander"
    degree: int = DEFAULT_DEGREE
    probability: float = 0.5
    edges: tuple[NamedEdge, ...] = ()
    own: OwnGraph | None = None
    links_all: bool = False

    @property
    def rings(self) -> int:
        """The number of hash rings that the topology needs."""
        return max(1, self.degree // 2) if self.name == "expander" else 1


class Topology(Protocol):
    """The mixing graphs of a job's current members.

    In both implementations, `rings` has all known peers, and `is_member` selects the job's members.
    """

    @property
    def is_local(self) -> bool:
        """Whether a joining or leaving member changes only its neighbours' links."""

    def invalidate(self) -> None:
        """Forget the computed graph, because the members have changed."""

    def links(self, peer: str) -> frozenset[str]:
        """The members to which `peer` needs a link; empty if it is not a member."""

    def row(self, peer: str, number: int) -> Row:
        """A member's partners in round `number`, with weights; empty if it is not a member."""

    @property
    def period(self) -> int:
        """The number of rounds after which the graphs repeat."""

    @property
    def problem(self) -> str:
        """Why there is no graph for the current members, so that they do not mix; '' if there is
        one."""


class Expander:
    """The topology in which a member mixes with its neighbours on the first `count` hash rings."""

    period = 1
    problem = ""

    def __init__(self, rings: Rings, count: int, is_member: IsMember) -> None:
        self._rings = rings
        self._count = count
        self._is_member = is_member

    @property
    def is_local(self) -> bool:
        # In a small network all members are neighbours, so each join or departure concerns all.
        return self._rings.is_large(self._count, self._is_member)

    def invalidate(self) -> None:
        pass  # nothing is cached

    def links(self, peer: str) -> frozenset[str]:
        if not self._is_member(peer):
            return frozenset()
        return self._rings.neighbours(peer, self._count, self._is_member)

    def row(self, peer: str, number: int) -> Row:
        return dict.fromkeys(sorted(self.links(peer)))  # all weights are None


class Scheduled:
    """A topology that is given by a schedule, which is computed only when it is needed."""

    is_local = False

    def __init__(
        self, rings: Rings, is_member: IsMember, make_schedule: Callable[[Sequence[str]], Schedule]
    ) -> None:
        self._rings = rings
        self._is_member = is_member
        self._make_schedule = make_schedule
        self._cached: tuple[list[str], dict[str, int], Schedule] | None = None
        self._problem = ""

    @property
    def problem(self) -> str:
        self._current()  # sets `_problem`
        return self._problem

    @property
    def period(self) -> int:
        return self.schedule.period

    @property
    def schedule(self) -> Schedule:
        return self._current()[2]

    def invalidate(self) -> None:
        self._cached = None

    def links(self, peer: str) -> frozenset[str]:
        members, positions, schedule = self._current()
        if peer not in positions:
            return frozenset()
        return frozenset(members[other] for other in schedule.links(positions[peer]))

    def row(self, peer: str, number: int) -> Row:
        members, positions, schedule = self._current()
        if peer not in positions:
            return {}
        row = schedule.row(positions[peer], number)
        return {members[other]: weight for other, weight in row.items()}

    def _current(self) -> tuple[list[str], dict[str, int], Schedule]:
        """Return the members, each member's position and the schedule."""
        if self._cached is None:
            members = self._rings.order(self._is_member)
            positions = {peer: position for position, peer in enumerate(members)}
            self._problem = ""
            try:
                schedule = self._make_schedule(members)
            except GraphImpossible as error:
                # The user's function has no graph for this number of members, so no member mixes.
                self._problem = str(error)
                schedule = from_edges(len(members), ())
            self._cached = members, positions, schedule
        return self._cached


def make(
    choice: Choice,
    rings: Rings,
    is_member: IsMember,
    entry_of: Callable[[str], MemberEntry | None],
    *,
    seed: str,
) -> Topology:
    """The topology of the members in `rings`; `seed` is the network id. Raises ValueError for an
    unknown name."""
    if choice.name == "expander":
        return Expander(rings, choice.rings, is_member)
    if choice.name == "static":
        return Scheduled(rings, is_member, lambda members: _static(choice, members, entry_of))
    if (own := choice.own) is not None:
        return Scheduled(
            rings, is_member, lambda members: own_schedule(own, len(members), choice.name)
        )
    if choice.name not in BY_COUNT:
        raise ValueError(f"unknown topology {choice.name!r}; known: {', '.join(NAMES)}")
    by_count = BY_COUNT[choice.name]
    return Scheduled(rings, is_member, lambda members: by_count(len(members), choice, seed))


def exact(choice: Choice, usual: Topology, rings: Rings, is_member: IsMember) -> Scheduled:
    """Build the topology for the merge: it gives all members their exact average after one period,
    with one partner in each round. If the user has defined the job's `usual` topology, the merge
    uses only its edges, along a spanning tree.
    """

    def make_schedule(members: Sequence[str]) -> Schedule:
        is_users_graph = choice.name == "static" or choice.own is not None
        if not is_users_graph:
            return base_k(len(members), 1)
        positions = {peer: position for position, peer in enumerate(members)}
        return spanning_tree(
            len(members),
            lambda position: [positions[p] for p in usual.links(members[position]) & {*members}],
        )

    return Scheduled(rings, is_member, make_schedule)


# The topologies whose schedule needs only the number of members, and not their names.
BY_COUNT: dict[str, Callable[[int, Choice, str], Schedule]] = {
    "complete": lambda n, choice, seed: graphs.complete(n),
    "ring": lambda n, choice, seed: graphs.ring(n),
    "star": lambda n, choice, seed: graphs.star(n),
    "torus": lambda n, choice, seed: graphs.torus(n),
    "random-regular": lambda n, choice, seed: graphs.random_regular(
        n, max(1, min(choice.degree, n - 1)), seed
    ),
    "erdos-renyi": lambda n, choice, seed: graphs.erdos_renyi(n, choice.probability, seed),
    "exponential": lambda n, choice, seed: graphs.exponential(n),
    "one-peer-exponential": lambda n, choice, seed: graphs.one_peer_exponential(n),
    "base-k": lambda n, choice, seed: base_k(n, max(1, min(choice.degree, n - 1))),
    "random-matching": lambda n, choice, seed: graphs.random_matching(n, choice.degree, seed),
}
NAMES = ("expander", *BY_COUNT, "static")


def graph(choice: Choice, count: int, number: int, *, seed: str = "") -> nx.Graph:
    """The mixing graph of round `number` on members 0..count-1, for experiments; it has the edge
    attribute `weight` if the topology sets the weights (see `schedule.graph`).

    For `expander`, `seed` is the network id and the numbers are the peer ids. Raises ValueError for
    an unknown name, and for `static`, whose members have names.
    """
    if choice.name in BY_COUNT:
        schedule = BY_COUNT[choice.name](count, choice, seed)
        return schedule_graph(schedule, number, range(count))
    if choice.name != "expander":
        raise ValueError(f"there is no {choice.name!r} graph of {count} members")
    rings = Rings(seed, choice.rings)
    for member in range(count):
        rings.add(str(member))
    expander = Expander(rings, choice.rings, lambda peer: True)
    edges = [(m, int(other)) for m in range(count) for other in expander.links(str(m))]
    return schedule_graph(from_edges(count, edges), 0, range(count))


def _static(
    choice: Choice, members: Sequence[str], entry_of: Callable[[str], MemberEntry | None]
) -> Schedule:
    """Build the schedule of the user's list of edges, without the edges of absent members."""
    positions = {peer: position for position, peer in enumerate(members)}
    # An edge may name a member by its id or by its name. An id has priority over an equal name.
    for peer in members:
        entry = entry_of(peer)
        if entry is not None:
            positions.setdefault(entry.name, positions[peer])
    edges: list[tuple[int, int, float | None, bool]] = []
    totals: dict[int, float] = {}  # the sum of weights by receiver
    known: set[tuple[int, int]] = set()  # (receiver, sender)
    for edge in choice.edges:
        if edge.one not in positions or edge.other not in positions:
            continue
        first = positions[edge.one]
        second = positions[edge.other]
        directions = [(second, first)] if edge.one_way else [(second, first), (first, second)]
        weight = edge.weight or 0.0
        # Members choose their names freely: two may have the same name, and a name may be another
        # member's id. Skip an edge that becomes invalid in this way: a loop, an edge that raises a
        # receiver's weights above 1, or a duplicate.
        fits = all(totals.get(to, 0.0) + weight <= 1 + SUM_TOLERANCE for to, _ in directions)
        if first == second or not fits or not known.isdisjoint(directions):
            continue
        known.update(directions)
        for receiver, _ in directions:
            totals[receiver] = totals.get(receiver, 0.0) + weight
        edges.append((first, second, edge.weight, edge.one_way))
    return graphs.static(len(members), edges)
