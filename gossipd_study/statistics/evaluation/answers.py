"""Collects the predictions ("answers") of the compared models for records that they have not seen.

With cross-validation, the models are trained anew for each fold. Otherwise they predict the site's
held-out records. In shapes, n is the number of records and k that of a model's outputs.

Rules kept here:
- a group of records stays in one fold;
- folds are not stratified. Otherwise a site's intercept would know the outcomes of the fold that it
  predicts, and with many small sites even random outcomes would look predictable;
- for ALONE, a site tries several L2 penalties, and picks the one with the lowest loss on records
  other than those that it then predicts.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
import torch
from torch import Tensor, nn

from gossipd.tasks import Task
from gossipd_study.answer.study_evaluation import (
    ALONE,
    CONSTANT,
    CROSS_VALIDATION,
    HELD_OUT,
    JOINT,
    NEW_SITE,
)
from gossipd_study.statistics.computation import Computation, Group, all_agree
from gossipd_study.statistics.evaluation.training import Models, trained_alone, trained_together
from gossipd_study.statistics.evaluation.trainings import (
    FOLDS,
    Trainings,
    no_cross_validation,
    trainings_for,
)
from gossipd_study.statistics.fixed_point import total_of_floats
from learner import seeds
from learner.data.dataset import Dataset
from learner.data.disk.readers import Inputs
from learner.job.settings import Job
from learner.model.checkpoint import sha256
from learner.training.evaluation import predictions
from learner.training.objective import Objective

NOT_ALONE = "The sites have not trained alone, which is costly here: gossipctl compare does that."
OWN_MODELS = "The sites have not ended with exactly the same model, so each has evaluated its own."
Predict = Callable[[Inputs], Tensor]


@dataclass(frozen=True, slots=True)
class Answers:
    """The predictions of all models for this site's records."""

    method: str  # CROSS_VALIDATION or HELD_OUT
    outputs: dict[str, Tensor]  # by model, float32 [n, k]; NaN if its training has failed
    y: Tensor  # the targets
    groups: Tensor  # each record's group, numbered from 0, int64 [n]
    folds: Tensor  # each record's fold, int64 [n]
    instability: float = 0.0  # see `instability_of`
    notes: tuple[str, ...] = ()
    # The trained models of each fold, so that the figures can be checked on other records.
    models: dict[str, list[Predict]] = field(default_factory=dict)


def answers_of(job: Job, data: Dataset, model: nn.Module, group: Group) -> Computation[Answers]:
    """Predict by cross-validation if that is wanted and possible, else with the final `model`."""
    weight_count = sum(weight.numel() for weight in model.parameters())
    trainings = yield from trainings_for(job, data, weight_count, group)
    if trainings.together is not None:  # the job with which the sites train the folds
        answers_or_reason = yield from cross_validated(trainings.together, data, trainings, group)
        if isinstance(answers_or_reason, Answers):
            return answers_or_reason
        trainings = replace(trainings, notes=(no_cross_validation(answers_or_reason),))
    is_same_model = yield from _is_same_at_all_sites(model, group)
    if not is_same_model:
        trainings = replace(trainings, notes=(*trainings.notes, OWN_MODELS))
    return _predict_held_out(job, data, model, trainings)


def _is_same_at_all_sites(model: nn.Module, group: Group) -> Computation[bool]:
    """Whether all sites have the same weights: then each site's hash is the mean of all hashes."""
    own_hash = int(sha256(model)[:12], 16)  # 48 bits, so that the sum fits an int64
    total = yield np.array([own_hash])
    return (yield from all_agree(int(total[0]) == own_hash * len(group.sites)))


# Cross-validation.


