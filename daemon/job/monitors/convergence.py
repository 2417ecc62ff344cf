"""Detects convergence: the model hardly changes in a round, and nearly equals its partners'."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from daemon.job.monitors.monitor import Verdict
from daemon.job.state.round_result import RoundResult
from learner.job.settings import Training


class Convergence:
    """Counts the successive rounds that meet the thresholds `training.converged_…`, since the
    learner started.
    """

    def __init__(self, settings: Training, report: Callable[[str, dict[str, Any]], None]) -> None:
        self._settings = settings
        self._report = report
        self._rounds = 0

    def add(self, result: RoundResult) -> Verdict:
        """Report convergence when it is reached, and ask for a stop if the job says so."""
        settings = self._settings
        change = result.change
        distance = result.consensus_distance
        meets_thresholds = (
            not result.is_restored
            and change is not None
            and distance is not None
            and change < settings.converged_change
            and distance < settings.converged_distance
        )
        self._rounds = self._rounds + 1 if meets_thresholds else 0
        if self._rounds == settings.converged_rounds:
            self._report("train.converged", {"round": result.round})
        is_reached = self._rounds >= settings.converged_rounds
        return Verdict(stop=is_reached and settings.on_converged == "stop")
