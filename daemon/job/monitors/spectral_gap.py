"""Estimates the spectral gap of the mixing graph, for the metrics of a round.

The larger the gap, the fewer rounds the peers' models need to approach their average.
"""

from __future__ import annotations

from dataclasses import replace

import trio

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.exchange.mixing_graph import rows_of, weighted_rows
from daemon.job.monitors.monitor import Meter
from daemon.job.state.group import Graph
from daemon.job.state.round_result import RoundResult
from overlay.topology.contraction import estimated_contraction_gap

# For more peers or matrix entries than this, the estimate would take seconds and is skipped.
MAX_PEERS = 2000
MAX_ENTRIES = 40_000


class SpectralGap(Meter):
    """Estimates the gap in a thread whenever the members change."""

    def __init__(self, setup: Setup, exchange: Exchange) -> None:
        self._setup = setup
        self._exchange = exchange
        self._epoch: int | None = None  # the digest of the members at the last estimate's start
        self._gap: float | None = None  # None before the first estimate, and for a large graph

    def report(self, result: RoundResult) -> RoundResult:
        """Add the last estimate, and start a new one if the members have changed."""
        setup = self._setup
        if self._epoch != self._exchange.epoch:
            self._epoch = self._exchange.epoch
            setup.nursery.start_soon(
                self._estimate, setup.local.overlay.graph, setup.job.gossip.mixing, self._epoch
            )
        return replace(result, spectral_gap=self._gap)

    async def _estimate(self, graph: Graph, rule: str, epoch: int) -> None:
        """Compute the gap, and keep it unless the members have changed meanwhile."""
        gap = None
        learners = graph.learners()
        period = graph.topology.period
        if graph.choice.name == "complete":
            # One round on a complete graph gives the exact average.
            gap = 1.0
        elif len(learners) <= MAX_PEERS:
            rows_by_round = [rows_of(graph, number) for number in range(1, period + 1)]
            if sum(len(row) for rows in rows_by_round for row in rows.values()) <= MAX_ENTRIES:
                gap = await trio.to_thread.run_sync(
                    lambda: estimated_contraction_gap(
                        [weighted_rows(rows, rule) for rows in rows_by_round]
                    )
                )
        if epoch == self._epoch:
            self._gap = gap
