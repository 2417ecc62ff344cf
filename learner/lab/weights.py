"""Builds the laboratory's mixing matrices, from the same graphs and weights as on a real network.

W[i, j] is the weight that peer i gives to the message of peer j. The added liars are called
*extra* neighbours here.

This is the only module of `learner` that imports `overlay`. It uses only the pure graph functions,
which need no links or members.

A `complete` graph has n² weights. With thousands of peers it is slow to set up, and the conditions
`miss` and `loss` repeat that work in every round.
"""

from __future__ import annotations

import functools
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import torch
from torch import Tensor

from gossipd.inputs.limits import beyond_memory
from learner.errors import LearnerError
from learner.job.edges import parse_edge, peer_names
from learner.job.settings import Job
from learner.job.sizes import records_around, weights_by_masses, weights_by_records
from overlay.topology.mixing_graph import Choice, NamedEdge, Topology, exact, make
from overlay.topology.mixing_matrix import mixing_row
from overlay.topology.rings import Rings

# A matrix is stored sparse if it has more than DENSE_PEERS rows, and less than the fraction
# SPARSE_DENSITY of its entries is not zero.
DENSE_PEERS = 256
SPARSE_DENSITY = 0.1
# The least memory that one edge needs: an entry in a `Row`, and one in the list from which the
# matrix is made.
EDGE_BYTES = 150

Row = dict[int, float]  # the weights that one peer gives to its neighbours, by their numbers


@dataclass(eq=False)
class Round:
    """The mixing matrix W of one round. Its rows sum to 1. For push-sum, in which a peer splits its
    message among its receivers, its columns do."""

    rows: list[Row]  # `rows[i]` has the weights that peer i gives to the messages of others
    own: list[float]  # `own[i]` is the weight that peer i gives to its own message
    # `extra[i]` is the weight that peer i gives to each extra neighbour. It is filled only if peers
    # are weighted by their records.
    extra: list[float] = field(default_factory=list)

    def without(self, missing: set[tuple[int, int]], *, push: bool = False) -> Round:
        """Return W without the exchanges (receiver, sender) in `missing`.

        The weight of a missing exchange is added to the receiver's own weight, so that rows keep
        their sum. With `push` (push-sum) it is added to the sender's, so that columns keep their
        sum.
        """
        if not missing:
            return self
        rows = [dict(row) for row in self.rows]
        own = list(self.own)
        for receiver, sender in sorted(missing):
            own[sender if push else receiver] += rows[receiver].pop(sender, 0.0)
        return Round(rows, own, self.extra)

    def by_masses(self, masses: Sequence[float]) -> tuple[Round, list[float]]:
        """Return W for one exchange of the merge, and the peers' masses after it.

        A peer's *mass* m starts as its size. The new masses are m' = W m, and the new weights are
        W[i, j] · m[j] / m'[i]. So matrices that would give all peers the plain mean of the models
        give them the mean weighted by size.
        """
        mass_of = dict(enumerate(masses))
        steps = [
            weights_by_masses(mass_of[peer], mass_of, row) for peer, row in enumerate(self.rows)
        ]
        rows = [row for row, _ in steps]
        return Round(rows, [1.0 - sum(row.values()) for row in rows]), [mass for _, mass in steps]

    @functools.cached_property
    def matrix(self) -> Tensor:
        """The matrix W as float32 [n, n]. It is sparse if that is faster."""
        count = len(self.rows)
        entries = [
            (receiver, sender, weight)
            for receiver, row in enumerate(self.rows)
            for sender, weight in sorted([(receiver, self.own[receiver]), *row.items()])
        ]
        receivers, senders, weights = (
            torch.tensor(column) for column in zip(*entries, strict=True)
        )
        if count > DENSE_PEERS and len(entries) < SPARSE_DENSITY * count**2:
            # The entries are sorted by row, so a row starts after those of all earlier rows.
            starts = torch.bincount(receivers + 1, minlength=count + 1).cumsum(0)
            return _sparse(starts, senders, weights.float(), count)
        dense = torch.zeros(count, count)
        dense[receivers, senders] = weights.float()
        return dense


