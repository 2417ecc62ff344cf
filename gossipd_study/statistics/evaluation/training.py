"""Trains the extra models of a study's evaluation: at one site alone, or with all sites together.

Cross-validation needs several copies of the job's model, each trained on other records. They are
trained at once with the batched trainers that also simulate many peers on one machine: a trainer
holds one or more models as the rows of a matrix. In a joint round, every site takes its local
steps, and each model then becomes the weighted mean over the sites, in one total.

Rules kept here:
- no two totals may differ by just the terms of one site, which would reveal them. So a model that
  leaves out a site has its own initial weights, and every model has its own batches;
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
from gossipd_study.statistics.computation import Computation, Group, totals_of_counts
from learner import algorithms, seeds
from learner.data.dataset import Dataset
from learner.data.disk.readers import Inputs
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.training.assembly import many_peers, model_for
from learner.training.evaluation import predictions
from learner.training.objective import Objective

logger = logging.getLogger("learner")

# Weights travel as multiples of UNIT. Below MAX_VALUE they need 32 bits, so two fit one int64.
UNIT = 2.0**-20
MAX_VALUE = 2000.0
# The noise added to initial weights is Gaussian, with the standard deviation
# START_NOISE / sqrt(fan_in), about half of PyTorch's own. Without it, layers that begin at 0
# would have the same start with every seed.
START_NOISE = 0.25


class Models:
    """Copies of the job's model, one for each of the `parts`: int64 indices of training records."""

    def __init__(self, job: Job, data: Dataset, parts: Sequence[Tensor]) -> None:
        self._job = job
        self._data = data
        self.trainers = many_peers(job, data, parts)
        self._algorithms = [algorithms.build(trainer, job) for trainer in self.trainers]
        # For each model, its trainer and its row there.
        self._rows = [(trainer, row) for trainer in self.trainers for row in range(len(trainer))]

    def split(self, rows: Tensor) -> Sequence[Tensor]:
        """Split values [models, …] into one tensor for each trainer."""
        return torch.split(rows, [len(trainer) for trainer in self.trainers])

    def local_steps(self, round_number: int) -> Tensor | None:
        """Take a round's local steps, and return what the models would send: [models, values].

        Returns None if a model has diverged."""
        messages = []
        try:
            for trainer, algorithm in zip(self.trainers, self._algorithms, strict=True):
                trainer.begin(round_number)
                messages.append(algorithm.message(round_number))  # takes the steps
                trainer.take_progress()  # discards the training losses, which would pile up
                trainer.check()
        except LearnerError as error:
            if error.kind != "model":
                raise
            logger.warning("a model of the study's evaluation has failed: %s", error)
            return None
        return torch.cat(messages)

    def receive(self, mixed: Tensor) -> None:
        """End the round with the mean over the sites of what `local_steps` has returned."""
        for algorithm, rows in zip(self._algorithms, self.split(mixed), strict=True):
            algorithm.receive(rows)

    def outputs(self, model: int, x: Inputs, *, is_new_site: bool = False) -> Tensor:
        """Predict with the model of this index: float32 [records, outputs].

        With `is_new_site`, the model does not use this site's own intercept."""
        trainer, row = self._rows[model]
        module = trainer.compute.module(trainer.x[row][None])  # `trainer.x` has the flat weights
        at_site(module, "" if is_new_site else self._data.site)
        return predictions(module, x, torch.empty(0), objective=Objective.of(self._job)).outputs


def trained_alone(job: Job, data: Dataset, parts: Sequence[Tensor]) -> Models | None:
    """Train a model on each of the `parts` without other sites; return None if one diverges."""
    models = Models(job, data, parts)
    for round_number in range(1, job.training.rounds + 1):
        messages = models.local_steps(round_number)
        if messages is None:
            return None
        models.receive(messages)
    return models


