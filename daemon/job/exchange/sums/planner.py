"""Lengthens the turns of a script's secure sums on slow lines (`learner.job.planning`).

Theory of operation. A member's `Ready` has the times of its steps and of its last sums. All members
of a sum have the same `Ready` values, so each derives the same span for the next turn from them. No
further note travels. The first sum has no times yet, so a run begins with two turns of one round.

A member that was not in that sum takes the span from the others' standings. If spans differ all the
same, the `Agreement` lets the shortest one win.

Rules kept here:
- a sum is never compressed, and has no overlap;
- no turn is longer than the `max_span` of a member of the last sum;
- in a run without a plan, no time leaves this peer.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection
from dataclasses import replace
from statistics import median_low

import msgspec

from daemon.job.exchange.interface import Setup
from daemon.job.state.sum_notes import MAX_TIME_S, Ready
from gossipd.api.metrics import ExchangePlan
from learner.job.planning import Owner, plan_exchange
from learner.job.plans import UNPLANNED, Turn, max_span, workload_of

KEPT = 3  # the median of so many times counts, so a single slow turn does not change the plan


class SumPlanner:
    """The turns of one run."""

    def __init__(self, setup: Setup) -> None:
        configured = setup.configured
        workload = workload_of(setup.job, configured.fragment_values, configured.message_bytes)
        self._workload = replace(workload, can_compress=False)
        self._setup = setup
        self.turn = UNPLANNED
        self._steps_s: deque[float] = deque(maxlen=KEPT)  # of one round
        self._sums_s: deque[float] = deque(maxlen=KEPT)

    @property
    def _max_span(self) -> int:
        return max_span(self._setup.job) if self._setup.has_plan() else 1

    def begin(self, number: int, agreed_span: int) -> None:
        """Set the turn whose first round is `number`."""
        # The peers may have agreed to end early.
        last_round = self._setup.local.progress.ending.last_round or self._workload.rounds
        span = min(agreed_span, self._max_span, last_round - number + 1)
        self.turn = Turn(span) if span > 1 else UNPLANNED

    def on_steps(self, seconds: float, *, is_idle: bool) -> None:
        """Record the turn's steps. No member waits for those of an idle peer."""
        if is_idle:
            self._steps_s.clear()
        else:
            self._steps_s.append(seconds / self.turn.span)

    def on_sum(self, seconds: float) -> None:
        """Record the time from masking to the complete sum."""
        self._sums_s.append(seconds)

    def with_times(self, ready: Ready, learners_max_span: int) -> Ready:
        """Add what the plan needs from this peer to the description of its update."""
        if not self._setup.has_plan():
            return ready
        return msgspec.structs.replace(
            ready,
            max_span=min(self._max_span, learners_max_span),
            steps_s=min(MAX_TIME_S, median_low(self._steps_s or [0.0])),
            sum_s=min(MAX_TIME_S, median_low(self._sums_s or [0.0])),
        )

    def span_after(self, members: Collection[Ready]) -> int:
        """Return the span of the turn after a sum of these members."""
        size_bytes = self._workload.whole_bytes
        owners = [
            Owner(ready.steps_s, 0.0, size_bytes / ready.sum_s if ready.sum_s else math.inf)
            for ready in members
        ]
        plan = plan_exchange(self._workload, owners)
        return min(plan.rounds, *(ready.max_span for ready in members))

    def metrics(self, slowest: str | None) -> ExchangePlan | None:
        """Describe the turn for the metrics; None if it is as without a plan."""
        if self.turn.span == 1:
            return None
        return {"bits": 0.0, "rounds": self.turn.span, "overlap": 0, "slowest": slowest}