def cross_validated(
    job: Job, data: Dataset, trainings: Trainings, group: Group
) -> Computation[Answers | str]:
    """Train models for each fold and return their answers, or the reason why that has failed.

    `job` is `trainings.together`: the study's job with the rounds that the sites can afford."""
    data = _with_held_out_in_training(data)
    x = _in_memory(data.x_train)
    y = data.y_train
    task = job.data.task
    groups = _group_numbers(data.train_groups, len(y))
    # Each site rotates its folds by its index, `group.own`, so that small sites do not all leave
    # the same folds empty.
    folds = (folds_of(groups, job.seed) + group.own) % FOLDS
    training_sets = [(folds != fold).nonzero().flatten() for fold in range(FOLDS)]
    can_train = yield from all_agree(all(len(indices) > 0 for indices in training_sets))
    if not can_train:
        return "all records of a site are one group"
    joint = yield from trained_together(
        job, data, training_sets, group, leaves_out=trainings.leaves_out
    )
    if joint is None:
        return "a model of it has diverged; lower optimizer.lr"

    models = {JOINT: _fold_predictors(joint)}
    joint_outputs = _outputs_by_fold(models[JOINT], x, task)
    instability = yield from instability_of(joint_outputs, y, folds, task)
    constants = torch.stack([task.constant(y[indices], data.classes) for indices in training_sets])
    outputs = {
        JOINT: _pick_by_record(joint_outputs, folds),
        CONSTANT: constants[folds],
        ALONE: torch.full_like(constants[folds], torch.nan),
    }

    candidates = [
        _fold_predictors(trained) for trained in _train_candidates(trainings, data, training_sets)
    ]
    if candidates:
        # [candidates, n, k]. Each fold takes the candidate that is best on the other folds.
        out_of_fold = torch.stack(
            [
                _pick_by_record(_outputs_by_fold(candidate, x, task), folds)
                for candidate in candidates
            ]
        )
        best = [
            _lowest_loss(out_of_fold[:, indices], y[indices], task) for indices in training_sets
        ]
        models[ALONE] = [candidates[best[fold]][fold] for fold in range(FOLDS)]
        outputs[ALONE] = _pick_by_record(out_of_fold, torch.tensor(best)[folds])
    if trainings.leaves_out:  # the models without each site come after those of the folds
        outputs[NEW_SITE] = joint.outputs(FOLDS + group.own, x, is_new_site=True)
    return Answers(
        CROSS_VALIDATION, outputs, y, groups, folds, instability, trainings.notes, models
    )


def _fold_predictors(models: Models) -> list[Predict]:
    return [partial(models.outputs, fold) for fold in range(FOLDS)]


def _outputs_by_fold(predictors: list[Predict], x: Tensor, task: Task) -> Tensor:
    """Let the model of each fold predict all records: [FOLDS, n, k]."""
    outputs = torch.stack([predict(x) for predict in predictors])
    if task.has_events:
        # A survival model. Cox's loss ignores a shift of all outputs, so each fold's model has an
        # arbitrary one. Remove it, to make the folds comparable.
        return outputs - outputs.mean(1, keepdim=True)
    return outputs


def _pick_by_record(outputs: Tensor, model_of_record: Tensor) -> Tensor:
    """Take each record's output from the model chosen for it: [models, n, k] → [n, k]."""
    return outputs[model_of_record, torch.arange(len(model_of_record))]


def instability_of(outputs: Tensor, y: Tensor, folds: Tensor, task: Task) -> Computation[float]:
    """Estimate which share of the predictions' variance comes from the choice of training records.

    This share, from 0 to 1, widens the confidence intervals. `outputs` [FOLDS, n, k] are those of
    each fold's model for all records. The models that have trained on a record each lack one other
    fold. So their outputs for it scatter by the noise that one fold adds, and a model has the noise
    of FOLDS − 1 folds.

    With a strong signal, that noise is a small part of the outputs, but not of the errors. So it is
    also measured in the losses (the loss stability of Bayle et al., NeurIPS 2020), and the larger
    share counts."""
    if task.has_classes:  # adding a constant to all logits changes nothing
        outputs = outputs - outputs.mean(2, keepdim=True)
    # For each record: `unseen` [n, k] is from the model that has not trained on it, and `seen`
    # [FOLDS − 1, n, k] from the models that have.
    unseen = _pick_by_record(outputs, folds)
    seen = torch.stack(
        [_pick_by_record(outputs, (folds + offset) % FOLDS) for offset in range(1, FOLDS)]
    )
    # Scaled so that its mean square is FOLDS − 1 times the unbiased variance of `seen`.
    noise = (seen - seen.mean(0)) * (FOLDS - 1) / (FOLDS - 2) ** 0.5

    own_squares = [_sums_of_squares(noise, unseen)]
    if task.has_own_losses:  # a record's loss does not depend on other records, unlike Cox's
        losses = task.losses(unseen, y)
        loss_changes = torch.stack([task.losses(unseen + draw, y) - losses for draw in noise])
        own_squares.append(_sums_of_squares(loss_changes - loss_changes.mean(), losses))
    totals = yield from total_of_floats(own_squares)
    shares = [
        float(noise_squares / all_squares) if noise_squares < all_squares else 1.0
        for noise_squares, all_squares in totals
    ]
    return max(shares)


