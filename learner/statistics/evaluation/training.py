"""Train the job's model on several parts of the records at once, alone or with the other sites.

Rules kept here:
- the models are the rows of the laboratory's trainers, and run the job's own algorithm. A round's
  exchange is one total: the weighted mean, as in a complete graph;
- no two sums differ by the terms of one site: a model that leaves out a site has its own start,
  and every model its own batches. Their order follows from a site's records, so a replay repeats
  it, and others cannot;
- if a model diverges at one site, all sites stop in the same round.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from gossipd.inputs.site_intercepts import TENSOR, at_site
from learner import algorithms, seeds
from learner.data.dataset import Dataset
from learner.data.disk.readers import Inputs
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.statistics.computation import Computation, Group
from learner.training.assembly import many_peers, model_for
from learner.training.evaluation import predictions
from learner.training.objective import Objective

logger = logging.getLogger("learner")

# A weighted mean of values below LARGEST has 32 bits in this unit, so two fit an int64.
UNIT, LARGEST = 2.0**-20, 2000.0
# Times 1 / sqrt(inputs), about half of PyTorch's initial weights. Without it, layers that begin
# at 0 would have the same start with every seed.
START_NOISE = 0.25


class Models:
    """A model for each of the `parts` (indices int64) of the training records."""

    def __init__(self, job: Job, data: Dataset, parts: Sequence[Tensor]) -> None:
        self._job, self._data = job, data
        self.trainers = many_peers(job, data, parts)
        self._running = [algorithms.build(trainer, job) for trainer in self.trainers]
        self._rows = [(one, row) for one in self.trainers for row in range(len(one))]

    def split(self, rows: Tensor) -> Sequence[Tensor]:
        """Values [models, …] by trainer."""
        return torch.split(rows, [len(trainer) for trainer in self.trainers])

    def local(self, number: int) -> Tensor | None:
        """The messages [models, m] after the steps of a round; None if a model has diverged."""
        messages = []
        try:
            for trainer, algorithm in zip(self.trainers, self._running, strict=True):
                trainer.begin(number)
                messages.append(algorithm.message(number))
                trainer.take_progress()
                trainer.check()
        except LearnerError as error:
            if error.kind != "model":
                raise
            logger.warning("a model of the study's evaluation has failed: %s", error)
            return None
        return torch.cat(messages)

    def receive(self, mixed: Tensor) -> None:
        """End the round with the mixed messages."""
        for algorithm, rows in zip(self._running, self.split(mixed), strict=True):
            algorithm.receive(rows)

    def outputs(self, model: int, x: Inputs, *, is_new_site: bool = False) -> Tensor:
        """One model's outputs, float32 [n, k]."""
        trainer, row = self._rows[model]
        module = trainer.compute.module(trainer.x[row][None])
        at_site(module, "" if is_new_site else self._data.site)
        return predictions(module, x, torch.empty(0), objective=Objective.of(self._job)).outputs


def trained_alone(job: Job, data: Dataset, parts: Sequence[Tensor]) -> Models | None:
    """None if a model has diverged."""
    models = Models(job, data, parts)
    for number in range(1, job.training.rounds + 1):
        if (messages := models.local(number)) is None:
            return None
        models.receive(messages)
    return models


def trained_together(
    job: Job, data: Dataset, folds: Sequence[Tensor], group: Group, *, leaves_out: bool
) -> Computation[Models | None]:
    """A model for the training records of each of the `folds`, and then, if it `leaves_out`, one
    without each site. None if a model has diverged."""
    everyone, sites = torch.arange(len(data.y_train)), len(group.sites)
    left_out = group.sites if leaves_out else ()
    parts = [*folds, *[everyone] * len(left_out)]
    own = np.array([len(part) for part in parts])
    if leaves_out:  # this site computes that model too, but adds nothing to it
        own[len(folds) + group.own] = 0
    weights = own if job.algorithm.weighting == "samples" else np.sign(own)
    records, all_weights = (yield np.concatenate([own, weights])).reshape(2, -1)
    models = Models(replace(job, seed=_secret_seed(job, data, group)), data, parts)
    purposes = [f"start of {group.sites} without {one}" for one in ("",) * len(folds) + left_out]
    starts = torch.stack([_start(job, data, models, purpose) for purpose in purposes])
    counts = models.split(torch.tensor(records))
    for trainer, start, count in zip(models.trainers, models.split(starts), counts, strict=True):
        trainer.put(start)
        trainer.samples = tuple(count.tolist())  # each model's penalty follows its own records
        trainer.use_sites(min(trainer.samples), sites)
    shares = torch.from_numpy(weights / all_weights)
    for number in range(1, job.training.rounds + 1):
        messages = models.local(number)
        mixed = yield from mean_of(starts * torch.nan if messages is None else messages, shares)
        if mixed is None:
            return None
        models.receive(mixed)
    return models


def mean_of(rows: Tensor, shares: Tensor) -> Computation[Tensor | None]:
    """The mean of the sites' `rows` float32 [n, d]. A row's `shares` [n] sum to 1 over the sites.
    None if a site has a value that is not below LARGEST."""
    size = rows.numel()
    is_valid = bool((rows.abs() < LARGEST).all())
    units = np.zeros(size + size % 2, np.int64)
    if is_valid:
        units[:size] = (rows.double() * (shares[:, None] / UNIT)).round().flatten().numpy()
    high, low = units.reshape(2, -1)
    total = yield np.append((high << 32) + low, not is_valid)
    if total[-1]:
        return None
    high = (total[:-1] + (1 << 31)) >> 32
    mean = np.concatenate([high, total[:-1] - (high << 32)])[:size] * UNIT
    return torch.from_numpy(mean).float().view_as(rows)


def _secret_seed(job: Job, data: Dataset, group: Group) -> int:
    assert isinstance(data.x_train, Tensor)
    digest = hashlib.sha256(data.x_train.contiguous().numpy().data).hexdigest()
    return seeds.integer(job.seed, group.own, f"batches of {group.sites} {digest}")


def _start(job: Job, data: Dataset, models: Models, purpose: str) -> Tensor:
    """Initial weights float32 [d], the same at every site."""
    module = model_for(replace(job, seed=seeds.integer(job.seed, seeds.SHARED, purpose)), data)
    generator = seeds.generator(job.seed, seeds.SHARED, purpose)
    for name, weight in module.named_parameters():
        if weight.requires_grad and weight.ndim > 1 and not name.endswith(TENSOR):
            noise = torch.randn(weight.shape, generator=generator)
            weight.detach().add_(noise, alpha=START_NOISE * weight[0].numel() ** -0.5)
    return models.trainers[0].layout.flatten(module)
