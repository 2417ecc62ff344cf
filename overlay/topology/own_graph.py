"""Calls a user's function that defines a topology, and checks the graph that it returns.

The function takes n, the number of peers. It returns either a list of edges between positions, or a
`Schedule`.

Every peer calls the function itself, so it must return the same graph on all machines. It runs in
the daemon, which must not crash: every exception and every invalid result becomes a
GraphImpossible.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from operator import index
from typing import Any

from overlay.topology.graphs import SUM_TOLERANCE
from overlay.topology.schedule import CompleteRow, Row, Schedule, from_edges

OwnGraph = Callable[[int], object]


class GraphImpossible(ValueError):
    """There is no graph for this number of positions; the message says why."""


def own_schedule(function: OwnGraph, n: int, name: str) -> Schedule:
    """Call the user's function for n positions, and return its graph as a checked schedule.

    `name` is the graph's name for error messages. The function is not called for n < 2. Raises
    GraphImpossible.
    """
    if n < 2:
        return from_edges(n, ())
    try:
        returned: Any = function(n)
        schedule = (
            returned if isinstance(returned, Schedule) else from_edges(n, _pairs(returned, n))
        )
        _check(schedule, n)
    except Exception as error:
        raise GraphImpossible(f"{name} gives no graph of {n} peers: {error}") from error
    return schedule


def _pairs(edges: Any, n: int) -> list[tuple[int, int]]:
    try:
        pairs = [(index(first), index(second)) for first, second in edges]
    except (TypeError, ValueError):
        raise ValueError(
            f"it must return a list of pairs of positions, as in [(0, 1), (1, 2)], or a Schedule,"
            f" not {edges!r:.80}"
        ) from None
    for first, second in pairs:
        if first == second or not (0 <= first < n and 0 <= second < n):
            raise ValueError(f"({first}, {second}) is not a pair of different positions 0..{n - 1}")
    return pairs


def _check(schedule: Schedule, n: int) -> None:
    if schedule.count != n:
        raise ValueError(f"its schedule is for {schedule.count} positions")
    for rows in schedule.rounds:
        for position, row in enumerate(rows):
            is_complete = (
                isinstance(row, CompleteRow) and row.count == n and row.position == position
            )
            if not is_complete:  # a complete row is valid; checking it would take n steps
                _check_row(row, position, n)


def _check_row(row: Row, position: int, n: int) -> None:
    if not all(type(other) is int and 0 <= other < n and other != position for other in row):
        raise ValueError(
            f"the row of position {position} has {list(row)}, not others of 0..{n - 1}"
        )
    weights = [weight for weight in row.values() if weight is not None]
    if not all(0 <= weight < math.inf for weight in weights) or sum(weights) > 1 + SUM_TOLERANCE:
        raise ValueError(f"position {position} has weights {weights}; they must be >= 0, sum <= 1")
