"""Passes a job's topology to the overlay, and reads the rows of the mixing matrix from it.

A `Row` maps each partner to its weight, or to None if a rule such as Metropolis computes the
weight. The weight of a missing partner is added to the peer's own weight, so rows sum to 1.

Rounds are numbered from 1, but the graphs of a period from 0.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping

from daemon.job.state.group import Graph, Group
from learner.job.edges import parse_edge
from learner.job.settings import Gossip
from overlay.topology.mixing_graph import Choice, NamedEdge, Row
from overlay.topology.mixing_matrix import mixing_row

Rows = Mapping[str, Row]


def topology_of(gossip: Gossip, *, may_call: bool = True) -> Choice:
    """Convert the job's settings for the mixing graph into the overlay's `Choice`.

    A job can name code that builds its own graph. If this peer may not run that code (`may_call` is
    false), the graph is empty.
    """
    if gossip.own_graph and not may_call:
        return Choice("static")  # a graph of listed edges, and none is listed
    edges = (parse_edge(text) for text in gossip.edges)
    return Choice(
        gossip.topology,
        gossip.degree,
        gossip.probability,
        tuple(NamedEdge(edge.one, edge.other, edge.weight, edge.one_way) for edge in edges),
        gossip.own_graph,
    )


def row_and_receivers(graph: Graph, number: int) -> tuple[Row, frozenset[str]]:
    """Return this peer's row of the mixing matrix in round `number`, and the members that mix this
    peer's model in that round.
    """
    me = graph.me
    graph_index = number - 1
    linked = graph.topology.links(me)
    receivers = frozenset(peer for peer in linked if me in graph.mixing(peer, graph_index))
    return graph.mixing(me, graph_index), receivers


def rows_of(graph: Graph, number: int) -> Rows:
    """Return the rows of all training members in round `number`, as this peer computes them."""
    return {peer: graph.mixing(peer, number - 1) for peer in graph.learners()}


def weighted_rows(rows: Rows, rule: str) -> list[dict[int, float]]:
    """Fill in the missing weights of `rows` by `rule`, and replace each peer id by its position in
    `rows`.
    """
    index = {peer: number for number, peer in enumerate(rows)}
    # For each peer: how many peers mix its model.
    out_degrees = Counter(other for row in rows.values() for other in row)
    weighted = []
    for row in rows.values():
        _, weights = mixing_row(rule, len(row), {other: out_degrees[other] for other in row}, row)
        weighted.append({index[other]: weight for other, weight in weights.items()})
    return weighted


def participants(overlay: Group) -> int:
    """Return a digest of the live training members and their incarnations. It changes when one of
    them joins, leaves or restarts, and is never 0.
    """
    peers = sorted(
        f"{entry.peer_id} {entry.incarnation}" for entry in overlay.members.live() if entry.learner
    )
    digest = hashlib.blake2b("\n".join(peers).encode(), digest_size=6).digest()
    return 1 + int.from_bytes(digest)
