"""Whether the model gets worse on the owner's held-out samples, and when it was best.

Without I/O. A single evaluation says little, so means of WINDOW successive ones are compared, and a
fall counts only if it is larger than chance.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field

from daemon.job.monitors.monitor import Verdict
from daemon.job.state.round_result import RoundResult

WORSE = "worse"  # the kind of the warning
WINDOW = 5
# A fall of the accuracy counts from this fraction on, and from so many standard errors.
LEAST_FALL, ERRORS = 0.02, 3.0
LEAST_RISE = 0.1  # of the loss, relative, if there is no accuracy


@dataclass(slots=True)
class Course:
    """The evaluations of one run on `samples` held-out samples."""

    samples: int
    best_round: int = 0
    _best: float = -math.inf  # accuracy, or negative loss
    _last: deque[tuple[int, float]] = field(default_factory=lambda: deque(maxlen=WINDOW))

    def add(self, result: RoundResult) -> Verdict:
        """Warn while the last evaluations are worse than the best ones."""
        accuracy, loss = result.accuracy_after, result.test_loss
        value = accuracy if accuracy is not None else None if loss is None else -loss
        if value is None or not math.isfinite(value):
            return Verdict()
        self._last.append((result.round, value))
        if len(self._last) < WINDOW:
            return Verdict()
        mean = sum(value for _, value in self._last) / WINDOW
        if mean > self._best:
            self._best, self.best_round = mean, self._last[WINDOW // 2][0]
        return Verdict({WORSE: self._fall(mean, is_accuracy=accuracy is not None)})

    def _fall(self, now: float, *, is_accuracy: bool) -> str:
        """What is worse than in the best rounds, or ''."""
        best, around = self._best, f"around round {self.best_round}"
        if not is_accuracy:
            if -now <= -best * (1 + LEAST_RISE):
                return ""
            return (
                f"the loss on held-out samples has risen to {-now:.3g}; {around} it was {-best:.3g}"
            )
        between = (best + now) / 2
        error = math.sqrt(between * (1 - between) / max(1, self.samples))
        if best - now <= max(LEAST_FALL, ERRORS * error):
            return ""
        return (
            f"the accuracy on held-out samples has fallen to {100 * now:.1f} %; {around} it was"
            f" {100 * best:.1f} %"
        )
