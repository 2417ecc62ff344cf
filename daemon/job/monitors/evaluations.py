"""Decides in which rounds the model is evaluated: by `evaluate_every`, or by a time budget.

Evaluating a CNN on 10,000 images takes several times as long as one round of training. Training
does not use the results, so by default evaluation takes at most 5 % of the time.

A *plain* evaluation measures only the mixed model. One with *comparisons* also measures the model
before the mixing, and the effect of one partner (`evaluator`). Built-in jobs always compare, and
scripts only if there is time.
"""

from __future__ import annotations

from learner.job.round_length import round_length
from learner.job.settings import Training

MAX_TIME_FRACTION = 0.05
# The cost of evaluating a record relative to training on it. Training takes a forward pass and a
# backward pass that is twice as long; evaluation takes two forward passes, before and after mixing.
PASSES = 2 / 3
# The assumed number of training records per held-out record, as with the default data.holdout. It
# is used only to estimate the size of a batch.
TRAINED_PER_HELD_OUT = 4
# With comparisons, a script's `evaluate` is called this often: before and after the mixing, and
# twice for the partner.
WITH_COMPARISONS = 4
MAX_PLAIN = 10  # the most plain evaluations in a row, so that a harmful partner is still found


class Evaluations:
    """The schedule of the evaluations in one run, without I/O. Times are in seconds."""

    def __init__(self, settings: Training, held_out: int, now: float) -> None:
        """`held_out` is the number of records to evaluate on."""
        self._settings = settings
        self._held_out = held_out
        # When the last evaluation ended, and how long the evaluations of one round take.
        self._last_s = now
        self._cost_s = 0.0
        self._comparisons_s = 0.0  # a script's comparisons, which `_cost_s` leaves out
        self._plain_count = 0  # the plain evaluations in a row

    def worked(self, steps: int, seconds: float) -> None:
        """Record that local training took `seconds` for `steps` batches. Before the first
        evaluation, this is used to estimate its cost.
        """
        if steps and not self._cost_s:
            # seconds / samples is the time to train on one record. An evaluation takes PASSES times
            # that for each held-out record. The job may choose its batch size from the number of
            # records, so `round_length` computes it, as if for one peer.
            records = TRAINED_PER_HELD_OUT * self._held_out
            samples = steps * round_length(self._settings, records, 1).batch
            self._cost_s = PASSES * seconds * self._held_out / samples

    def is_due(self, number: int, now: float, *, agreed_every: int = 0) -> bool:
        """Whether to evaluate round `number`. The last round is always evaluated. Owners that
        choose a model together have turned their budgets into one number of rounds, `agreed_every`.
        """
        if number == self._settings.rounds:
            return True
        if every := self._settings.evaluate_every or agreed_every:
            return number % every == 0
        # With a budget of 5 %, an evaluation of 1 s is due 20 s after the last one.
        return now - self._last_s >= (self._cost_s + self._comparisons_s) / MAX_TIME_FRACTION

    def affords_comparisons(self, number: int, turn_s: float) -> bool:
        """Whether a script's due evaluation includes comparisons.

        They must not make the mixed model's evaluations rarer, so usually all calls have to fit
        into the budget of one turn. `turn_s` is the time since the last exchange.
        """
        if self._settings.evaluate_every or number >= self._settings.rounds:
            return True
        has_time = 0 < WITH_COMPARISONS * self._cost_s <= MAX_TIME_FRACTION * turn_s
        return has_time or self._plain_count >= MAX_PLAIN

    def took(self, seconds: float, now: float, *, comparisons_s: float | None = None) -> None:
        """Record that a round's evaluations took `seconds`, and ended at `now`.

        The time of a script's comparisons is given separately. It delays the next evaluation, but
        does not count as the cost of a plain one.
        """
        self._cost_s = seconds
        self._comparisons_s = comparisons_s or 0.0
        self._last_s = now
        self._plain_count = self._plain_count + 1 if comparisons_s is None else 0
