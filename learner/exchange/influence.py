"""Measures whether a neighbour's model helps or harms this peer, on this peer's held-out records.

A neighbour's message m has the mixing weight w. The mixed model x is compared with the same average
without that message, which is x + w / (1 − w) · (x − m). A record's *gain* is how much better x
predicts it. A statistical test of several rounds' gains gives a *verdict* on the neighbour.

Rules kept here:
- the results are for the owner of this peer, and never leave it;
- the verdict "harms" must not come by chance. So all its tests in a run, of all neighbours, share
  one small error rate (`evidence`);
- in classification, models are compared by the probability of the right class. The mean loss would
  be dominated by a few records on which a model is very wrong;
- harm must also raise the loss. A neighbour that makes an overconfident model more careful lowers
  the probability of the right class, but does no harm;
- harm must also make no class better, as with wrong labels or pictures of another kind. A neighbour
  with another distribution of classes makes some worse and others better (OTHER_CLASSES).
"""

from __future__ import annotations

import math
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import torch
from torch import Tensor

from gossipd.system.scratch import IN_MEMORY, Scratch
from gossipd.tasks.task import Task
from learner.aggregation.pieces import write
from learner.algorithms.base import Algorithm
from learner.algorithms.round import Place, edit_pieces
from learner.data.dataset import Dataset
from learner.data.disk.readers import select
from learner.data.read_ahead import portion_size
from learner.exchange.evidence import Mean, tail_of_test
from learner.exchange.interface import WeightedMessage
from learner.job.settings import Job
from learner.model.passing_copies import empty_row
from learner.protocol.messages import HARMS, HELPS, OTHER_CLASSES, UNSURE, Judged
from learner.training.evaluation import Evaluation, losses
from learner.training.objective import Objective

MAX_RECORDS = 512  # held-out records that are compared
KEPT_ROUNDS = 20  # the comparisons that are kept for each neighbour
MIN_ROUNDS = 3  # the comparisons that are needed before a gain is shown
# A neighbour is tested after every this many comparisons, because each test uses up a part of the
# run's error rate.
TEST_EVERY = 5
MIN_CLASS_RECORDS = 4  # a class with fewer records is not tested separately
# The tail on each side of the 95 % confidence interval that the owner sees. This weak test is also
# enough for the verdict "helps", overall or in one class, because a mistake there blames no peer.
TAIL = 0.025
# If a script gives only its mean loss, the sampling error of its held-out records is unknown. A
# relative difference below this one then counts as chance.
MIN_OF_MEAN_LOSS = 0.05


@dataclass(frozen=True, slots=True)
class Losses:
    """A model's losses on the held-out records. If a training script reports only its mean loss,
    `values` has the shape [1], and the other fields are None.
    """

    values: Tensor  # the loss of each record, float64 [n]
    task: Task | None = None
    y: Tensor | None = None  # the targets
    groups: Tensor | None = None  # each record's group of records, int64 [n]

    def pairs_with(self, other: Losses) -> bool:
        """Return whether both have the same records in the same order, as far as their targets and
        groups show.
        """
        pairs = (self.y, other.y), (self.groups, other.groups)
        return all(a is b if a is None or b is None else a.equal(b) for a, b in pairs)

    def mean(self) -> Losses:
        return Losses(self.values.mean()[None])


@dataclass(slots=True)
class _Neighbour:
    """The comparisons of one neighbour."""

    # For each recent round: the losses without and with this neighbour's message.
    pairs: deque[tuple[Losses, Losses]] = field(default_factory=lambda: deque(maxlen=KEPT_ROUNDS))
    comparisons: int = 0  # the number in the whole run; `pairs` keeps only the latest
    verdict: str = UNSURE  # the result of the last test


