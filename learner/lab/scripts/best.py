"""Chooses the best model of a simulated run, for scripts with the argument `best`.

As on a network (`daemon.job.best`), the owners' scores are weighted by their records, and the
earlier of equal models wins. Owners that train alone each choose their own best model.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from learner.lab.scripts.owners import Owner
from learner.metadata.model_figures import comparable
from learner.training.evaluation import Evaluation, mean_of

CANDIDATES = 20  # in a run. Daemons go by the time, which would make a simulation unrepeatable
CHOSEN = (
    "the figures are of each way's best model by {0}, and {0} is weighted by the owners' records."
    " They are too good, because the same records chose that model"
)
NO_METRIC = 'best="{0}" has no effect: not every `evaluate` returns a finite {0}'
NO_RECORDS = (
    'let `evaluate` also return "records", their number. Real daemons weight a score by it, and'
    " show it to the others only if it is known to be large enough"
)


@dataclass(frozen=True, slots=True)
class Chosen:
    """The owners' mean metrics of the best model ({} without one), and notes for the user."""

    metrics: dict[str, float]
    notes: list[str]


def choose_best(owners: Sequence[Owner], by: str, *, kind: str) -> Chosen:
    """`by` is the metric after its sign, and `kind` is that of the run."""
    name = by[1:]
    groups = [[owner] for owner in owners] if kind == "local" else [owners]
    choices = [_best_of(group, by) for group in groups]
    if any(choice is None for choice in choices):
        return Chosen({}, [NO_METRIC.format(name)])
    rounds, by_group = zip(*filter(None, choices), strict=True)
    evaluations = [evaluation for group in by_group for evaluation in group]
    notes = [CHOSEN.format(name)]
    if kind == "gossip":
        notes.append(f"gossipd's best model is that of round {rounds[0]}")
    if not all(evaluation.scores or evaluation.counted for evaluation in evaluations):
        notes.append(NO_RECORDS)
    return Chosen(mean_of(evaluations).metrics | {name: _mean(evaluations, name)}, notes)


def _best_of(owners: Sequence[Owner], by: str) -> tuple[int, list[Evaluation]] | None:
    """Return the round of the best model, and each owner's evaluation of it."""
    name = by[1:]
    sign = 1 if by.startswith("+") else -1
    candidates = [
        (max(number for number, _ in answers), [evaluation for _, evaluation in answers])
        for answers in zip(*(owner.evaluations for owner in owners), strict=True)
        if all(name in evaluation.metrics for _, evaluation in answers)
    ]
    return max(
        candidates, key=lambda candidate: sign * comparable(_mean(candidate[1], name)), default=None
    )


def _mean(evaluations: Sequence[Evaluation], name: str) -> float:
    scores = [evaluation.metrics[name] for evaluation in evaluations]
    return statistics.fmean(scores, [max(1, evaluation.samples) for evaluation in evaluations])
