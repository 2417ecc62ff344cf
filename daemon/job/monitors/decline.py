"""Warns the owner if the model slowly gets worse on the held-out records.

A single evaluation says little. So the means of WINDOW successive evaluations are compared, and a
drop counts only if it is larger than chance. What the last rounds are compared with depends on
`chosen_on`:
- OTHER: the rounds that were best on the choosing half. The comparison uses the reporting half;
- SAME: the rounds that were best on all records, because these cannot be split;
- NOT_CHOSEN: the mean of all earlier rounds, because there are too few records to choose.
"""

from __future__ import annotations

import math
import statistics
from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from daemon.job.monitors.monitor import Verdict
from daemon.job.state.round_result import RoundResult
from gossipd.messages import NO_MESSAGE, Message
from gossipd.quantities import accuracy_scale
from learner.metadata.model_figures import OTHER, SAME

WORSE = "worse"  # the kind of the warning
NOT_CHOSEN = ""  # the third value of `chosen_on`
WINDOW = 5
# A drop of the accuracy counts if it exceeds both MIN_DROP and ERRORS standard errors.
MIN_DROP = 0.02
ERRORS = 3.0
MIN_RISE = 0.1  # without an accuracy, the loss must rise by this fraction


class _Evaluation(NamedTuple):
    """An evaluation's accuracy or negative loss, on each half of the held-out records."""

    round: int
    choosing: float
    reporting: float


class Decline:
    """Watches the evaluations of one run. `samples` is the number of held-out records, for rounds
    that do not report it."""

    def __init__(self, samples: int) -> None:
        self._samples = samples
        self._full_accuracy = 1.0  # 100 once a script has reported one in per cent
        self._begin(SAME)

    def _begin(self, chosen_on: str) -> None:
        self._chosen_on = chosen_on
        self._last: deque[_Evaluation] = deque(maxlen=WINDOW)
        self._best = _Evaluation(0, -math.inf, -math.inf)  # the means of the best window so far
        # The evaluations before the current window: the sum of their `reporting`, and their number.
        self._earlier_sum = 0.0
        self._earlier_count = 0

    def add(self, result: RoundResult) -> Verdict:
        """Check a round's evaluation. The verdict has a warning while the last evaluations are
        worse than earlier ones. NO_MESSAGE ends the warning, and an empty verdict leaves it as is.
        """
        # For a script that returns only numbers, this is the only count of records.
        if result.evaluation is not None:
            self._samples = max(self._samples, result.evaluation.counted)
        # Without halves, the metrics on all records stand for both.
        reporting = result.reporting or {
            "accuracy": result.accuracy_after,
            "loss": result.test_loss,
        }
        evaluation = _Evaluation(
            result.round, _value(result.choosing or reporting), _value(reporting)
        )
        if not math.isfinite(evaluation.choosing + evaluation.reporting):  # e.g. no evaluation
            return Verdict()
        # Evaluations on different records or scales cannot be compared, so begin anew if these
        # change.
        chosen_on = _chosen_on(result)
        full_accuracy = max(self._full_accuracy, accuracy_scale(reporting.get("accuracy")))
        if (chosen_on, full_accuracy) != (self._chosen_on, self._full_accuracy):
            self._full_accuracy = full_accuracy
            self._begin(chosen_on)
        if len(self._last) == WINDOW:
            self._earlier_sum += self._last[0].reporting
            self._earlier_count += 1
        self._last.append(evaluation)
        lacks_earlier = chosen_on == NOT_CHOSEN and self._earlier_count < WINDOW
        if len(self._last) < WINDOW or lacks_earlier:
            return Verdict({WORSE: NO_MESSAGE})
        # The window's means, dated by its middle round.
        now = _Evaluation(
            self._last[WINDOW // 2].round,
            statistics.fmean(recent.choosing for recent in self._last),
            statistics.fmean(recent.reporting for recent in self._last),
        )
        if now.choosing > self._best.choosing:
            self._best = now
        return Verdict({WORSE: self._warning(now.reporting, reporting)})

    def _warning(self, now: float, reporting: Mapping[str, float | None]) -> Message:
        """Return a warning if the recent mean `now` is clearly worse than before; otherwise an
        empty message. `reporting` has the newest metrics on the reporting half.
        """
        # `earlier_text` keeps a gap, {}, for `before`, whose format depends on the metric.
        before = self._best.reporting
        earlier_text = f"around round {self._best.round} it was {{}}"
        if self._chosen_on == SAME:
            earlier_text += ", the best on these records"
        elif self._chosen_on == NOT_CHOSEN:
            before = self._earlier_sum / self._earlier_count
            earlier_text = "before, it was {} on average"
        records = "half of the held-out records" if self._chosen_on == OTHER else "held-out records"
        if reporting.get("accuracy") is None:  # `before` and `now` are negative losses
            if before - now <= abs(before) * MIN_RISE:
                return NO_MESSAGE
            earlier_text = earlier_text.format(f"{-before:.3g}")
            return Message(
                f"the last models' mean loss on {records} has risen to {-now:.3g}", earlier_text
            )
        before /= self._full_accuracy
        now /= self._full_accuracy
        midpoint = (before + now) / 2
        # A group of records counts as one observation.
        count = reporting.get("groups") or self._samples
        # The standard error of a proportion.
        standard_error = math.sqrt(max(0.0, midpoint * (1 - midpoint)) / max(1, count))
        if before - now <= max(MIN_DROP, ERRORS * standard_error):
            return NO_MESSAGE
        earlier_text = earlier_text.format(f"{100 * before:.1f} %")
        return Message(
            f"the last models' mean accuracy on {records} has fallen to {100 * now:.1f} %",
            earlier_text,
        )


def _chosen_on(result: RoundResult) -> str:
    # `choosing` is None if the records are not split, and empty if there are too few to split.
    if result.choosing is None:
        return SAME
    return OTHER if result.choosing else NOT_CHOSEN


def _value(metrics: Mapping[str, float | None]) -> float:
    """Return the accuracy, or else the negative loss, so that higher is better. Returns NaN if
    there is neither.
    """
    accuracy = metrics.get("accuracy")
    loss = metrics.get("loss")
    if accuracy is not None:
        return accuracy
    return math.nan if loss is None else -loss
