"""The ways to train that an owner would try on its own records. `tuning` picks one.

The job's settings were made for the records of all owners. With fewer records, a stronger penalty,
another rate, a shorter training or a linear model is often better.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from learner.data.dataset import Dataset
from learner.job.round_length import round_length
from learner.job.settings import Algorithm, Gossip, Job, Model, Optimizer

# L2 penalties times the number of records: a prior on the weights. scikit-learn's default is 1.
PENALTIES = (0.0, 3.0, 15.0, 75.0)
RATE_STEP = 5.0  # between two rates that are tried
PENALTY_STEP = 4.0  # a job's optimizer.penalty is also tried so much weaker and stronger
# A short job still gets so many steps alone, and a long one no more than these rounds or passes.
MIN_STEPS = 1000
MAX_ROUNDS = 300
MAX_PASSES = 100
# The model `at home` trains this share of the job's rounds, with this share of its rate.
HOME_ROUNDS = 0.1
HOME_RATE = 0.1
# The linear model is trained until it has converged. Adam needs no scale of inputs or loss for it.
LINEAR = Optimizer(name="adam", lr=0.1, schedule="cosine")
LINEAR_BATCH = 128
LINEAR_PASSES = 5
LINEAR_ROUNDS = 10
LINEAR_MIN_STEPS = 5


@dataclass(frozen=True, slots=True)
class Candidate:
    """A job without partners.

    It is tried with each of the `penalties`, in addition to its own, and for several lengths up to
    its rounds."""

    job: Job
    penalties: tuple[float, ...] = (0.0,)
    has_other_rates: bool = True

    def with_rate(self, factor: float) -> Candidate:
        """The same with a multiple of the learning rate."""
        optimizer = replace(self.job.optimizer, lr=factor * self.job.optimizer.lr)
        return replace(self, job=replace(self.job, optimizer=optimizer), has_other_rates=False)


def for_alone(job: Job, data: Dataset, trained: int) -> list[Candidate]:
    """The job's model, and for a table a linear one. The joint model has `trained` rounds."""
    job = _of_one_site(job, data)
    records = len(data.y_train)
    steps = _steps(job, data)
    least = min(job.training.rounds, math.ceil(MIN_STEPS / steps))
    passes = math.ceil(MAX_PASSES * records / (steps * job.training.batch_size))
    rounds = min(max(trained, least) if trained else job.training.rounds, max(MAX_ROUNDS, passes))
    penalties = tuple(penalty / records for penalty in PENALTIES)
    optimizer = job.optimizer
    if optimizer.schedule == "constant":  # no partner averages the noise of the last steps away
        optimizer = replace(optimizer, schedule="cosine")
    own = [Candidate(_local(job, optimizer, rounds, steps), penalties)]
    if optimizer.penalty:  # it scales with the records already, so nearby values are enough
        own = [
            Candidate(
                _local(job, replace(optimizer, penalty=factor * optimizer.penalty), rounds, steps),
                has_other_rates=factor == 1,
            )
            for factor in (1, 1 / PENALTY_STEP, PENALTY_STEP)
        ]
    if len(data.input_shape) != 1 or job.model.tunes_base:  # tokens are no numbers
        return own
    steps = math.ceil(LINEAR_PASSES * records / (LINEAR_BATCH * LINEAR_ROUNDS))
    linear = _local(job, LINEAR, LINEAR_ROUNDS, max(LINEAR_MIN_STEPS, steps))
    linear = replace(
        linear,
        model=Model("linear"),
        algorithm=Algorithm("dpsgd"),
        training=replace(linear.training, batch_size=LINEAR_BATCH, shuffle=True),
    )
    return [*own, Candidate(linear, penalties, has_other_rates=False)]


def for_home(job: Job, data: Dataset, trained: int) -> list[Candidate]:
    """The fine-tuning of a joint model that has `trained` rounds.

    A penalty for this site's few records would make it forget those of the others. The short
    training keeps it from overfitting instead."""
    rate = HOME_RATE * job.optimizer.lr
    job = _of_one_site(job, data)
    optimizer = replace(job.optimizer, lr=rate, schedule="constant", warmup_steps=0, penalty=0.0)
    rounds = math.ceil(HOME_ROUNDS * trained)
    return [Candidate(_local(job, optimizer, rounds, _steps(job, data)), has_other_rates=False)]


def _of_one_site(job: Job, data: Dataset) -> Job:
    """The job with the rounds and the penalty that it would have if this site were the only one."""
    length = round_length(job.training, len(data.y_train), 1)
    steps = length.steps
    if job.training.round_s:  # the joint model may have had far more than local_steps
        most = MAX_PASSES * len(data.y_train) / length.batch
        steps = max(steps, math.ceil(most / job.training.rounds))
    training = replace(
        job.training, local_steps=steps, batch_size=length.batch, passes=0, rows=0, round_s=0.0
    )
    return replace(job, training=training)


def _steps(job: Job, data: Dataset) -> int:
    """The batches of a round."""
    batches = math.ceil(len(data.y_train) / job.training.batch_size)
    return job.training.local_epochs * batches or job.training.local_steps


def _local(job: Job, optimizer: Optimizer, rounds: int, steps: int) -> Job:
    training = replace(job.training, rounds=rounds, local_steps=steps, local_epochs=0)
    return replace(job, optimizer=optimizer, training=training, gossip=Gossip())
