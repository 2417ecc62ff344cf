"""Sends the metrics that a script reports after its run has ended, such as a test accuracy.

The connection to the learner is closed by then, so they go through the daemon's control API.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any

from gossipd.client import ControlError, Target, call
from gossipd.script.metrics.losses import ReportedMetrics
from gossipd.script.terminal import say

MAX_NAME_LENGTH = 60  # the same limit as for the metrics during the run


class LateReports:
    """Sends only the first value of each metric, so that a later evaluation, such as one of other
    weights, does not replace that of the final model."""

    def __init__(self, target: Target, run: Callable[[], str]) -> None:
        """`run` returns the id of the script's run."""
        self._target = target
        self._run = run
        self._sent: set[str] = set()
        self._refused: set[str] = set()

    def refuse(self, figures: Mapping[str, Any]) -> None:
        """Say, once for each metric, that it is not stored because the model has changed."""
        if names := [name for name in figures if name not in self._sent | self._refused]:
            self._refused.update(names)
            say(
                f"the run's record lacks the final values of {', '.join(names)}: the weights were"
                " changed after the run's end. Report before that change"
            )

    def send(self, figures: Mapping[str, Any]) -> None:
        """Send the finite metrics in `figures` that were not sent before. Raises TypeError or
        ValueError for a value that is not a single number.
        """
        unsent = ReportedMetrics()
        unsent.add({name: value for name, value in figures.items() if name not in self._sent})
        values = unsent.take()
        self._sent.update(values)
        metrics = {
            name[:MAX_NAME_LENGTH]: value for name, value in values.items() if math.isfinite(value)
        }
        if not metrics:
            return
        try:
            call(self._target, "script.report", {"run": self._run(), "metrics": metrics})
        except ControlError as error:
            say(f"the run's record lacks the final values of {', '.join(metrics)}: {error}")
