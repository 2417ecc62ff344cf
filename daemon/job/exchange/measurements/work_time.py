"""Measures how long this peer takes to encode its message, and to mix those that it receives.

There is one `WorkTime` for whole messages and one for changes, and the plan chooses between the two
kinds by their times. It avoids the kind that is slow, and so never measures it again. A single slow
measurement would then decide for the rest of the run.

Rules kept here:
- the median of the last exchanges counts;
- the times of a kind that is not used expire, so that the plan may try it again;
- such a try can cost the transfer of a whole model, so each expiry doubles the time until the next.
"""

from __future__ import annotations

from collections import deque
from statistics import median_low

from daemon.job.exchange.measurements.line_rates import KEPT

# The number of exchanges after which unused times expire for the first time. A guess: a run of
# 1,000 exchanges then has at most five tries.
FIRST_LIFETIME = 20


class WorkTime:
    """The recent times for one kind of message."""

    def __init__(self) -> None:
        self._times_s: deque[float] = deque(maxlen=KEPT)
        self._age = 0  # exchanges since the last measurement
        self._lifetime = FIRST_LIFETIME

    @property
    def seconds(self) -> float:
        """The median time, in seconds; 0 if it is not known."""
        return median_low(self._times_s or [0.0])

    def add(self, seconds: float) -> None:
        """Record the time of an exchange that used this kind of message."""
        self._times_s.append(seconds)
        self._age = 0

    def on_unused(self) -> None:
        """Count an exchange that used the other kind, and let old times expire."""
        self._age += 1
        if self._times_s and self._age >= self._lifetime:
            self._times_s.clear()
            self._lifetime *= 2
