"""Answers questions about privacy budgets, for `gossipctl privacy` and the report.

These functions run in a child process (`learner.programs`), because they need opacus.
"""

from __future__ import annotations

from dataclasses import replace

from learner.privacy.budget import MAX_NOISE, Budget, Steps, epsilon, most
from learner.questions import AffordableRounds, SpentEpsilon

NOISES = (1.0, 1.5, 2.0, 3.0, 5.0)  # the noise multipliers for which affordable rounds are listed
# Added if every step uses all records, which needs more noise.
FOR_ALL_RECORDS = (10.0, 20.0, 50.0, MAX_NOISE)
MAX_ROUNDS = 1 << 20


def spent(question: SpentEpsilon) -> list[float]:
    """Compute ε for each pair of steps and δ in `question.parts`. Raises LearnerError (job)."""
    return [epsilon([Steps(*entry) for entry in steps], delta) for steps, delta in question.parts]


def affordable_rounds(question: AffordableRounds) -> list[tuple[float, int]]:
    """Return pairs of a noise multiplier and the rounds that it allows.
    Raises LearnerError (job)."""
    limit = Budget(question.epsilon, question.delta)
    rate = min(1.0, question.batch_size / question.records)
    noises = NOISES + FOR_ALL_RECORDS if rate == 1 else NOISES
    return [(noise, affordable(Steps(noise, rate, question.steps), limit)) for noise in noises]


def affordable(round: Steps, limit: Budget) -> int:
    """Return how many rounds with these steps stay within the limit. Raises LearnerError (job)."""

    def fits(rounds: int) -> bool:
        steps = replace(round, count=round.count * rounds)
        return epsilon([steps], limit.delta) <= limit.epsilon

    high = 1
    while high < MAX_ROUNDS and fits(high):
        high *= 4
    return most(fits, high)
