"""Computes the weights and the spectral properties of a mixing graph, for display.

A graph is given as `Rows`: for each peer, its partners with their weights. A weight of None is
computed by the job's rule, Metropolis or uniform.

The daemon runs this file as a separate process, which reads JSON from stdin, prints its answer and
ends. The reasons are that numpy and networkx need 25 MB, and that the eigenvalues of a large graph
take seconds.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from gossipd.api.network import GraphFigures
from overlay.topology.mixing_matrix import (
    MAX_DENSE,
    Rule,
    analyse,
    degrees,
    metropolis_row,
    mixing_matrix,
    period_gap,
    uniform_row,
)
from overlay.topology.schedule import rows_graph

if TYPE_CHECKING:
    import networkx as nx

    from daemon.job.exchange.mixing_graph import Rows


def describe(rounds: list[Rows], at: int, rule: str, me: str) -> GraphFigures:
    """Describe the graph `rounds[at]`, with the weights that the peer `me` gives its partners.
    `rounds` has all graphs of one period.
    """
    graph = rows_graph(rounds[at])
    weights_by = _rule(rounds[at], rule)
    weight_of = _weight_function(graph, weights_by)
    senders_of = graph.predecessors if graph.is_directed() else graph.neighbors
    own_weights = {peer: weight_of(me, peer) for peer in senders_of(me)} if me in graph else {}
    edges = [(u, v, weight_of(v, u)) for u, v in graph.edges]
    if not graph.is_directed():
        edges = [(min(u, v), max(u, v), weight) for u, v, weight in edges]
    analysis = analyse(graph, weights_by)
    return {
        "peers": analysis.peers,
        "edges": analysis.edges,
        "degree_min": analysis.degree_min,
        "degree_max": analysis.degree_max,
        "connected": analysis.connected,
        "diameter": analysis.diameter,
        "spectral_gap": analysis.spectral_gap,
        "weights_by": weights_by,
        "directed": graph.is_directed(),
        "period": len(rounds),
        "period_gap": _period_gap(rounds, rule),
        "weights": dict(sorted(own_weights.items())),
        "self_weight": 1.0 - sum(own_weights.values()) if me in graph else None,
        "edges_list": sorted(edges),
    }


def _weight_function(graph: nx.Graph, by: Rule) -> Callable[[str, str], float]:
    """Return a function `weight_of(receiver, sender)`, which gives the weight of the sender's model
    at the receiver.
    """
    if by == "explicit":
        return lambda receiver, sender: float(graph.edges[sender, receiver]["weight"])
    in_degrees, out_degrees = degrees(graph)
    row_by_rule = metropolis_row if by == "metropolis" else uniform_row

    def weight_of(receiver: str, sender: str) -> float:
        # A weight depends only on the degrees of its two peers, so a row with one sender is enough.
        row = row_by_rule(in_degrees[receiver], {sender: out_degrees[sender]})
        return row[sender]

    return weight_of


def _period_gap(rounds: list[Rows], rule: str) -> float | None:
    """Return the spectral gap of a whole period. Returns None if the graph does not change, is
    empty, or is too large.
    """
    if len(rounds) == 1 or len(rounds[0]) > MAX_DENSE or not rounds[0]:
        return None
    return period_gap([mixing_matrix(rows_graph(rows), _rule(rows, rule)) for rows in rounds])


def _rule(rows: Rows, rule: str) -> Rule:
    has_own_weights = any(weight is not None for row in rows.values() for weight in row.values())
    if has_own_weights:
        return "explicit"
    return "uniform" if rule == "uniform" else "metropolis"


if __name__ == "__main__":
    json.dump(describe(*json.load(sys.stdin)), sys.stdout)