class Verdicts:
    """What the comparisons of one run say about its neighbours."""

    def __init__(self) -> None:
        self._neighbours: dict[str, _Neighbour] = defaultdict(_Neighbour)
        self._tests = 0  # the number of tests so far, of all neighbours together

    def add(self, peer: str, without: Losses, with_it: Losses) -> Judged:
        """Add a comparison of the model without and with a neighbour's message, and judge the
        neighbour."""
        neighbour = self._neighbours[peer]
        neighbour.pairs.append((without, with_it))
        neighbour.comparisons += 1
        pairs = list(neighbour.pairs)
        # A script may shuffle its records. Then they cannot be compared one by one across rounds,
        # so use only the mean losses.
        if not all(with_it.pairs_with(earlier) for pair in pairs for earlier in pair):
            pairs = [(a.mean(), b.mean()) for a, b in pairs]
        latest = pairs[-1][1]
        losses_without, losses_with = (
            torch.stack([pair[side].values for pair in pairs]) for side in (0, 1)
        )
        gains = _gains(losses_without, losses_with, latest.task)
        mean = Mean.of(gains, latest.groups)
        margin = mean.bound(TAIL)  # half the width of the confidence interval
        if len(pairs) < MIN_ROUNDS or not math.isfinite(mean.value + margin):
            neighbour.verdict = UNSURE
            return Judged(peer, rounds=len(pairs))
        # Between two tests, the last verdict stays. Each further test of the run is stricter.
        if neighbour.comparisons % TEST_EVERY == 0:
            self._tests += 1
            verdict = _verdict(gains, mean, latest, tail_of_test(self._tests))
            is_only_more_careful = verdict == HARMS and losses_with.mean() <= losses_without.mean()
            neighbour.verdict = UNSURE if is_only_more_careful else verdict
        return Judged(peer, neighbour.verdict, mean.value, margin, len(pairs))


class Influence:
    """Compares the mixed model with and without the message of one neighbour at a time."""

    def __init__(
        self, job: Job, algorithm: Algorithm, data: Dataset, scratch: Scratch = IN_MEMORY
    ) -> None:
        self._scratch = scratch
        self._job = job
        self._algorithm = algorithm
        self._data = data
        self._objective = Objective.of(job)
        # The indices of the held-out records on which the models are compared.
        self._rows = self._choose_records(len(data.y_test))
        self._verdicts = Verdicts()
        # What `keep` has stored for `judge`: the neighbour's name, a copy of its model, and its
        # weight.
        self._kept: tuple[str, Tensor, float] | None = None

    def keep(self, peer: str, judged: WeightedMessage | None) -> None:
        """Remember a neighbour's message in the average that has just become the model, for
        `judge`. Remember nothing if this job or this message allows no comparison.
        """
        algorithm = self._algorithm
        can_evaluate = self._job.trains_script or len(self._rows) > 0
        # The neighbour's model is read from the beginning of its message, so it must be the first
        # exchanged vector. If only parts of several vectors are sent, their values are interleaved.
        # Push-sum (`pushes`) is excluded, because removing a message needs weights that sum to 1.
        is_single_or_whole = len(algorithm.exchanged) == 1 or algorithm.part(1).is_whole
        has_model = (
            algorithm.exchanged[0] == "model" and is_single_or_whole and not self._job.traits.pushes
        )
        # With the weight 0 the message has no effect, and with 1 nothing remains without it.
        has_partial_weight = judged is not None and 0 < judged.weight < 1
        self._kept = None
        if judged and has_partial_weight and has_model and can_evaluate:
            neighbour_model = empty_row(self._scratch, algorithm.fragments.values)
            write(judged.message, neighbour_model[0])
            self._kept = peer, neighbour_model, judged.weight

    def judge(self, known: Evaluation | None = None) -> Judged:
        """Compare the model with and without the message that was kept. `known` is the evaluation
        of the current model, which spares a script one call of its `evaluate`."""
        kept = self._kept
        self._kept = None
        began = time.perf_counter()
        if kept is None:
            return Judged()
        peer, model, weight = kept
        if (pair := self._losses_without_and_with(model, weight, known)) is None:
            return Judged()
        judged = self._verdicts.add(peer, *pair)
        return replace(judged, seconds=time.perf_counter() - began)

    def _losses_without_and_with(
        self, model: Tensor, weight: float, known: Evaluation | None
    ) -> tuple[Losses, Losses] | None:
        """Compute the losses without and with a neighbour's `model`, float32 [1, …].
        To save memory, that tensor is overwritten.
        """
        trainer = self._algorithm.trainer
        ranges = self._algorithm.exchanged_ranges
        if self._job.trains_script and known is not None:
            with_it = self._script_losses(known)
        else:
            with_it = self._evaluate()
        if with_it is None:
            return None

        # Remove the message from the trainer's model x, piece by piece and in place. Meanwhile
        # `model` holds the old x, from which it is restored.
        def remove(place: Place, x: Tensor) -> None:
            step = weight / (1 - weight) * (x - model[:, place.in_message])
            model[:, place.in_message] = x
            x.add_(step)

        edit_pieces(remove, trainer, ranges)
        try:
            without = self._evaluate()
        finally:
            trainer.put(model, ranges)
        return None if without is None else (without, with_it)

    def _evaluate(self) -> Losses | None:
        """The current model's losses; None if there are none to compare."""
        trainer = self._algorithm.trainer
        data = self._data
        rows = self._rows
        if self._job.trains_script:  # the trainer returns one evaluation, or none
            return next(map(self._script_losses, trainer.evaluate(data)), None)
        x = select(data.x_test, rows)
        y = data.y_test[rows]
        portion = portion_size(x, MAX_RECORDS)
        record_losses = losses(trainer.module(), x, y, objective=self._objective, portion=portion)
        # Without groups, each record is its own group.
        groups = rows if data.test_groups is None else data.test_groups[rows]
        return _counted_losses(record_losses, self._objective.task, y, groups)

    def _script_losses(self, evaluation: Evaluation) -> Losses | None:
        """Return a script's loss for each record if it gives its outputs, else its mean loss."""
        if evaluation.predictions is None:
            return (
                None
                if evaluation.loss is None
                else Losses(torch.tensor([evaluation.loss]).double())
            )
        rows = self._choose_records(len(evaluation.predictions))
        task = self._objective.task
        predictions = evaluation.predictions.only(rows)
        groups = rows if predictions.groups is None else predictions.groups
        return _counted_losses(
            task.losses(predictions.outputs, predictions.y), task, predictions.y, groups
        )

    def _choose_records(self, count: int) -> Tensor:
        """Choose which of `count` held-out records are compared. The choice is always the same."""
        chosen = torch.randperm(count, generator=torch.Generator().manual_seed(self._job.seed))
        return chosen[:MAX_RECORDS].sort().values


