"""Let each model of a study's evaluation predict those records of this site that it has not seen.

Rules kept here:
- a group stays in one fold;
- folds are not stratified. A site's intercept would else know the outcomes of the fold that it
  predicts, and with many small sites coin tosses would look predictable;
- alone, a site takes the penalty that is best on other records than those that it predicts.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
import torch
from torch import Tensor, nn

from gossipd.tasks import Task
from learner import seeds
from learner.data.dataset import Dataset
from learner.data.disk.readers import Inputs
from learner.job.settings import Job
from learner.metadata.study_evaluation import (
    ALONE,
    CONSTANT,
    CROSS_VALIDATION,
    HELD_OUT,
    JOINT,
    NEW_SITE,
)
from learner.model.checkpoint import sha256
from learner.statistics.computation import Computation, Group, all_agree
from learner.statistics.evaluation.plan import FOLDS, Plan, no_cross_validation, plan_for
from learner.statistics.evaluation.training import trained_alone, trained_together
from learner.statistics.fixed_point import total_of_floats
from learner.training.evaluation import predictions
from learner.training.objective import Objective

NOT_ALONE = "The sites have not trained alone, which is costly here: gossipctl compare does that."
OWN_MODELS = "The sites have not ended with exactly the same model, so each has evaluated its own."
Predict = Callable[[Inputs], Tensor]


@dataclass(frozen=True, slots=True)
class Answers:
    """The `outputs` float32 [n, k] of each model for this site's records with the targets `y`; NaN
    if a model has failed. `groups` and `folds` are numbered from 0, int64 [n]."""

    method: str
    outputs: dict[str, Tensor]
    y: Tensor
    groups: Tensor
    folds: Tensor
    instability: float = 0.0
    """The share of the variance that is due to the choice of training records: of the joint model's
    outputs or of its losses, whichever is larger."""
    notes: tuple[str, ...] = ()
    models: dict[str, list[Predict]] = field(default_factory=dict)
    """Those of each fold, so that the figures can be checked on other records."""


def answers_of(job: Job, data: Dataset, model: nn.Module, group: Group) -> Computation[Answers]:
    """By cross-validation if the job asks for it and it is possible, else of the final `model`."""
    weights = sum(weight.numel() for weight in model.parameters())
    plan = yield from plan_for(job, data, weights, group)
    if plan.together is not None:
        found = yield from cross_validated(plan.together, data, plan, group)
        if isinstance(found, Answers):
            return found
        plan = replace(plan, notes=(no_cross_validation(found),))
    mark = int(sha256(model)[:12], 16)
    (marks,) = (yield np.array([mark])).tolist()
    if not (yield from all_agree(marks == mark * len(group.sites))):
        plan = replace(plan, notes=(*plan.notes, OWN_MODELS))
    return _held_out(job, data, model, plan)


def cross_validated(
    job: Job, data: Dataset, plan: Plan, group: Group
) -> Computation[Answers | str]:
    """The answers, or why there are none. `job` is the plan's `together`."""
    data = _all_records(data)
    x, y, task = _in_memory(data.x_train), data.y_train, job.data.task
    groups = _numbered(data.train_groups, len(y))
    folds = (folds_of(groups, job.seed) + group.own) % FOLDS
    parts = [(folds != fold).nonzero().flatten() for fold in range(FOLDS)]
    if not (yield from all_agree(all(map(len, parts)))):
        return "all records of a site are one group"
    joint = yield from trained_together(job, data, parts, group, leaves_out=plan.leaves_out)
    if joint is None:
        return "a model of it has diverged; lower optimizer.lr"

    def of_all(models: list[Predict]) -> Tensor:
        every = torch.stack([predict(x) for predict in models])
        # Cox's loss leaves a constant open, which must not differ between folds.
        return every - every.mean(1, keepdim=True) if task.has_events else every

    unseen = folds, torch.arange(len(y))
    models: dict[str, list[Predict]] = {JOINT: [partial(joint.outputs, f) for f in range(FOLDS)]}
    every = of_all(models[JOINT])
    instability = yield from instability_of(every, y, folds, task)
    constant = torch.stack([task.constant(y[part], data.classes) for part in parts])[folds]
    outputs = {JOINT: every[unseen], CONSTANT: constant, ALONE: constant * torch.nan}
    tried: list[list[Predict]] = [
        [partial(alone.outputs, fold) for fold in range(FOLDS)]
        for way in plan.alone
        if (alone := trained_alone(way, data, parts))
    ]
    if tried:
        said = torch.stack([of_all(one)[unseen] for one in tried])
        best = [_best(said[:, part], y[part], task) for part in parts]
        models[ALONE] = [tried[way][fold] for fold, way in enumerate(best)]
        outputs[ALONE] = said[torch.tensor(best)[folds], unseen[1]]
    if plan.leaves_out:
        outputs[NEW_SITE] = joint.outputs(FOLDS + group.own, x, is_new_site=True)
    return Answers(CROSS_VALIDATION, outputs, y, groups, folds, instability, plan.notes, models)


