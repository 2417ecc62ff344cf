"""Runs the membership inference attack of `learner.privacy.meter` on this peer's own model.

The attack compares two models: the one that the peer sends after its steps, and the mixed one. It
compares them on a sample of the training records (`members`), and on one of the held-out records
(`others`).
"""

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

Records = tuple[Tensor, Tensor]  # (inputs, targets)


class Leaks:
    """Holds the sampled records of one peer, and feeds their losses to the attack."""

    def __init__(self, job: Job, dataset: Dataset, part: int) -> None:
        self._objective = Objective.of(job)
        own_data = partition.take(dataset, job.partition, part, job.seed)
        generator = seeds.generator(job.seed, part, "records of the meter")
        self._members = _sample_records(own_data.x_train, own_data.y_train, generator)
        self._others = _sample_records(own_data.x_test, own_data.y_test, generator)
        strata = job.data.task.strata  # the kind of each record, such as its class
        self._meter = Meter(strata(self._members[1]), strata(self._others[1]))
        # The losses of the sent model, between the two calls of `measure`.
        self._sent: tuple[Tensor, Tensor] | None = None

    def measure(self, model: nn.Module, *, is_mixed: bool) -> Guesses | None:
        """Return None for the sent model, and the attack's result for the mixed one after it."""
        record_losses = self._losses(model)
        sent = self._sent
        self._sent = None if is_mixed else record_losses
        return self._meter.add(sent, record_losses) if is_mixed and sent is not None else None

    def _losses(self, model: nn.Module) -> tuple[Tensor, Tensor]:
        """Return the model's loss on each sampled training record, and on each held-out one."""
        # A survival model has no loss for a single record, so `task.misfits` stands in for it. Both
        # samples go into one call, so that they get the same baseline hazard.
        if not (task := self._objective.task).has_own_losses:
            x, y = (torch.cat(pair) for pair in zip(self._members, self._others, strict=True))
            misfits = task.misfits(predictions(model, x, y, objective=self._objective).outputs, y)
            return misfits[: len(self._members[1])], misfits[len(self._members[1]) :]
        members, others = (
            losses(model, *records, objective=self._objective)
            for records in (self._members, self._others)
        )
        return members, others


def _sample_records(x: Inputs, y: Tensor, generator: torch.Generator) -> Records:
    """Sample at most MAX_RECORDS records, without augmentation; fewer if they are large."""
    most = min(MAX_RECORDS, EVALUATED_VALUES // math.prod(x.shape[1:]) + 1)
    chosen = torch.randperm(len(y), generator=generator)[:most]
    return (x[chosen] if isinstance(x, Tensor) else x.read(chosen, 0)), y[chosen]