def _sums_of_squares(noise: Tensor, values: Tensor) -> tuple[float, float]:
    """Sum over the records the squares of `noise` [draws, n, …] and of centred `values` [n, …]."""
    centred = values - values.mean(0)
    return float(noise.square().mean(0).sum()), float(centred.square().sum())


def _with_held_out_in_training(data: Dataset) -> Dataset:
    """Append the held-out records to the training records."""
    groups = None
    if data.train_groups is not None and data.test_groups is not None:
        groups = torch.cat([data.train_groups, data.test_groups])
    x = torch.cat([_in_memory(data.x_train), _in_memory(data.x_test)])
    y = torch.cat([data.y_train, data.y_test])
    return replace(data, x_train=x, y_train=y, train_groups=groups)


# Held-out records.


def _predict_held_out(job: Job, data: Dataset, model: nn.Module, trainings: Trainings) -> Answers:
    """Predict the held-out records with the final joint model, CONSTANT and ALONE."""
    y = data.y_test
    notes = trainings.notes
    outputs = {
        JOINT: predictions(model, data.x_test, y, objective=Objective.of(job)).outputs,
        CONSTANT: job.data.task.constant(data.y_train, data.classes).expand(len(y), -1),
    }
    if trainings.alone:
        outputs[ALONE] = _predict_held_out_alone(job, data, trainings)
    else:
        notes += (NOT_ALONE,)

    is_used = torch.ones(len(y), dtype=torch.bool)
    if job.training.patience:  # early stopping
        is_used = ~data.choosing  # `choosing` marks the records that decided when to stop
        notes += ("The held-out records that decided when training ends are left out.",)
    used_groups = _group_numbers(data.test_groups, len(y))[is_used]
    groups = _group_numbers(used_groups, len(used_groups))  # again without gaps
    outputs = {name: values[is_used] for name, values in outputs.items()}
    return Answers(HELD_OUT, outputs, y[is_used], groups, torch.zeros_like(groups), notes=notes)


def _predict_held_out_alone(job: Job, data: Dataset, trainings: Trainings) -> Tensor:
    """Train on this site's records only, and predict its held-out records: [n, k].

    For each penalty, model 0 trains on all training records. Model 1 leaves out a validation fold,
    on which the penalty is chosen."""
    x = _in_memory(data.x_train)
    all_indices = torch.arange(len(data.y_train))
    is_validation = folds_of(_group_numbers(data.train_groups, len(x)), job.seed) == 0
    # A site with a single group has only fold 0, and must train on that too.
    without_validation = all_indices if is_validation.all() else all_indices[~is_validation]
    candidates = _train_candidates(
        trainings, replace(data, x_train=x), [all_indices, without_validation]
    )
    if not candidates:
        return torch.full((len(data.y_test), data.classes), torch.nan)
    outputs = torch.stack([candidate.outputs(1, x[is_validation]) for candidate in candidates])
    best = _lowest_loss(outputs, data.y_train[is_validation], job.data.task)
    return candidates[best].outputs(0, data.x_test)


# For both methods.


def _train_candidates(
    trainings: Trainings, data: Dataset, training_sets: list[Tensor]
) -> list[Models]:
    """Train a model for each job in `trainings.alone`, and drop those that diverge."""
    candidates = [trained_alone(job, data, training_sets) for job in trainings.alone]
    return [candidate for candidate in candidates if candidate is not None]


def _lowest_loss(outputs: Tensor, y: Tensor, task: Task) -> int:
    """Return the index of the model with the lowest loss, given outputs [models, n, k]."""
    return int(torch.stack([task.loss(model_outputs, y) for model_outputs in outputs]).argmin())


def folds_of(groups: Tensor, seed: int) -> Tensor:
    """Deal the groups, numbered from 0, into folds at random; return each record's fold."""
    generator = seeds.generator(seed, seeds.SHARED, "folds")
    fold_of_group = torch.randperm(int(groups.max()) + 1, generator=generator) % FOLDS
    return fold_of_group[groups]


def _group_numbers(groups: Tensor | None, records: int) -> Tensor:
    """Number the groups from 0 without gaps. If there are none, each record is its own group."""
    if groups is None:
        return torch.arange(records)
    numbers: Tensor = torch.unique(groups, return_inverse=True)[1]
    return numbers


def _in_memory(x: Inputs) -> Tensor:
    """Return the inputs as a tensor, reading them from disk if necessary."""
    return x if isinstance(x, Tensor) else x.read(torch.arange(x.shape[0]), 0)
