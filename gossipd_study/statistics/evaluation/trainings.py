"""Decides which extra models the sites train to evaluate a study, and in how many rounds.

A full evaluation trains the job's model again: jointly for each fold of a cross-validation, jointly
once without each site, and at each site alone. Each training is described as a changed copy of the
job. A site can veto what it cannot afford, and a total tells all sites of every veto.

Costs are counted, not timed, so that a site that starts again after a crash decides the same. To
save costs, the sites first put the same steps into fewer, longer rounds. Then they drop the models
that leave out a site, then cross-validation, and last the models of each site alone.

A fold's model never gets fewer steps than the job's final model, and fewer rounds only if it must.
A neural network can begin to overfit late, even with an L2 penalty, so a shorter training could
report a far better loss than the final model has.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from gossipd_study.answer.study_evaluation import CROSS_VALIDATION
from gossipd_study.statistics.computation import Computation, Group
from learner.data.dataset import Dataset
from learner.exchange.sums.repeats import why_repeated
from learner.job.round_length import Length, round_length
from learner.job.settings import Gossip, Job
from learner.metadata.totals import why_none_left_out

FOLDS = 5
# The algorithms whose round is local steps and then a mean, so that fewer, longer rounds will do.
AVERAGING_ALGORITHMS = ("dpsgd", "qg-dsgdm")  # "dpsgd" is decentralized SGD, not DP-SGD
# Each round needs a sum over all sites, which costs round trips and is stored.
MAX_ROUNDS = 100
MIN_ROUNDS = 10
MAX_VALUES = 64_000_000  # limits rounds × models × weights of a model: 256 MB
MAX_INPUTS = 1 << 27  # limits a site's records × features, which are copied: 512 MB
MAX_WORK = 3e11  # in the unit of `_work`: about two CPU minutes
# The fixed costs of a step, as if its batch and the model were so much larger.
OVERHEAD_RECORDS = 32
OVERHEAD_WEIGHTS = 4000
# The L2 penalties that a site tries alone: multiples of the job's or, without one, of the default.
FACTORS_WITH_PENALTY = (0.25, 1.0, 4.0)
FACTORS_WITHOUT_PENALTY = (0.0, 0.25, 1.0)
MIN_STEPS_ALONE = 300


@dataclass(frozen=True, slots=True)
class Trainings:
    """The trainings of one evaluation."""

    together: Job | None = None  # how the folds are trained; None to use held-out records instead
    leaves_out: bool = False  # whether a model is also trained without each site
    alone: tuple[Job, ...] = ()  # the variants that this site tries by itself
    notes: tuple[str, ...] = ()  # tell the owners what was given up


class _Vetoes(NamedTuple):
    """What speaks against parts of the evaluation. The order is that of the exchanged vector."""

    unsuitable_model: bool
    alone_too_costly: bool
    folds_too_costly: bool
    leaving_out_too_costly: bool
    leaving_out_reveals_update: bool


def trainings_for(job: Job, data: Dataset, weights: int, group: Group) -> Computation[Trainings]:
    """Agree on the trainings with the other sites. Only `Trainings.alone` differs between them.

    `weights` is the number of the model's parameters."""
    sites = len(group.sites)
    total = yield np.array([len(data.y_train)])
    all_records = int(total[0])
    # `training.rows` is the job's estimate of `all_records`, or 0 if it has none.
    length = _steps_and_batch(job, job.training.rows or all_records, sites)
    alone = _jobs_alone(job, len(data.y_train))
    own_vetoes = _own_vetoes(job, data, alone, length, weights=weights, sites=sites)
    veto_counts = yield np.array(own_vetoes, np.int64)
    vetoes = _Vetoes(*(bool(count) for count in veto_counts))

    if vetoes.unsuitable_model or vetoes.alone_too_costly:
        alone = ()
    if job.study.evaluation != CROSS_VALIDATION:
        return Trainings(alone=alone)
    reason = _why_no_cross_validation(job, vetoes)
    if reason:
        return Trainings(alone=alone, notes=(no_cross_validation(reason),))

    notes = []
    reason = _why_no_site_left_out(job, sites, vetoes)
    leaves_out = not reason
    if reason:
        notes.append(f"No site was left out in turn: {reason}.")

    # Spread the job's steps over the rounds that the sites can afford.
    rounds = _affordable_rounds(job, FOLDS + sites if leaves_out else FOLDS, weights)
    steps = job.training.rounds * length.steps
    shortened_length = Length(math.ceil(steps / rounds), length.batch)
    if rounds != job.training.rounds or shortened_length != length:
        notes.append(
            f"To cost less, these models had {rounds} rounds of {shortened_length.steps:,} steps"
            f" instead of the job's {job.training.rounds:,} of {length.steps:,}. So the final model"
            " can be better or worse than the intervals say, above all in its loss."
        )
    together = _with_rounds(job, rounds, shortened_length)
    if job.training.rows:
        # The job divides its penalty by its guess of the records, and the copy by their true
        # number. Keep the effect the same.
        together = _with_penalty(together, job.optimizer.penalty * all_records / job.training.rows)
    return Trainings(together, leaves_out, alone, tuple(notes))


