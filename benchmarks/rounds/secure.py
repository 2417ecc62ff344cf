"""The time of a round with secure aggregation, beside an ordinary one and Flower's SecAgg+.

Both jobs take one plain step with 8 records, the least that a job with sums can do; Flower's
clients do not train. The two networks of daemons take turns. Flower runs after them, because its
processes poll while they wait.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from benchmarks.rounds.cpu import Turn, take_turn
from benchmarks.rounds.flower import open_flower, secagg_plus
from benchmarks.rounds.network import PEERS, job_of, open_network
from benchmarks.rounds.table import Row, cell, judged
from cli.tables import table

PLAIN = {"algorithm": "dpsgd", "optimizer": {"lr": 0.01, "momentum": 0.0, "clip_norm": 0.0}}
SECURE = PLAIN | {"privacy": {"secure_aggregation": True}}
FLOWER_PARAMETERS, FLOWER_ROUNDS = 10**6, 2  # a round takes half a minute
MAX_OF_ORDINARY, MAX_OF_FLOWER = 1.5, 0.01


@dataclass(frozen=True, slots=True)
class Times:
    """Milliseconds of a round: by the clock, and of the CPU over all processes."""

    wall_ms: float
    cpu_ms: float


@dataclass(frozen=True, slots=True)
class Comparison:
    """The medians of all turns. `ratio` is that of the turns' wall times; `exchanges` and `skipped`
    are sums over both jobs."""

    parameters: int
    wire: str
    secure: Times
    ordinary: Times
    flower: Times | None
    ratio: float
    exchanges: int
    skipped: int


def compare(
    parameters: int,
    wire: str,
    turns: int,
    peers: int = PEERS,
    rounds: int = 0,
    *,
    beside_flower: bool,
) -> Comparison:
    """Measure one size. Raises PeerFailed, FlowerFailed, ControlError, TimeoutError."""
    rounds = rounds or (20 if parameters < 10**7 else 4)
    secure: list[Turn] = []
    ordinary: list[Turn] = []
    with ExitStack() as stack:
        networks = []
        for settings in (SECURE, PLAIN):
            job = job_of(parameters, settings | {"gossip": {"wire": wire}}, peers)
            networks.append(stack.enter_context(open_network(job)))
            networks[-1].pause()
        for _ in range(turns):
            for network, taken in zip(networks, (secure, ordinary), strict=True):
                network.resume()
                taken.append(take_turn(network, rounds))
                network.pause()
            print(f"secure {secure[-1]}\nordinary {ordinary[-1]}", file=sys.stderr)
    pairs = zip(secure, ordinary, strict=True)
    return Comparison(
        parameters,
        wire,
        _medians(secure),
        _medians(ordinary),
        _of_flower(parameters, peers) if beside_flower else None,
        ratio=statistics.median(one.wall_ms / other.wall_ms for one, other in pairs),
        exchanges=sum(turn.exchanges for turn in secure + ordinary),
        skipped=sum(turn.skipped for turn in secure + ordinary),
    )


def _medians(turns: Sequence[Turn]) -> Times:
    return Times(
        statistics.median(turn.wall_ms for turn in turns),
        statistics.median(turn.cpu_ms for turn in turns),
    )


def _of_flower(parameters: int, peers: int) -> Times:
    with open_flower(parameters, peers, mode=secagg_plus) as run:
        began = time.monotonic()
        cpu_s = run(FLOWER_ROUNDS)
        wall_s = time.monotonic() - began
    return Times(1000 * wall_s / FLOWER_ROUNDS, 1000 * cpu_s / FLOWER_ROUNDS)


def rows_of(comparisons: Sequence[Comparison]) -> list[Row]:
    """The results beside their bounds. A round that leaves a member out is no whole round."""
    rows = []
    for one in comparisons:
        size = f"{one.parameters:,} parameters in {one.wire}"
        rows.append(Row(f"time beside an ordinary round, {size}", one.ratio, MAX_OF_ORDINARY))
        if one.flower is not None:
            most = MAX_OF_FLOWER if one.parameters == FLOWER_PARAMETERS else None
            ratio = one.secure.wall_ms / one.flower.wall_ms
            rows.append(Row(f"time beside SecAgg+, {size}", ratio, most))
        rows.append(Row(f"skipped of {one.exchanges:,} exchanges, {size}", one.skipped, 0))
    return rows


def report(comparisons: Sequence[Comparison], rows: Sequence[Row]) -> str:
    """The milliseconds, and then the rows."""
    lines = [
        [str(one.parameters), one.wire, name, cell(times.wall_ms), cell(times.cpu_ms)]
        for one in comparisons
        for name, times in (
            ("secure", one.secure),
            ("ordinary", one.ordinary),
            ("SecAgg+", one.flower),
        )
        if times is not None
    ]
    return f"{table(['parameters', 'wire', 'round', 'wall ms', 'CPU ms'], lines)}\n\n{judged(rows)}"
