"""The weights and the spectral properties of a mixing graph, for display.

They are computed in a separate process, which runs this file and ends after its answer: numpy and
networkx need 25 MB, and the eigenvalues of a large graph take seconds.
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
    """The properties and weights of one graph of a period. `rounds` are the rows of all graphs of
    the period, `at` the index of the one to describe, `me` the peer whose weights are returned."""
    graph = rows_graph(rounds[at])
    weights_by = _rule(rounds[at], rule)
    weight_of = _weight_function(graph, weights_by)
    others = graph.predecessors if graph.is_directed() else graph.neighbors
    own_weights = {peer: weight_of(me, peer) for peer in others(me)} if me in graph else {}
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
    """weight_of(receiver, sender): the weight of the sender's model at the receiver."""
    if by == "explicit":
        return lambda receiver, sender: float(graph.edges[sender, receiver]["weight"])
    received, sent = degrees(graph)
    rule = metropolis_row if by == "metropolis" else uniform_row
    return lambda receiver, sender: rule(received[receiver], {sender: sent[sender]})[sender]


def _period_gap(rounds: list[Rows], rule: str) -> float | None:
    if len(rounds) == 1 or len(rounds[0]) > MAX_DENSE or not rounds[0]:
        return None
    return period_gap([mixing_matrix(rows_graph(rows), _rule(rows, rule)) for rows in rounds])


def _rule(rows: Rows, rule: str) -> Rule:
    """`explicit` if the topology has its own weights, otherwise the job's rule."""
    explicit = any(weight is not None for row in rows.values() for weight in row.values())
    if explicit:
        return "explicit"
    return "uniform" if rule == "uniform" else "metropolis"


if __name__ == "__main__":
    json.dump(describe(*json.load(sys.stdin)), sys.stdout)
