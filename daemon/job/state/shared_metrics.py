"""Sends this peer's accuracy and training loss to its neighbours, within the owner's limits.

A metric that is computed from few records can reveal them. So a metric is withheld unless it rests
on at least `min_records` groups of records.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import trio

from daemon.job.state.messages import Shared
from daemon.job.state.progress import Progress
from gossipd.messages import NO_MESSAGE
from gossipd.tasks.withholding import MIN_RECORDS, TRAINING_LOSS, why_withheld

SHARE_S = 2.0  # the minimum time between two messages with metrics


class MetricSharing:
    """Decides when the neighbours get this peer's metrics, and which ones."""

    def __init__(
        self,
        progress: Progress,
        *,
        send_to_neighbours: Callable[[Shared], None],
        report: Callable[[str, dict[str, Any]], None],
    ) -> None:
        self.min_records = MIN_RECORDS
        self._progress = progress
        self._send_to_neighbours = send_to_neighbours
        self._report = report
        self._is_allowed = False
        self._shared_at = -SHARE_S

    def limit(self, *, shares_metrics: bool, min_records: int) -> None:
        """Take the owner's settings. The next round decides again which metrics are withheld."""
        self._is_allowed = shares_metrics
        self.min_records = min_records
        self._progress.results.not_shared.clear()

    def share(self, held_out: int, trained_on: int) -> None:
        """Send the newest metrics, unless the owner forbids it or they were sent just now.

        `held_out` is the number of held-out groups behind the accuracy. `trained_on` is the number
        of records that the last round trained on. For both, 0 means that the number is not known.
        """
        now = trio.current_time()
        if not self._is_allowed or now - self._shared_at < SHARE_S:
            return
        self._shared_at = now
        results = self._progress.results
        # `counted` is the number of records behind an accuracy that a script has reported. It is
        # only a lower bound, so it is used only if it reaches the threshold.
        if not held_out and results.counted >= self.min_records:
            held_out = results.counted
        # `trained_on` counts records, and several may form one group. The number of these groups is
        # not known, so assume that there are no more than in the held-out data.
        training_groups = min(trained_on, held_out or trained_on)
        accuracy = self._shareable("accuracy", results.metrics.get("accuracy_after"), held_out)
        loss = self._shareable(TRAINING_LOSS, results.metrics.get("loss"), training_groups)
        self._send_to_neighbours(Shared(self._progress.run, accuracy, loss))

    def _shareable(self, name: str, value: float | None, groups: int) -> float | None:
        """Return `value` if it is finite and was computed from enough groups; otherwise None. The
        owner is told once why the metric is withheld.
        """
        withheld_reason = (
            NO_MESSAGE if value is None else why_withheld(name, self.min_records, groups)
        )
        not_shared = self._progress.results.not_shared
        if not withheld_reason:
            not_shared.pop(name, None)
            return value if value is not None and math.isfinite(value) else None
        reason = withheld_reason.prefixed(f"neighbours do not get your {name}: ")
        if reason != not_shared.get(name):
            not_shared[name] = reason
            self._report("share.withheld", {"what": "metrics", "reason": str(reason)})
        return None