def _own_vetoes(
    job: Job, data: Dataset, alone: tuple[Job, ...], length: Length, *, weights: int, sites: int
) -> _Vetoes:
    """Decide which parts of the evaluation this site cannot do.

    `alone` has the jobs that it would train by itself, and `length` is one round of `job`."""
    records = len(data.y_train)
    steps = job.training.rounds * length.steps
    work_per_model = _work(_with_rounds(job, 1, Length(steps, length.batch)), weights)
    work_alone = sum(_work(variant, weights) for variant in alone)
    exceeds_memory = (records + len(data.y_test)) * math.prod(data.input_shape) > MAX_INPUTS

    def is_too_costly(model_count: int) -> bool:
        # In a cross-validation, the site also trains its own variants once for each fold.
        work = model_count * work_per_model + FOLDS * work_alone
        exceeds_traffic = _affordable_rounds(job, model_count, weights) == 0
        return exceeds_memory or exceeds_traffic or work > MAX_WORK

    # If a round draws most of a site's records, its update is about the same in every training. The
    # sums with and without that site would then differ by just this update.
    reveals_update = False
    if job.privacy.secure_aggregation:
        rounds = max(1, _affordable_rounds(job, FOLDS + sites, weights))
        records_per_round = steps * length.batch // rounds
        reveals_update = bool(why_repeated(job, records=records, drawn=records_per_round))
    has_flat_inputs = len(data.input_shape) == 1
    return _Vetoes(
        # A base is suitable only if it is not fine-tuned.
        unsuitable_model=not has_flat_inputs or job.model.tunes_base or job.model.freezes,
        # Even without folds, a variant is trained twice: to choose the penalty, and to predict.
        alone_too_costly=exceeds_memory or 2 * work_alone > MAX_WORK,
        folds_too_costly=is_too_costly(FOLDS),
        leaving_out_too_costly=is_too_costly(FOLDS + sites),
        leaving_out_reveals_update=reveals_update,
    )


