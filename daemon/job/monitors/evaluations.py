"""Decides in which rounds of training the model is evaluated: every `evaluate_every` rounds if the
job says so, and otherwise as often as a time budget allows.

Evaluating a CNN on 10,000 images takes several times as long as one round of training. Training
does not use the results, so by default evaluation takes at most 5 % of the time.
"""

from __future__ import annotations

from learner.job.round_length import round_length
from learner.job.settings import Training

# The maximum fraction of the training time that evaluation takes.
SHARE = 0.05
# The cost of evaluating a sample relative to training on it. Training takes a forward pass and a
# backward pass that is twice as long; evaluation takes two forward passes, before and after mixing.
PASSES = 2 / 3
# The assumed number of training samples per held-out sample, as with the default data.holdout. It
# is used only to estimate the size of a batch.
TRAINED_PER_HELD_OUT = 4


class Evaluations:
    """The schedule of the evaluations in one training run. Times are in seconds. This class does no
    I/O.
    """

    def __init__(self, settings: Training, held_out: int, now: float) -> None:
        """`held_out` is the number of samples to evaluate on."""
        self._settings = settings
        self._held_out = held_out
        # When the last evaluation ended, and how long the evaluations of one round take.
        self._last_s = now
        self._cost_s = 0.0

    def worked(self, steps: int, seconds: float) -> None:
        """Record that local training took `seconds` for `steps` batches. Before the first
        evaluation, this is used to estimate its cost.
        """
        if steps and not self._cost_s:
            # seconds / samples is the time to train on one sample. An evaluation takes PASSES times
            # that for each held-out sample. The job may choose its batch size from the number of
            # records, so `round_length` computes it, as if for one site.
            records = TRAINED_PER_HELD_OUT * self._held_out
            samples = steps * round_length(self._settings, records, 1).batch
            self._cost_s = PASSES * seconds * self._held_out / samples

    def is_due(self, number: int, now: float) -> bool:
        """Whether to evaluate round `number`. The last round is always evaluated."""
        if number == self._settings.rounds:
            return True
        if self._settings.evaluate_every:
            return number % self._settings.evaluate_every == 0
        # With a SHARE of 5 %, an evaluation of 1 s is due 20 s after the last one.
        return now - self._last_s >= self._cost_s / SHARE

    def took(self, seconds: float, now: float) -> None:
        """Record that a round's evaluations took `seconds`, and ended at `now`."""
        self._cost_s = seconds
        self._last_s = now
