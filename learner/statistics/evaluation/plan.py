"""Which models the sites train for an evaluation, and in how many rounds.

Costs are counted, not timed, so that a replay decides the same. What is too costly is given up in
this order: rounds (the steps stay), the models that leave out a site, cross-validation, and the
models of each site alone.

The folds take all of the job's steps, and its rounds if they can. A network can begin to overfit
late, also with a penalty. After fewer steps or rounds, its loss can be far better than at the end.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np

from learner.data.dataset import Dataset
from learner.job.round_length import Length, round_length
from learner.job.settings import Gossip, Job
from learner.metadata.study_evaluation import CROSS_VALIDATION, why_none_left_out
from learner.statistics.computation import Computation, Group
from learner.sums.repeats import why_repeated

FOLDS = 5
AVERAGING = ("dpsgd", "qg-dsgdm")  # their rounds are steps and a mean, and may be longer
# Each round is a total, which costs round trips and is stored.
MOST_ROUNDS, LEAST_ROUNDS = 100, 10
MOST_VALUES = 64_000_000  # in all rounds: 256 MB
MOST_INPUTS = 1 << 27  # numbers of a site, which are copied: 512 MB
# Weights times the records of all batches: about two CPU minutes. A step also has fixed costs.
MOST_WORK, STEP_RECORDS, STEP_WEIGHTS = 3e11, 32, 4000
# The penalties that a site tries alone, as multiples of the job's, or else of the drafted one.
AROUND_PENALTY, WITHOUT_PENALTY = (0.25, 1.0, 4.0), (0.0, 0.25, 1.0)
LEAST_STEPS_ALONE = 300


@dataclass(frozen=True, slots=True)
class Plan:
    """`together` is the job by which the folds are trained; None for held-out records. `alone` are
    those that this site tries by itself."""

    together: Job | None = None
    leaves_out: bool = False
    alone: tuple[Job, ...] = ()
    notes: tuple[str, ...] = ()


def plan_for(job: Job, data: Dataset, weights: int, group: Group) -> Computation[Plan]:
    """For a model with so many `weights`. Only `alone` differs between sites."""
    own, sites = len(data.y_train), len(group.sites)
    (trained,) = (yield np.array([own])).tolist()
    length = _length(job, job.training.rows or trained, sites)
    steps = job.training.rounds * length.steps
    alone = _jobs_alone(job, own)
    work = _work(_with_rounds(job, 1, Length(steps, length.batch)), weights)
    work_alone = sum(_work(one, weights) for one in alone)
    is_large = (own + len(data.y_test)) * math.prod(data.input_shape) > MOST_INPUTS

    def rounds_for(models: int) -> int:
        rounds = min(job.training.rounds, MOST_ROUNDS, MOST_VALUES // (models * weights))
        return rounds if rounds >= min(job.training.rounds, LEAST_ROUNDS) else 0

    def is_costly(models: int) -> bool:
        return is_large or not rounds_for(models) or models * work + FOLDS * work_alone > MOST_WORK

    drawn = steps * length.batch // max(1, rounds_for(FOLDS + sites))
    objections = [
        len(data.input_shape) != 1 or job.model.tunes_base or job.model.freezes,
        is_large or 2 * work_alone > MOST_WORK,
        is_costly(FOLDS),
        is_costly(FOLDS + sites),
        job.privacy.secure_aggregation and bool(why_repeated(job, records=own, drawn=drawn)),
    ]
    no_rows, no_alone, no_folds, no_more, repeats = yield np.array(objections, np.int64)
    plan = Plan(alone=() if no_rows or no_alone else alone)
    if job.study.evaluation != CROSS_VALIDATION:
        return plan
    why = "it is for tables and frozen bases" if no_rows else _why_not_imitated(job)
    if why := why or ("this model and these records make it too costly" if no_folds else ""):
        return replace(plan, notes=(no_cross_validation(why),))
    why = why_none_left_out(job, sites)
    if repeats and not why:
        why = "a round covers most records of a site, so sums without it would reveal its update"
    if no_more and not why:
        why = f"{sites} more models would be too costly"
    notes = [f"No site was left out in turn: {why}."] if why else []
    rounds = rounds_for(FOLDS if why else FOLDS + sites)
    longer = Length(math.ceil(steps / rounds), length.batch)
    if (rounds, longer) != (job.training.rounds, length):
        notes.append(
            f"To cost less, these models had {rounds} rounds of {longer.steps:,} steps instead of"
            f" the job's {job.training.rounds:,} of {length.steps:,}. So the final model can be"
            " better or worse than the intervals say, above all in its loss."
        )
    together = _with_rounds(job, rounds, longer)
    if job.training.rows:  # the penalty stays the job's, also if its guess of the rows is wrong
        together = _with_penalty(together, job.optimizer.penalty * trained / job.training.rows)
    return replace(plan, together=together, leaves_out=not why, notes=tuple(notes))


def no_cross_validation(why: str) -> str:
    """The note for a result on held-out records."""
    return f"Held-out records take the place of cross-validation: {why}."


def _why_not_imitated(job: Job) -> str:
    training = job.training
    settings = {
        "algorithm.name": job.algorithm.name not in AVERAGING,
        "algorithm.weighting": job.algorithm.weighting == "quality",
        "robust rule": job.robust.active,
        "model.personal": job.model.personal,
        "training.local_epochs": training.local_epochs,
        "training.round_s": training.round_s,
        "training.patience": training.patience,
        "training.on_converged": training.converged_change and training.on_converged == "stop",
    }
    names = ", ".join(filter(settings.get, settings))
    return names and f"it cannot follow this job's {names}"


def _length(job: Job, records: int, sites: int) -> Length:
    length = round_length(job.training, records, sites)
    steps = job.training.local_epochs * math.ceil(records / sites / length.batch)
    return Length(steps or length.steps, length.batch)


def _may_shorten(job: Job) -> bool:
    """Whether a site alone may stop after the job's passes, and choose its fit by the penalty."""
    optimizer = job.optimizer
    counts_steps = optimizer.warmup_steps or optimizer.schedule == "step"
    return bool(job.training.passes and optimizer.penalty and not counts_steps)


