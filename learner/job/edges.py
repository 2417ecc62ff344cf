"""Parses and checks the edges of a mixing graph that a job lists explicitly (`gossip.edges`).

An edge has one of three forms:

    "hospital-a hospital-b"          they mix, with weights from the rule in `gossip.mixing`
    "hospital-a hospital-b 0.3"      each gives the other's model the weight 0.3
    "hospital-a -> hospital-b 0.3"   directed: only hospital-b mixes in the model of hospital-a

A peer is given by its name (without spaces) or its full id. Its own model's weight is 1 minus the
weights that it gives to others.
"""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from gossipd.inputs.limits import amount
from learner.schema import Problem, SchemaError

FORM = '"A B", "A B WEIGHT" or "A -> B WEIGHT"'
SUM_TOLERANCE = 1e-9  # rounding may take a peer's weights this far above 1
# The limit of the JSON for `edges_of`: five times what the most edges that fit into a job need.
MAX_NETWORK_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Edge:
    """An edge between two peers, which are given by name or id."""

    one: str
    other: str
    weight: float | None  # in (0, 1]; None if `gossip.mixing` decides it
    one_way: bool  # if true, `other` mixes in the model of `one`, but not the reverse

    @property
    def transfers(self) -> list[tuple[str, str]]:
        """(receiver, sender) for each direction."""
        forward = (self.other, self.one)
        return [forward] if self.one_way else [forward, (self.one, self.other)]


def parse_edge(text: str) -> Edge:
    """Parse an edge. Raises ValueError with a message for the user."""
    words = text.split()
    one_way = len(words) > 1 and words[1] == "->"
    if one_way:
        del words[1]
    if len(words) not in (2, 3):
        raise ValueError(f"{text!r} is not an edge; write {FORM}")
    try:
        weight = float(words[2]) if len(words) == 3 else None
    except ValueError:
        raise ValueError(f"{text!r}: {words[2]!r} is not a weight; write {FORM}") from None
    if weight is not None and not 0 < weight <= 1:
        raise ValueError(f"{text!r}: the weight must be above 0 and at most 1")
    if words[0] == words[1]:
        raise ValueError(
            f"{text!r}: an edge joins two different peers; the own weight follows from the others"
        )
    return Edge(words[0], words[1], weight, one_way)


def peer_names(texts: Sequence[str], count: int) -> tuple[str, ...]:
    """Choose names for `count` peers on one machine, so that they match the job's edges.

    The names are peer0, peer1, … or 0, 1, … if the edges use these. Otherwise they are the names in
    the edges, in order of appearance, and their number can differ from `count`.
    """
    edges = [parse_edge(text) for text in texts]
    named = dict.fromkeys(name for edge in edges for name in (edge.one, edge.other))
    for default_names in ([f"peer{i}" for i in range(count)], [str(i) for i in range(count)]):
        if named.keys() <= set(default_names):
            return tuple(default_names)
    return tuple(named)


def check_edges(texts: tuple[str, ...]) -> list[str]:
    """List every mistake in a job's edges, as a text for the user."""
    edges = []
    problems = []
    for text in texts:
        try:
            edges.append(parse_edge(text))
        except ValueError as error:
            problems.append(str(error))
    # The mixing matrix, as rows[receiver][sender].
    rows: defaultdict[str, dict[str, float | None]] = defaultdict(dict)
    for edge in edges:
        for receiver, sender in edge.transfers:
            if sender in rows[receiver]:
                problems.append(f"the edge {sender!r} -> {receiver!r} is listed twice")
            rows[receiver][sender] = edge.weight
    if len({edge.weight is None for edge in edges}) > 1:
        problems.append("some edges have a weight and some have none; give one to all or to none")
    for receiver, row in rows.items():
        total = math.fsum(weight for weight in row.values() if weight is not None)
        if total > 1 + SUM_TOLERANCE:
            problems.append(f"the weights at {receiver!r} add up to {total:g}; at most 1")
    return problems


NETWORK_FORM = '{"nodes": [{"id": "a", "neighbors": [{"id": "b", "weight": 0.3}]}]}'


def edges_of(text: str, *, source: str) -> tuple[str, ...]:
    """Convert a graph in JSON (NETWORK_FORM) to a job's edges. Raises SchemaError.

    Each node lists the weights that it gives to its neighbours' models. Two peers get one
    undirected edge if both directions have the same weight, and otherwise directed ones.
    """
    if len(text) > MAX_NETWORK_BYTES:
        limit = f"is larger than {amount(MAX_NETWORK_BYTES)}, which is the limit"
        raise _problem(source, limit, "for so many peers take a built-in gossip.topology")
    try:
        network = json.loads(text)
        # The content may be wrapped in a key "network".
        network = network.get("network", network)
        rows = {_id(node): _neighbours(node) for node in network["nodes"]}
    except (ValueError, RecursionError) as error:
        raise _problem(source, f"is not valid JSON: {error}") from None
    except (KeyError, TypeError, AttributeError, OverflowError):
        raise _problem(source, "is not a network", f"write {NETWORK_FORM}") from None
    if len(rows) < len(network["nodes"]):
        raise _problem(source, "a node is listed twice")
    if unknown := sorted({other for row in rows.values() for other in row} - rows.keys()):
        raise _problem(source, f"{', '.join(unknown)}: neighbours that are not in nodes")
    edges = []
    for receiver, row in rows.items():
        for sender, weight in row.items():
            # -1.0 is no valid weight, and stands for a missing reverse direction. An undirected
            # edge is met twice, and is written only when the receiver's name sorts first.
            if rows[sender].get(receiver, -1.0) != weight:
                edges.append(f"{sender} -> {receiver} {weight!r}")
            elif receiver < sender:
                edges.append(f"{receiver} {sender} {weight!r}")
    return tuple(edges)


def _neighbours(node: dict[str, Any]) -> dict[str, float]:
    return {_id(neighbour): float(neighbour["weight"]) for neighbour in node["neighbors"]}


def _id(entry: dict[str, Any]) -> str:
    name = entry["id"]
    if not isinstance(name, str) or not name or name.split() != [name]:  # no white space
        raise TypeError  # `edges_of` words the message
    return name


def _problem(source: str, text: str, hint: str = "") -> SchemaError:
    return SchemaError([Problem(source, "", text, hint)])
