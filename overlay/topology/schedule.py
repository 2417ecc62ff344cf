"""Defines `Schedule`, the data structure that says who averages with whom in each round.

Rules kept here:
- a schedule is plain, immutable data; the caller maps positions to peers;
- `rows[i][j] = w` means that position i adds w times j's vector. Its own vector has the rest of the
  weight, 1 − sum. For a weight of None, the job's rule decides;
- an edge may have one direction, but both its ends need the link.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import networkx as nx

Row = Mapping[int, float | None]
Rows = tuple[Row, ...]


@dataclass(frozen=True, slots=True, eq=False)  # keeps Mapping's `==`, which compares the items
class CompleteRow(Mapping[int, float | None]):
    """A row of the complete graph, in constant memory: it has the weight None for all positions
    0..count-1 except `position`."""

    count: int
    position: int

    def __getitem__(self, other: int) -> None:
        if other == self.position or not 0 <= other < self.count:
            raise KeyError(other)

    def __iter__(self) -> Iterator[int]:
        yield from range(self.position)
        yield from range(self.position + 1, self.count)

    def __len__(self) -> int:
        return self.count - 1


@dataclass(frozen=True, slots=True)
class Schedule:
    """Mixing graphs on positions 0..n-1; round r uses `rounds[r % period]`."""

    rounds: tuple[Rows, ...]  # [period][n]
    # For each position, the positions that receive its vector without sending theirs back.
    _receivers: Mapping[int, frozenset[int]] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if not self.rounds:
            raise ValueError("a schedule needs at least one round; it may be empty")
        if len({len(rows) for rows in self.rounds}) > 1:
            raise ValueError("all rounds of a schedule must have the same number of positions")
        object.__setattr__(self, "_receivers", _one_way_receivers(self.rounds))

    @property
    def count(self) -> int:
        """n, the number of positions."""
        return len(self.rounds[0])

    @property
    def period(self) -> int:
        return len(self.rounds)

    @property
    def explicit(self) -> bool:
        """Whether the schedule sets every weight, so that the job's rule is not used."""
        return all(None not in row.values() for rows in self.rounds for row in rows)

    def row(self, position: int, round: int) -> Row:
        """The positions whose vectors `position` averages in a round, with their weights."""
        return self.rounds[round % self.period][position]

    def links(self, position: int) -> frozenset[int]:
        """All positions that send a vector to this one, or receive its vector, in any round.

        Costs O(period × degree), because `_receivers` is computed once for all positions.
        """
        senders = (rows[position] for rows in self.rounds)
        return self._receivers.get(position, frozenset()).union(*senders)


def mutual_rows(n: int, edges: Iterable[tuple[int, int, float | None]]) -> Rows:
    """Build the rows of one round from undirected edges: (one end, other end, weight or None)."""
    rows: list[dict[int, float | None]] = [{} for _ in range(n)]
    for first, second, weight in edges:
        rows[first][second] = rows[second][first] = weight
    return tuple(rows)


def from_edges(n: int, edges: Iterable[tuple[int, int]]) -> Schedule:
    """The same undirected graph in every round; the job's rule sets the weights."""
    return Schedule((mutual_rows(n, ((first, second, None) for first, second in edges)),))


def graph(schedule: Schedule, round: int, names: Sequence[Hashable]) -> nx.Graph:
    """One round as a graph whose nodes are `names`, one per position (see `rows_graph`)."""
    if len(names) != schedule.count:
        raise ValueError(f"{len(names)} names for {schedule.count} positions; each needs one name")
    rows = schedule.rounds[round % schedule.period]
    return rows_graph(
        {
            names[position]: {names[other]: weight for other, weight in row.items()}
            for position, row in enumerate(rows)
        }
    )


def rows_graph(rows: Mapping[Any, Mapping[Any, float | None]]) -> nx.Graph:
    """The rows as a graph, with the edge attribute `weight` for each weight that is not None.

    An nx.DiGraph if some edge has only one direction or two different weights; its edge u → v means
    that u sends its vector to v.
    """
    import networkx as nx  # imported here to save memory in daemons that never need a graph

    mutual = all(
        rows[sender].get(receiver, _ABSENT) == weight
        for receiver, row in rows.items()
        for sender, weight in row.items()
    )
    result = nx.Graph() if mutual else nx.DiGraph()
    result.add_nodes_from(rows)
    for receiver, row in rows.items():
        for sender, weight in row.items():
            attributes = {} if weight is None else {"weight": weight}
            result.add_edge(sender, receiver, **attributes)
    return result


_ABSENT = -1.0  # marks a missing edge; it differs from None and from every weight


def _one_way_receivers(rounds: Iterable[Rows]) -> dict[int, frozenset[int]]:
    receivers: defaultdict[int, set[int]] = defaultdict(set)
    for rows in rounds:
        for position, row in enumerate(rows):
            if isinstance(row, CompleteRow):  # all edges are mutual; checking them takes n² steps
                continue
            for sender in row:
                if position not in rows[sender]:
                    receivers[sender].add(position)
    return {position: frozenset(positions) for position, positions in receivers.items()}
