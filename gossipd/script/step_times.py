"""Measures how long a script's training steps take. All its time counts, except the time in which
it exchanges messages and weights with its daemon."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager


class StepTimes:
    """The times of the steps since the script last gave its weights to the daemon."""

    def __init__(self) -> None:
        self._since = time.perf_counter()
        self._total_s = 0.0
        self._step_began_s = 0.0  # the total when the current step began
        self._longest_s = 0.0

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Do not count the time of this block."""
        self._add_elapsed()
        try:
            yield
        finally:
            self._since = time.perf_counter()

    def end_step(self) -> None:
        """A step is over."""
        self._add_elapsed()
        self._longest_s = max(self._longest_s, self._total_s - self._step_began_s)
        self._step_began_s = self._total_s

    def take(self, steps: int) -> tuple[float, float]:
        """Return the seconds of all `steps` steps and of a typical step, and reset the times.

        The typical step is the mean without the longest step, which may have compiled or validated
        the model.
        """
        self._add_elapsed()
        total_s = self._total_s
        step_s = (total_s - self._longest_s) / (steps - 1) if steps > 1 else total_s
        self._total_s = 0.0
        self._step_began_s = 0.0
        self._longest_s = 0.0
        return total_s, step_s

    def _add_elapsed(self) -> None:
        now = time.perf_counter()
        self._total_s += now - self._since
        self._since = now