def trained_together(
    job: Job, data: Dataset, folds: Sequence[Tensor], group: Group, *, leaves_out: bool
) -> Computation[Models | None]:
    """Train models jointly with the other sites; return None if one diverges.

    Model i trains on the records with the indices `folds[i]`: these are the fold's training
    records, not those that it holds out. With `leaves_out`, one model for each site follows, which
    trains on all records of all other sites."""
    parts = list(folds)
    left_out_sites = [""] * len(folds)  # by model; '' if it leaves out no site
    if leaves_out:
        for site in group.sites:
            parts.append(torch.arange(len(data.y_train)))
            left_out_sites.append(site)

    # Find this site's share in the mean of each model.
    own_records = np.array([len(part) for part in parts])
    if leaves_out:  # this site follows the model that leaves it out, but adds nothing to it
        own_records[len(folds) + group.own] = 0
    # Sites weigh by their records, or else equally: one vote for each site that has any.
    own_votes = own_records if job.algorithm.weighting == "samples" else np.sign(own_records)
    all_records, all_votes = yield from totals_of_counts(own_records, own_votes)
    shares = torch.from_numpy(own_votes / all_votes)

    models = Models(replace(job, seed=_secret_seed(job, data, group)), data, parts)
    seed_labels = [f"start of {group.sites} without {site}" for site in left_out_sites]
    initial_weights = torch.stack(
        [_initial_weights(job, data, models, label) for label in seed_labels]
    )
    records_by_trainer = models.split(torch.tensor(all_records))
    for trainer, start, record_counts in zip(
        models.trainers, models.split(initial_weights), records_by_trainer, strict=True
    ):
        trainer.put(start)
        trainer.samples = tuple(
            record_counts.tolist()
        )  # a model's L2 penalty is divided by its records
        trainer.use_sites(min(trainer.samples), len(group.sites))

    for round_number in range(1, job.training.rounds + 1):
        messages = models.local_steps(round_number)
        if messages is None:
            messages = torch.full_like(initial_weights, torch.nan)  # makes all sites stop
        mixed = yield from mean_of(messages, shares)
        if mixed is None:
            return None
        models.receive(mixed)
    return models


def mean_of(rows: Tensor, shares: Tensor) -> Computation[Tensor | None]:
    """Average float32 `rows` [models, values] over the sites.

    A row's `shares` [models] sum to 1 over the sites. Returns None if any site has a value that is
    NaN or not below MAX_VALUE."""
    size = rows.numel()
    is_valid = bool((rows.abs() < MAX_VALUE).all())
    fixed_point = np.zeros(size + size % 2, np.int64)  # padded to an even length
    if is_valid:
        weighted = rows.double() * (shares[:, None] / UNIT)
        fixed_point[:size] = weighted.round().flatten().numpy()

    # To halve the traffic, the first half travels in the high 32 bits, and the second in the low.
    high, low = fixed_point.reshape(2, -1)
    total = yield np.append((high << 32) + low, not is_valid)
    packed = total[:-1]
    invalid_sites = total[-1]
    if invalid_sites:
        return None
    high = (packed + (1 << 31)) >> 32  # rounds to the nearest, because `low` can be negative
    low = packed - (high << 32)
    mean = np.concatenate([high, low])[:size] * UNIT
    return torch.from_numpy(mean).float().view_as(rows)


def _secret_seed(job: Job, data: Dataset, group: Group) -> int:
    """Derive the seed of the batches from this site's records.

    The site gets the same batches again after a crash, and other sites cannot predict them."""
    assert isinstance(data.x_train, Tensor)
    digest = hashlib.sha256(data.x_train.contiguous().numpy().data).hexdigest()
    return seeds.integer(job.seed, group.own, f"batches of {group.sites} {digest}")


def _initial_weights(job: Job, data: Dataset, models: Models, seed_label: str) -> Tensor:
    """Draw flat initial weights that depend on `seed_label`, and are the same at every site."""
    module = model_for(replace(job, seed=seeds.integer(job.seed, seeds.SHARED, seed_label)), data)
    generator = seeds.generator(job.seed, seeds.SHARED, seed_label)
    for name, weight in module.named_parameters():
        is_site_intercept = name.endswith(TENSOR)
        if weight.requires_grad and weight.ndim > 1 and not is_site_intercept:
            noise = torch.randn(weight.shape, generator=generator)
            weight.detach().add_(noise, alpha=START_NOISE * weight[0].numel() ** -0.5)
    return models.trainers[0].layout.flatten(module)