def _jobs_alone(job: Job, records: int) -> tuple[Job, ...]:
    """The job as a site would run it by itself, with three penalties."""
    training, optimizer, length = job.training, job.optimizer, _length(job, records, 1)
    steps = training.rounds * length.steps
    if _may_shorten(job):
        steps = min(steps, max(LEAST_STEPS_ALONE, training.passes * records // length.batch))
    if optimizer.schedule == "constant":  # no other site averages the last steps' noise away
        job = replace(job, optimizer=replace(optimizer, schedule="cosine"))
    job = _with_rounds(job, math.ceil(steps / length.steps), length)
    factors = AROUND_PENALTY if optimizer.penalty else WITHOUT_PENALTY
    penalty = optimizer.penalty or job.data.task.drafted_penalty
    return tuple(_with_penalty(job, factor * penalty) for factor in factors)


def _with_penalty(job: Job, penalty: float) -> Job:
    return replace(job, optimizer=replace(job.optimizer, penalty=penalty))


def _with_rounds(job: Job, rounds: int, length: Length) -> Job:
    training = replace(
        job.training,
        rounds=rounds,
        local_steps=length.steps,
        batch_size=length.batch,
        passes=min(1, job.training.passes),  # it also makes the batches of an epoch equal
        rows=0,
        local_epochs=0,
        round_s=0.0,
        shuffle=True,
    )
    return replace(job, training=training, gossip=Gossip())


def _work(job: Job, weights: int) -> int:
    steps = job.training.rounds * job.training.local_steps
    return steps * (job.training.batch_size + STEP_RECORDS) * (weights + STEP_WEIGHTS)