def _sparse(starts: Tensor, columns: Tensor, weights: Tensor, count: int) -> Tensor:
    """Build a CSR matrix [count, count]. `starts` has the index of each row's first entry."""
    with warnings.catch_warnings():
        # torch warns that sparse matrices are in beta.
        warnings.simplefilter("ignore")
        return torch.sparse_csr_tensor(starts, columns, weights, (count, count))


class Mixing(Protocol):
    """The mixing matrices of all rounds."""

    def set_present(self, present: Sequence[int]) -> None:
        """Let only these peers mix from now on."""

    def set_sizes(self, sizes: Mapping[int, int]) -> None:
        """From now on, weigh the peers by these numbers of records, so that each record counts the
        same. An extra neighbour counts as much as the largest peer.
        """

    @property
    def period(self) -> int:
        """The number of rounds after which the matrices repeat."""

    def average_exactly(self) -> None:
        """Switch to matrices that give all peers their exact average after one period."""

    def at(self, round: int) -> Round:
        """Return the matrix of a round. Rounds count from 1."""

    def links(self, peer: int) -> list[int]:
        """Return all peers that are this peer's neighbours in some round."""


class NoMixing:
    """The `Mixing` in which no peer mixes with another, so that W is the identity matrix."""

    def __init__(self, count: int) -> None:
        self._round = Round([{} for _ in range(count)], [1.0] * count)

    period = 1

    def set_present(self, present: Sequence[int]) -> None:
        pass

    def set_sizes(self, sizes: Mapping[int, int]) -> None:
        pass

    def average_exactly(self) -> None:
        pass

    def at(self, round: int) -> Round:
        return self._round

    def links(self, peer: int) -> list[int]:
        return []


def _check_memory_for_edges(job: Job, count: int) -> None:
    gossip = job.gossip
    # The fraction of all n² pairs that have an edge. The other topologies have few edges.
    edge_density = {"complete": 1.0, "erdos-renyi": gossip.probability}.get(gossip.topology, 0.0)
    if lack := beyond_memory(int(edge_density * count**2) * EDGE_BYTES):
        raise LearnerError(
            "job",
            f"the edges of {gossip.topology} with {count:,} peers need {lack}; lower"
            ' partition.parts, or set gossip.topology = "expander"',
        )