def _affordable_rounds(job: Job, model_count: int, weights: int) -> int:
    """Return the rounds that the limits allow for joint models; 0 if they are too few to train."""
    rounds = min(job.training.rounds, MAX_ROUNDS, MAX_VALUES // (model_count * weights))
    return rounds if rounds >= min(job.training.rounds, MIN_ROUNDS) else 0


def _why_no_site_left_out(job: Job, sites: int, vetoes: _Vetoes) -> str:
    """Return why no models are trained without each site, or ''."""
    why_forbidden = why_none_left_out(job, sites)
    if why_forbidden:
        return why_forbidden
    if vetoes.leaving_out_reveals_update:
        return "a round covers most records of a site, so sums without it would reveal its update"
    if vetoes.leaving_out_too_costly:
        return f"{sites} more models would be too costly"
    return ""


def no_cross_validation(why: str) -> str:
    """Return the note for a result on held-out records."""
    return f"Held-out records take the place of cross-validation: {why}."


def _why_no_cross_validation(job: Job, vetoes: _Vetoes) -> str:
    """Return why the job cannot be cross-validated, or ''."""
    if vetoes.unsuitable_model:
        return "it is for tables and frozen bases"
    training = job.training
    unsupported = {
        "algorithm.name": job.algorithm.name not in AVERAGING_ALGORITHMS,
        "algorithm.weighting": job.algorithm.weighting == "quality",
        "robust rule": job.robust.active,
        "model.personal": job.model.personal,
        "training.local_epochs": training.local_epochs,
        "training.round_s": training.round_s,
        "training.patience": training.patience,
        "training.on_converged": training.converged_change and training.on_converged == "stop",
    }
    names = [name for name, is_used in unsupported.items() if is_used]
    if names:
        return f"it cannot follow this job's {', '.join(names)}"
    if vetoes.folds_too_costly:
        return "this model and these records make it too costly"
    return ""


def _steps_and_batch(job: Job, records: int, sites: int) -> Length:
    """Return the steps and the batch size of a round, if so many `sites` share the `records`."""
    length = round_length(job.training, records, sites)
    steps_per_epoch = math.ceil(records / sites / length.batch)
    steps = job.training.local_epochs * steps_per_epoch  # 0 if the job sets no `local_epochs`
    return Length(steps or length.steps, length.batch)


def _may_shorten(job: Job) -> bool:
    """Whether a site alone may stop after `training.passes` epochs over its own records.

    That needs a penalty to control the fit, and a learning rate that is not tied to step
    numbers."""
    optimizer = job.optimizer
    is_lr_tied_to_steps = optimizer.warmup_steps or optimizer.schedule == "step"
    return bool(job.training.passes and optimizer.penalty and not is_lr_tied_to_steps)


def _jobs_alone(job: Job, records: int) -> tuple[Job, ...]:
    """Return three variants of the job, with different penalties, for a site to run by itself."""
    training = job.training
    optimizer = job.optimizer
    length = _steps_and_batch(job, records, 1)
    steps = training.rounds * length.steps
    if _may_shorten(job):
        steps = min(steps, max(MIN_STEPS_ALONE, training.passes * records // length.batch))
    if optimizer.schedule == "constant":  # no other site averages the last steps' noise away
        job = replace(job, optimizer=replace(optimizer, schedule="cosine"))
    job = _with_rounds(job, math.ceil(steps / length.steps), length)
    factors = FACTORS_WITH_PENALTY if optimizer.penalty else FACTORS_WITHOUT_PENALTY
    penalty = optimizer.penalty or job.data.task.drafted_penalty
    return tuple(_with_penalty(job, factor * penalty) for factor in factors)


def _with_penalty(job: Job, penalty: float) -> Job:
    return replace(job, optimizer=replace(job.optimizer, penalty=penalty))


def _with_rounds(job: Job, rounds: int, length: Length) -> Job:
    """Copy a job with fixed rounds, steps and batch size, and default settings for the exchange."""
    training = replace(
        job.training,
        rounds=rounds,
        local_steps=length.steps,
        batch_size=length.batch,
        # Many passes (epochs) would raise the steps above `length`. But keep 1 rather than 0: the
        # trainer gives an epoch's batches equal sizes only if `passes` is set.
        passes=min(1, job.training.passes),
        rows=0,
        local_epochs=0,
        round_s=0.0,
        shuffle=True,
    )
    return replace(job, training=training, gossip=Gossip())


def _work(job: Job, weights: int) -> int:
    """Estimate the cost of a training as steps × records in a batch × weights."""
    steps = job.training.rounds * job.training.local_steps
    return steps * (job.training.batch_size + OVERHEAD_RECORDS) * (weights + OVERHEAD_WEIGHTS)
