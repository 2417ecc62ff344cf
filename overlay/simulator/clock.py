"""The simulated clock: a priority queue of scheduled actions.

Rule kept here: actions for the same time run in the order in which they were scheduled, so that the
same seed always gives the same simulation.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Any

Action = Callable[..., None]


class Timeline:
    """The simulated time in seconds, and the scheduled actions."""

    def __init__(self) -> None:
        self.now = 1000.0
        self._scheduled: list[tuple[float, int, Action, tuple[Any, ...]]] = []
        self._count = 0  # orders the actions for the same time

    def later(self, delay_s: float, action: Action, *arguments: Any) -> None:
        """Call `action(*arguments)` after `delay_s`."""
        self._count += 1
        heapq.heappush(self._scheduled, (self.now + delay_s, self._count, action, arguments))

    def skip(self, duration_s: float) -> None:
        """Move the clock forward without running anything. The scheduled actions are postponed by
        the same time.
        """
        self.now += duration_s
        self._scheduled[:] = sorted(
            (entry[0] + duration_s, *entry[1:]) for entry in self._scheduled
        )

    def run_for(self, duration_s: float) -> None:
        """Run all actions of the next `duration_s`."""
        end = self.now + duration_s
        scheduled = self._scheduled
        while scheduled and scheduled[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(scheduled)
            action(*arguments)
        self.now = end