def _counted_losses(values: Tensor, task: Task, y: Tensor, groups: Tensor) -> Losses | None:
    """Build `Losses`, or None if no record counts. In survival analysis, only records with an event
    have a loss, so only they count."""
    counted = task.strata(y) > 0 if task.has_events else slice(None)
    counted_losses = Losses(values[counted].double(), task, y[counted], groups[counted])
    return counted_losses if len(counted_losses.values) else None


def _gains(without: Tensor, with_it: Tensor, task: Task | None) -> Tensor:
    """Compute how much better each record is predicted with a neighbour's message, from losses
    [rounds, n]. The gain is the increase in the probability of the right answer or, for tasks
    without probabilities, the decrease of the loss relative to the mean loss.
    """
    if task is not None and task.gives_probabilities:
        return torch.exp(-with_it) - torch.exp(-without)
    return (without - with_it) / with_it.mean().abs()


def _verdict(gains: Tensor, mean: Mean, records: Losses, tail: float) -> str:
    """`tail` is the probability with which a verdict against the neighbour may be wrong."""
    has_only_mean_losses = records.groups is None
    min_gain = MIN_OF_MEAN_LOSS if has_only_mean_losses else 0.0
    if mean.value > min_gain + mean.bound(TAIL):
        return HELPS
    if -mean.value <= min_gain + mean.bound(tail):
        return UNSURE
    return OTHER_CLASSES if any(_is_better_by_class(gains, records)) else HARMS


def _is_better_by_class(gains: Tensor, records: Losses) -> Iterator[bool]:
    task = records.task
    y = records.y
    groups = records.groups
    if task is None or y is None or groups is None or not task.has_classes:
        return
    for number in torch.unique(y):
        if (is_of_class := y == number).sum() >= MIN_CLASS_RECORDS:
            mean = Mean.of(gains[:, is_of_class], groups[is_of_class])
            yield mean.value > mean.bound(TAIL)