class Weights:
    """The `Mixing` of a job's graph on the peers 0 … n−1. See `Mixing` for the methods."""

    def __init__(
        self,
        job: Job,
        count: int,
        *,
        names: Sequence[str] = (),
        seed: str = "",
        extra_neighbours: int = 0,
    ) -> None:
        """Build the job's graph on `count` peers.

        - `names`: the peers' ids. The default is the names in the job's edges, or the peers'
          numbers;
        - `seed`: stands for the network's id. Graphs are built from *rings*, which are
          pseudo-random orders of the peers, and `names` and `seed` determine these orders;
        - `extra_neighbours`: how many every peer has. Their weight is included in `Round.own`.

        Raises ValueError for an unknown topology, and LearnerError (job) if the job's edges name
        another number of peers.
        """
        self._extra_neighbours = extra_neighbours
        listed_edges = job.gossip.edges
        default_names = (
            peer_names(listed_edges, count)
            if listed_edges
            else [str(number) for number in range(count)]
        )
        self._names = list(names or default_names)
        if len(self._names) != count:
            raise LearnerError(
                "job", f"gossip.edges name {len(self._names)} peers ({', '.join(self._names)}), but"
                f" there are {count}; set partition.parts = {len(self._names)}",
            )  # fmt: skip
        # The graph knows the peers by name, and the matrices by number.
        self._numbers = {name: number for number, name in enumerate(self._names)}
        self._present = set(self._names)
        gossip = job.gossip
        _check_memory_for_edges(job, count)
        edges = tuple(
            NamedEdge(e.one, e.other, e.weight, e.one_way) for e in map(parse_edge, gossip.edges)
        )
        self._choice = choice = Choice(
            gossip.topology, gossip.degree, gossip.probability, edges, gossip.own_graph
        )
        self._rings = Rings(seed, choice.rings)
        for name in self._names:
            self._rings.add(name)
        self._topology: Topology = make(
            choice, self._rings, self._is_present, lambda name: None, seed=seed
        )
        # How `mixing_row` computes the weights from the degrees: "metropolis", "uniform" or "push".
        self._rule = "push" if job.traits.pushes else gossip.mixing
        self._sizes: Mapping[int, int] = {}  # each peer's records; empty if all count the same
        # The matrices built so far, by their *step*: their index in the period, from 0.
        self._cached_rounds: dict[int, Round] = {}

    def set_sizes(self, sizes: Mapping[int, int]) -> None:
        self._sizes = sizes
        self._cached_rounds.clear()

    def _is_present(self, name: str) -> bool:
        return name in self._present

    def average_exactly(self) -> None:
        self._topology = exact(self._choice, self._topology, self._rings, self._is_present)
        self._rule = "metropolis"
        self._sizes = {}
        self._cached_rounds.clear()

    @property
    def period(self) -> int:
        return self._topology.period

    def set_present(self, present: Sequence[int]) -> None:
        chosen = {self._names[number] for number in present}
        if chosen != self._present:
            self._present.clear()
            self._present.update(chosen)
            self._topology.invalidate()
            self._cached_rounds.clear()

    def at(self, round: int) -> Round:
        if self._topology.problem:
            raise LearnerError("job", self._topology.problem)
        step = (round - 1) % self.period
        if step not in self._cached_rounds:
            self._cached_rounds[step] = self._build_matrix(step)
        return self._cached_rounds[step]

    def links(self, peer: int) -> list[int]:
        return sorted(self._numbers[name] for name in self._topology.links(self._names[peer]))

    def _build_matrix(self, step: int) -> Round:
        # Each peer's senders, with the weight that the graph prescribes for each, or None.
        graph_rows = [
            {self._numbers[other]: w for other, w in self._topology.row(name, step).items()}
            if name in self._present
            else {}
            for name in self._names
        ]
        out_degrees = [0] * len(graph_rows)  # for each peer, how many peers receive its message
        for row in graph_rows:
            for other in row:
                out_degrees[other] += 1
        if self._extra_neighbours:
            self._refuse_given_weights(graph_rows)
            out_degrees = [degree + self._extra_neighbours for degree in out_degrees]
        if self._sizes:
            return self._by_records(graph_rows)
        matrix = Round([], [])
        for peer, row in enumerate(graph_rows):
            # A peer's degree is the number of its senders, but with push-sum of its receivers.
            degree = (
                out_degrees[peer] if self._rule == "push" else len(row) + self._extra_neighbours
            )
            degrees = {other: out_degrees[other] for other in row}
            own_weight, weights = mixing_row(self._rule, degree, degrees, row)
            matrix.rows.append(weights)
            matrix.own.append(own_weight)
        return matrix

    def _by_records(self, graph_rows: list[dict[int, float | None]]) -> Round:
        """Build the matrix that weighs each peer by its number of records (`learner.job.sizes`).

        Let v[i] be the total size of peer i and its neighbours. Then W[i, j] is size[j] divided by
        max(v[i], v[j]), which keeps the size-weighted mean of the models. On a complete graph,
        these are FedAvg's weights. Weights that the graph prescribes enter W and v as factors.
        """
        # The extra neighbours get the numbers −1, −2, …, and the size of the largest peer.
        outside_sizes = dict.fromkeys(range(-self._extra_neighbours, 0), max(self._sizes.values()))
        own_sizes = [self._sizes.get(peer, 1) for peer in range(len(graph_rows))]
        neighbour_sizes = [
            {other: own_sizes[other] for other in row} | outside_sizes for row in graph_rows
        ]
        # This is v. The extra neighbours count in it, but get no entry in `rows`.
        records_nearby = list(map(records_around, own_sizes, neighbour_sizes, graph_rows))
        rows = [
            weights_by_records(
                own_sizes[peer],
                neighbour_sizes[peer],
                row,
                {other: records_nearby[other] for other in row},
            )
            for peer, row in enumerate(graph_rows)
        ]
        extra = [outside_sizes[-1] / records for records in records_nearby] if outside_sizes else []
        return Round(rows, [1.0 - sum(row.values()) for row in rows], extra)

    def _refuse_given_weights(self, graph_rows: list[dict[int, float | None]]) -> None:
        if any(weight is not None for row in graph_rows for weight in row.values()):
            raise LearnerError(
                "job", "this graph has its own weights, so liars cannot be added to it; use another"
                " topology, or list liars among its peers (liars.peers)",
            )  # fmt: skip
