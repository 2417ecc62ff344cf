"""Exact averaging over the edges of any connected graph.

A spanning tree collects the average: each position gives it to its parent, from the leaves on, and
then takes the result back. A position has one partner in a round. In each exchange, one side takes
the other's vector with a weight, and the other side ignores what it gets (weight 0).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from overlay.topology.schedule import Schedule


def spanning_tree(n: int, neighbours: Callable[[int], Iterable[int]]) -> Schedule:
    """The rounds after which all positions that are connected have their exact average."""
    parents = _parents(n, neighbours)
    free = [0] * n  # the round in which each position has no partner yet
    upwards: list[tuple[int, int, int]] = []  # (round, child, parent)
    for child in reversed(parents):
        if (parent := parents[child]) is not None:
            at = max(free[child], free[parent])
            free[child] = free[parent] = at + 1
            upwards.append((at, child, parent))
    count = max(free, default=0)
    rounds: list[list[dict[int, float | None]]]
    rounds = [[{} for _ in range(n)] for _ in range(max(1, 2 * count))]
    sizes = [1] * n
    for at, child, parent in sorted(upwards):
        sizes[parent] += sizes[child]
        rounds[at][parent][child] = sizes[child] / sizes[parent]
        rounds[at][child][parent] = 0.0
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
