"""Whether the model gets worse on the owner's held-out samples, and when it was best.

Without I/O. A single evaluation says little, so means of WINDOW successive ones are compared, and a
fall counts only if it is larger than chance.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

WINDOW = 5
# A fall of the accuracy counts from this fraction on, and from so many standard errors.
LEAST_FALL, ERRORS = 0.02, 3.0
LEAST_RISE = 0.1  # of the loss, relative, if there is no accuracy


@dataclass(slots=True)
class Course:
    """The evaluations of one run on `samples` held-out samples."""

    samples: int
    warning: str = ""
    best_round: int = 0
    _best: float = -math.inf  # accuracy, or negative loss
    _last: deque[tuple[int, float]] = field(default_factory=lambda: deque(maxlen=WINDOW))

    def remember(self, rows: Sequence[Mapping[str, Any]]) -> None:
        """Add the stored rounds of this run from before a restart, oldest first."""
        for row in rows:
            self.add(row["round"], row)

    def add(self, number: int, figures: Mapping[str, Any]) -> bool:
        """Add a round. Returns whether the warning begins with it."""
        accuracy, loss = figures.get("accuracy_after"), figures.get("test_loss")
        value = accuracy if accuracy is not None else None if loss is None else -loss
        if value is None or not math.isfinite(value):
            return False
        self._last.append((number, value))
        if len(self._last) < WINDOW:
            return False
        mean = sum(value for _, value in self._last) / WINDOW
        if mean > self._best:
            self._best, self.best_round = mean, self._last[WINDOW // 2][0]
        before, self.warning = self.warning, self._fall(mean, is_accuracy=accuracy is not None)
        return bool(self.warning) and not before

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
