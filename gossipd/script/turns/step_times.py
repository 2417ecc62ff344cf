"""Measures how long a script's steps take: all its time, except that spent with its learner."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager


class StepTimes:
    """The times of the steps since the script last offered its weights."""

    def __init__(self) -> None:
        self._since = time.perf_counter()
        self._total_s = 0.0
        self._has_stepped = False
        self._warm_up_s = 0.0  # of the script's very first step, if that is among these steps

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Do not count the time of this block."""
        self._add_elapsed()
        try:
            yield
        finally:
            self._since = time.perf_counter()

    def end_step(self) -> None:
        """Note the time of the script's first step. Later calls do nothing."""
        if not self._has_stepped:
            self._has_stepped = True
            self._add_elapsed()
            self._warm_up_s = self._total_s

    def take(self, steps: int) -> tuple[float, float]:
        """Return the seconds of all `steps` steps and of a mean step, and reset the times.

        The mean leaves out the script's first step, which may compile the model. Any other long
        step counts: on a GPU, the step that reads a result waits for all steps before it. The
        plan takes the median of several turns, so a rare validation does not move it.
        """
        self._add_elapsed()
        total_s = self._total_s
        if self._warm_up_s and steps > 1:
            step_s = (total_s - self._warm_up_s) / (steps - 1)
        else:
            step_s = total_s / max(1, steps)
        self._total_s = 0.0
        self._warm_up_s = 0.0
        return total_s, step_s

    def _add_elapsed(self) -> None:
        now = time.perf_counter()
        self._total_s += now - self._since
        self._since = now
