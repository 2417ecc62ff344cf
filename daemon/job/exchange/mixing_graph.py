"""Convert the job's mixing graph for the overlay, and read a round's partners from the overlay's.

The mixing graph says who averages models with whom. A peer's *row* of the mixing matrix has its
partners, with their weights.

The rounds of a run are numbered from 1, the graphs of a period from 0. The weight of a missing
partner is added to the peer's own weight, so rows sum to 1.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Mapping

from daemon.job.state.group import Graph, Group
from learner.job.edges import parse_edge
from learner.job.settings import Gossip
from overlay.topology.mixing_graph import Choice, NamedEdge, Row
from overlay.topology.mixing_matrix import metropolis_row, push_row, uniform_row

Rows = Mapping[str, Row]


def topology_of(gossip: Gossip, *, may_call: bool = True) -> Choice:
    """The job's mixing graph as the overlay's `Choice`. An external topology that this peer may not
    call becomes an empty graph."""
    if gossip.own_graph and not may_call:
        return Choice("static")
    edges = (parse_edge(text) for text in gossip.edges)
    return Choice(
        gossip.topology,
        gossip.degree,
        gossip.probability,
        tuple(NamedEdge(edge.one, edge.other, edge.weight, edge.one_way) for edge in edges),
        gossip.own_graph,
    )


def row_and_receivers(graph: Graph, number: int) -> tuple[Row, frozenset[str]]:
    """This peer's row of the mixing matrix in round `number`, and the members that mix this peer's
    message."""
    me = graph.me
    step = number - 1
    linked = graph.topology.links(me)
    receivers = frozenset(peer for peer in linked if me in graph.mixing(peer, step))
    return graph.mixing(me, step), receivers


def rows_of(graph: Graph, number: int) -> Rows:
    """The rows of all learners in round `number`, as this peer computes them."""
    return {peer: graph.mixing(peer, number - 1) for peer in graph.learners()}


def weighted_rows(rows: Rows, rule: str) -> list[dict[int, float]]:
    """The rows with all weights, by the peers' indices in `rows`."""
    index = {peer: number for number, peer in enumerate(rows)}
    out_degrees = Counter(other for row in rows.values() for other in row)
    by_rule = uniform_row if rule == "uniform" else metropolis_row
    weighted = []
    for row in rows.values():
        computed = by_rule(len(row), {other: out_degrees[other] for other in row})
        weighted.append(
            {
                index[other]: computed[other] if weight is None else weight
                for other, weight in row.items()
            }
        )
    return weighted


def participants(overlay: Group) -> int:
    """A digest of the peers that train and their incarnations, greater than 0."""
    peers = sorted(
        f"{record.peer_id} {record.incarnation}"
        for record in overlay.members.live()
        if record.learner
    )
    digest = hashlib.blake2b("\n".join(peers).encode(), digest_size=6).digest()
    return 1 + int.from_bytes(digest)


Rule = Callable[[int, Mapping[str, int]], dict[str, float]]
ROWS: dict[str, Rule] = {
    "metropolis": metropolis_row,
    "uniform": uniform_row,
    "push": push_row,
}


def mixing_row(
    rule: str,
    own_degree: int,
    degrees: Mapping[str, int],
    stated_weights: Mapping[str, float | None],
) -> tuple[float, dict[str, float]]:
    """This peer's own weight, and the weights of the peers whose messages arrived.

    `degrees`: each peer's number of partners. `given`: the topology's own weights; where it has
    none, the rule computes them. The own weight makes the sum 1; with the rule `push` it is the
    share that this peer did not send.
    """
    row = ROWS[rule](own_degree, degrees)
    if rule == "push":
        return 1.0 / (1 + own_degree), row
    for peer in row:
        if (weight := stated_weights.get(peer)) is not None:
            row[peer] = weight
    return 1.0 - sum(row.values()), row