def _held_out(job: Job, data: Dataset, model: nn.Module, plan: Plan) -> Answers:
    y, notes = data.y_test, plan.notes
    outputs = {
        JOINT: predictions(model, data.x_test, y, objective=Objective.of(job)).outputs,
        CONSTANT: job.data.task.constant(data.y_train, data.classes).expand(len(y), -1),
    }
    if plan.alone:
        outputs[ALONE] = _alone_on_held_out(job, data, plan)
    else:
        notes += (NOT_ALONE,)
    counts = torch.ones(len(y), dtype=torch.bool)
    if job.training.patience:
        counts = ~data.choosing
        notes += ("The held-out records that decided when training ends are left out.",)
    groups = _numbered(_numbered(data.test_groups, len(y))[counts], 0)
    outputs = {name: one[counts] for name, one in outputs.items()}
    return Answers(HELD_OUT, outputs, y[counts], groups, torch.zeros_like(groups), notes=notes)


def _alone_on_held_out(job: Job, data: Dataset, plan: Plan) -> Tensor:
    x, everyone = _in_memory(data.x_train), torch.arange(len(data.y_train))
    validates = folds_of(_numbered(data.train_groups, len(x)), job.seed) == 0
    parts = [everyone, everyone if validates.all() else everyone[~validates]]
    data = replace(data, x_train=x)
    tried = [alone for way in plan.alone if (alone := trained_alone(way, data, parts))]
    if not tried:
        return torch.full((len(data.y_test), data.classes), torch.nan)
    said = torch.stack([alone.outputs(1, x[validates]) for alone in tried])
    return tried[_best(said, data.y_train[validates], job.data.task)].outputs(0, data.x_test)


def folds_of(groups: Tensor, seed: int) -> Tensor:
    """The fold of each record, int64 [n], for groups that are numbered from 0."""
    generator = seeds.generator(seed, seeds.SHARED, "folds")
    return torch.randperm(int(groups.max()) + 1, generator=generator)[groups] % FOLDS


def _best(outputs: Tensor, y: Tensor, task: Task) -> int:
    """Which of the outputs [models, n, k] has the lowest loss."""
    return int(torch.stack([task.loss(one, y) for one in outputs]).argmin())


def instability_of(every: Tensor, y: Tensor, folds: Tensor, task: Task) -> Computation[float]:
    """From the outputs of all folds' models, [FOLDS, n, k]. The four that have trained on a record
    each lack one other fold, so they scatter by what one fold adds. A model has four of those.

    With a strong signal, that noise is a small part of the outputs, but not of the errors. So it is
    also measured in the losses (the loss stability of Bayle et al., NeurIPS 2020)."""
    every = every - every.mean(2, keepdim=True) if task.has_classes else every
    turned = every[(folds + torch.arange(FOLDS)[:, None]) % FOLDS, torch.arange(len(folds))]
    unseen, seen = turned[0], turned[1:]
    noise = (seen - seen.mean(0)) * (FOLDS - 1) / (FOLDS - 2) ** 0.5
    pairs = [(noise, unseen)]
    if task.has_own_losses:
        losses = task.losses(unseen, y)
        changes = torch.stack([task.losses(unseen + one, y) - losses for one in noise])
        pairs.append((changes - changes.mean(), losses))
    squares = [
        [float(part.square().mean(0).sum()), float((whole - whole.mean(0)).square().sum())]
        for part, whole in pairs
    ]
    totals = yield from total_of_floats(squares)
    return max(float(part / whole) if part < whole else 1.0 for part, whole in totals)


def _all_records(data: Dataset) -> Dataset:
    """With the held-out records among the training records."""
    groups = None
    if data.train_groups is not None and data.test_groups is not None:
        groups = torch.cat([data.train_groups, data.test_groups])
    x = torch.cat([_in_memory(data.x_train), _in_memory(data.x_test)])
    y = torch.cat([data.y_train, data.y_test])
    return replace(data, x_train=x, y_train=y, train_groups=groups)


def _in_memory(x: Inputs) -> Tensor:
    return x if isinstance(x, Tensor) else x.read(torch.arange(x.shape[0]), 0)


def _numbered(groups: Tensor | None, records: int) -> Tensor:
    return torch.arange(records) if groups is None else torch.unique(groups, return_inverse=True)[1]
