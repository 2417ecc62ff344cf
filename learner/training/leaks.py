"""Measure on this peer's own messages how well neighbours can recognise its training records."""

from __future__ import annotations

import math

import torch
from torch import Tensor, nn

from learner import seeds
from learner.data import partition
from learner.data.dataset import Dataset
from learner.data.disk.readers import Inputs
from learner.data.read_ahead import EVALUATED_VALUES
from learner.job.settings import Job
from learner.privacy.meter import MAX_RECORDS, Guesses, Meter
from learner.training.evaluation import losses, predictions
from learner.training.objective import Objective

Records = tuple[Tensor, Tensor]


class Leaks:
    """The records of one peer, and the attack on its messages."""

    def __init__(self, job: Job, dataset: Dataset, part: int) -> None:
        self._objective = Objective.of(job)
        mine = partition.take(dataset, job.partition, part, job.seed)
        generator = seeds.generator(job.seed, part, "records of the meter")
        self._members = _some(mine.x_train, mine.y_train, generator)
        self._others = _some(mine.x_test, mine.y_test, generator)
        strata = job.data.task.strata
        self._meter = Meter(strata(self._members[1]), strata(self._others[1]))
        self._sent: tuple[Tensor, Tensor] | None = None

    def measure(self, model: nn.Module, *, is_mixed: bool) -> Guesses | None:
        """First with the model as it is sent, then with the mixed one, which gives the result."""
        found = self._losses(model)
        sent = self._sent
        self._sent = None if is_mixed else found
        return self._meter.add(sent, found) if is_mixed and sent is not None else None

    def _losses(self, model: nn.Module) -> tuple[Tensor, Tensor]:
        if not (task := self._objective.task).has_own_losses:  # both need the same baseline
            x, y = (torch.cat(pair) for pair in zip(self._members, self._others, strict=True))
            found = task.misfits(predictions(model, x, y, objective=self._objective).outputs, y)
            return found[: len(self._members[1])], found[len(self._members[1]) :]
        members, others = (
            losses(model, *records, objective=self._objective)
            for records in (self._members, self._others)
        )
        return members, others


def _some(x: Inputs, y: Tensor, generator: torch.Generator) -> Records:
    """At most MAX_RECORDS of them, unchanged by augmentation; fewer if they are large."""
    most = min(MAX_RECORDS, EVALUATED_VALUES // math.prod(x.shape[1:]) + 1)
    chosen = torch.randperm(len(y), generator=generator)[:most]
    return (x[chosen] if isinstance(x, Tensor) else x.read(chosen, 0)), y[chosen]
