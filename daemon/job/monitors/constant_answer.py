"""Checks whether the model beats the constant answer (`learner.metadata.constant_answer`).

A healthy model starts behind that baseline. So the check has three stages:
- until the model is ahead, its `standing` is "not yet", and the status does not say that training
  goes well;
- once the model has had enough time and is still not ahead, the owner is warned;
- at the end of training, the last evaluation decides.
"""

from __future__ import annotations

import math
import statistics
from collections import deque

from daemon.job.monitors.monitor import Verdict
from daemon.job.state.progress import Standing
from daemon.job.state.round_result import RoundResult
from gossipd.messages import NO_MESSAGE
from gossipd.quantities import accuracy_scale
from learner.job.settings import Job
from learner.metadata.constant_answer import DEAD, FAR, is_ahead, is_unclear, shortfall
from learner.protocol.messages import Scores

NO_BETTER = "no better"  # the kind of the warning
# This many successive evaluations must be bad, because the model of a single round may be an
# outlier.
SUCCESSIVE = 3
# The model has half of the run to get ahead, but at most this many training steps. This is a guess.
STEPS = 1000
LOSSES = 5  # the number of recent rounds whose training losses are averaged


class ConstantAnswer:
    """Watches the evaluations of one run.

    - `standing`: how the model compares with the constant answer: "ahead" or "not yet", and once
      its time is up, "behind" or "unclear". It is '' without held-out data.
    - `shortfall`: the cause and a remedy if the model is not ahead in time; otherwise empty.
    - `is_harmed`: whether inactive units, or the mixing, explain the shortfall.
    - `scores`: the results of the last evaluation.
    """

    def __init__(self, job: Job, *, has_held_out: bool) -> None:
        self.standing: Standing = "not yet" if has_held_out else ""
        self.shortfall = NO_MESSAGE
        self.is_harmed = False
        self.scores: Scores | None = None
        self._job = job
        training = job.training
        self._due_round = min(training.rounds / 2, STEPS / max(1, training.local_steps))
        self._times_behind = 0  # successive evaluations in which the model was not ahead
        self._losses: deque[float] = deque(maxlen=LOSSES)
        # How much accuracy the mixing has cost in each of the last evaluations.
        self._mixing_costs: deque[float] = deque(maxlen=SUCCESSIVE)

    def add(self, result: RoundResult) -> Verdict:
        """Check a round's evaluation. The verdict has a warning if the model is behind although it
        has had enough time.
        """
        if result.loss is not None and math.isfinite(result.loss):
            self._losses.append(result.loss)
        if (scores := result.scores) is None:
            return Verdict()
        if result.accuracy_before is not None and result.accuracy_after is not None:
            scale = accuracy_scale(max(result.accuracy_before, result.accuracy_after))
            self._mixing_costs.append((result.accuracy_before - result.accuracy_after) / scale)
        self.scores = scores
        self._times_behind = 0 if is_ahead(scores) else self._times_behind + 1
        # A model with too many inactive (`dead`) units in a layer gets no more time.
        has_had_time = result.round >= self._due_round or scores.dead >= DEAD
        return self._judge(scores, is_due=has_had_time and self._times_behind >= SUCCESSIVE)

    def end(self, last: Scores | None) -> Verdict:
        """Judge the final model by its scores `last`, or without them by the last evaluation."""
        scores = last or self.scores
        return Verdict() if scores is None else self._judge(scores, is_due=True)

    def _judge(self, scores: Scores, *, is_due: bool) -> Verdict:
        self.standing = "ahead" if is_ahead(scores) else "not yet"
        self.shortfall = NO_MESSAGE
        if is_due and not is_ahead(scores):
            loss = statistics.fmean(self._losses) if self._losses else None
            self.standing = "unclear" if is_unclear(scores) else "behind"
            cost = min(self._mixing_costs, default=0)
            self.shortfall = shortfall(scores, loss, self._job, mixing_cost=cost)
            self.is_harmed = scores.dead >= DEAD or cost > FAR
        return Verdict({NO_BETTER: self.shortfall if self.standing == "behind" else NO_MESSAGE})
