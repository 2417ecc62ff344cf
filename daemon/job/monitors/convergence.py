"""Detect convergence: the model hardly changes, and the neighbours' models are nearly equal."""

from __future__ import annotations

from learner.job.settings import Training


class Convergence:
    """Counts the successive rounds that meet the job's thresholds."""

    def __init__(self, wanted: Training) -> None:
        self._wanted = wanted
        self._rounds = 0
        self._reported = False

    def add(self, change: float | None, distance: float | None) -> None:
        """Add a round: the model's relative `change`, and the relative `distance` to the
        neighbours' models. None if unknown, for example without neighbours."""
        wanted = self._wanted
        met = (
            change is not None
            and distance is not None
            and change < wanted.converged_change
            and distance < wanted.converged_distance
        )
        self._rounds = self._rounds + 1 if met else 0
        self._reported = self._reported and self.reached

    @property
    def reached(self) -> bool:
        """Whether enough successive rounds met the thresholds."""
        return self._rounds >= self._wanted.converged_rounds

    def is_news(self) -> bool:
        """Whether convergence is reached and was not reported before."""
        news, self._reported = self.reached and not self._reported, self.reached
        return news
