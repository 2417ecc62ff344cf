"""Scores a round's model by `training.best_by`, for the best model and for early stopping."""

from __future__ import annotations

import math

from daemon.job.state.round_result import RoundResult
from gossipd.tasks.directions import is_higher_better, without_sign
from learner.metadata.model_figures import OTHER, SAME


def score(result: RoundResult, by: str, on: str = SAME) -> float | None:
    """Return a round's score; higher is better. Returns None if the metric was not measured.

    `by` names the metric; it may have a sign. `Choice` explains `on`.
    """
    name = without_sign(by)
    # `reported` has the task's other metrics, or those that a script has reported.
    metrics = {
        **(result.reported or {}),
        "loss": result.test_loss,
        "accuracy": result.accuracy_after,
    }
    value = (result.choosing or {}).get(name) if on == OTHER else metrics.get(name)
    if value is None or not math.isfinite(value):
        return None
    return float(value) if is_higher_better(by) else -float(value)


class Choice:
    """Tracks on which records a run's models can be compared.

    `on` follows from the last evaluation:
    - OTHER: the half of the records that chooses;
    - SAME: all held-out records, if only a script can compute the metric;
    - '': no model can be chosen, because there are too few records.
    """

    def __init__(self, by: str) -> None:
        self._by = by
        self.name = without_sign(by)
        self.on = SAME

    def see(self, result: RoundResult) -> bool:
        """Update `on` from a round's result. Returns whether it has changed; earlier scores are
        then not comparable with new scores.
        """
        before = self.on
        # `choosing` has the metrics on the half of the records that chooses. It is empty if there
        # are too few records to split, and None if the round has no such evaluation.
        choosing = result.choosing
        if choosing is not None:
            if self.name in choosing:
                self.on = OTHER
            elif choosing:  # the half was evaluated, but not by this metric
                self.on = SAME
            else:
                self.on = ""
        elif result.test_loss is not None or result.accuracy_after is not None:
            self.on = SAME  # the round was evaluated without a split
        return self.on != before

    def score(self, result: RoundResult, on: str = "") -> float | None:
        """Return a round's score on the records `on`, by default `self.on`; None while no model can
        be chosen.
        """
        return score(result, self._by, on or self.on) if self.on else None
