"""Builds a schedule that gives all peers their exact average, using only a given graph's edges.

`mixing_graph.exact` needs this for a graph that the user has defined.

A spanning tree collects the average. Starting at the leaves, each position gives the average of its
subtree to its parent. Then the root's result travels back down the same edges. A position has at
most one partner in a round. In each exchange, one side takes the other's vector with a weight, and
the other side ignores what it gets (weight 0).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from overlay.topology.schedule import Schedule


def spanning_tree(n: int, neighbours: Callable[[int], Iterable[int]]) -> Schedule:
    """Build the rounds after which each connected part of the graph has its exact average.

    `neighbours(i)` gives the neighbours of position i in the graph.
    """
    parents = _parents(n, neighbours)
    free_from = [0] * n  # for each position, the first round in which it is free
    upwards: list[tuple[int, int, int]] = []  # (round, child, parent)
    # `parents` is in breadth-first order. So in reverse, a position has met all its children before
    # it meets its parent. Each exchange takes the first round in which both sides are free.
    for child in reversed(parents):
        if (parent := parents[child]) is not None:
            at = max(free_from[child], free_from[parent])
            free_from[child] = free_from[parent] = at + 1
            upwards.append((at, child, parent))
    upward_rounds = max(free_from, default=0)
    # `rounds[r][i][j]` is the weight that position i gives to its partner j in round r.
    rounds: list[list[dict[int, float | None]]]
    rounds = [[{} for _ in range(n)] for _ in range(max(1, 2 * upward_rounds))]
    # Each position holds the average of this many original vectors.
    sizes = [1] * n
    for at, child, parent in sorted(upwards):
        sizes[parent] += sizes[child]
        rounds[at][parent][child] = sizes[child] / sizes[parent]
        rounds[at][child][parent] = 0.0
        # The way down mirrors the way up: the child copies the parent's vector.
        rounds[-1 - at][child][parent] = 1.0
        rounds[-1 - at][parent][child] = 0.0
    return Schedule(tuple(map(tuple, rounds)))


def _parents(n: int, neighbours: Callable[[int], Iterable[int]]) -> dict[int, int | None]:
    """The parent of each position in a tree, breadth first; None for the first position of each
    connected part."""
    parents: dict[int, int | None] = {}
    for root in range(n):
        if root in parents:
            continue
        parents[root] = None
        waiting = deque([root])
        while waiting:
            position = waiting.popleft()
            for other in sorted(neighbours(position)):
                if other not in parents:
                    parents[other] = position
                    waiting.append(other)
    return parents
