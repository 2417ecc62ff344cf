"""Measures how long a peer takes to encode and mix one kind of message, for the plan (`planned`).

A plan avoids the kind that is slow, and so never measures it again. One hiccup would then decide
for the rest of the run.

Rules kept here:
- the median of the last exchanges counts;
- the times of a kind that is not used expire, so that the plan may try it again;
- a try costs a whole message, so each wait for an expiry is twice as long as the one before.
"""

from __future__ import annotations

from collections import deque
from statistics import median_low

from daemon.job.exchange.line_rates import KEPT

# In exchanges. A guess: a run of 1,000 exchanges then has at most five tries.
FIRST_LIFETIME = 20


class WorkTime:
    """The time for whole messages, or for changes, in one run."""

    def __init__(self) -> None:
        self._times_s: deque[float] = deque(maxlen=KEPT)
        self._age = 0  # exchanges since the last measurement
        self._lifetime = FIRST_LIFETIME

    @property
    def seconds(self) -> float:
        """The usual time; 0 if it is not known."""
        return median_low(self._times_s or [0.0])

    def add(self, seconds: float) -> None:
        """Record an exchange of this kind."""
        self._times_s.append(seconds)
        self._age = 0

    def on_unused(self) -> None:
        """Count an exchange of the other kind."""
        self._age += 1
        if self._times_s and self._age >= self._lifetime:
            self._times_s.clear()
            self._lifetime *= 2
