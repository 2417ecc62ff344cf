"""Helper functions for the mixing graph and the mixing weights of gossip averaging.

The *mixing graph* says who averages models with whom. A peer's neighbours in it are its *partners*.
A peer's *row* of the mixing matrix maps each partner to its weight, or to None if a rule such as
Metropolis computes the weight. A *learner* is a member that trains. The overlay (the peer-to-peer
network) builds the graph from the job's settings, which `topology_of` converts for it.

A graph can change from round to round, and repeats after its *period*. The rounds are numbered from
1, but the graphs of a period from 0. The weight of a missing partner is added to the peer's own
weight, so rows sum to 1.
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
    step = number - 1
    linked = graph.topology.links(me)
    receivers = frozenset(peer for peer in linked if me in graph.mixing(peer, step))
    return graph.mixing(me, step), receivers


def rows_of(graph: Graph, number: int) -> Rows:
    """Return the rows of all learners in round `number`, as this peer computes them."""
    return {peer: graph.mixing(peer, number - 1) for peer in graph.learners()}


def weighted_rows(rows: Rows, rule: str) -> list[dict[int, float]]:
    """Fill in the missing weights of `rows` by `rule`, and replace each peer id by its position in
    `rows`.
    """
    index = {peer: number for number, peer in enumerate(rows)}
    # For each peer: in how many rows it appears, that is, how many peers mix its model.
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
    """Return a digest of the live learners and their SWIM incarnations. It changes when a learner
    joins, leaves or restarts, and is never 0.
    """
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
    """Return this peer's own weight, and the weights of the peers whose models arrived.

    - `rule`: a key of ROWS.
    - `own_degree`, `degrees`: the number of partners of this peer, and of each sender.
    - `stated_weights`: the weights that the graph itself states. The rule computes the others.

    The own weight makes the sum 1. With the rule `push`, it is the fraction that this peer did not
    send away.
    """
    row = ROWS[rule](own_degree, degrees)
    # With `push`, each peer splits its model equally among itself and its partners.
    if rule == "push":
        return 1.0 / (1 + own_degree), row
    for peer in row:
        if (weight := stated_weights.get(peer)) is not None:
            row[peer] = weight
    return 1.0 - sum(row.values()), row
