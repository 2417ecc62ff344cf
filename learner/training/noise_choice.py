"""Chooses the noise multiplier for the remaining steps of a private job.

Two privacy budgets (ε, δ) apply: the job's budget for this run, and the owner's limit over all jobs
on these data. `learner.privacy.budget` does the accounting.
"""

from __future__ import annotations

from dataclasses import replace

from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.job.settings import Job
from learner.privacy.budget import MAX_NOISE, Budget, Steps, epsilon, noise_schedule
from learner.protocol.messages import NoiseScheduled, ScheduleNoise
from learner.training.local_training import LocalTraining

NO_EPSILON = 1e-6  # an ε so small that it allows no step


def choose_noise(trainer: LocalTraining, job: Job, command: ScheduleNoise) -> NoiseScheduled:
    """Choose the noise, and let the trainer use it from now on. Raises LearnerError."""
    round_steps = trainer.round_steps
    # The last `privacy.settle` rounds only average models, and so spend no ε.
    rounds = max(0, job.training.rounds - job.privacy.settle - command.round + 1)
    if not trainer.rate:  # no script has attached yet, and no step can follow this schedule
        trainer.use_noise(0.0)
        return NoiseScheduled(0.0, 0.0, round_steps, rounds)
    taken = [(is_of_run, Steps(*entry)) for is_of_run, *entry in command.taken]  # type: ignore[arg-type]
    # `declared` is an ε that this run has spent besides the steps in `taken`.
    chosen = noise_schedule(
        replace(job.privacy, epsilon=max(NO_EPSILON, job.privacy.epsilon - command.declared)),
        rate=trainer.rate,
        steps=round_steps * rounds,
        every=round_steps,
        of_run=[earlier for is_of_run, earlier in taken if is_of_run],
        of_others=[earlier for is_of_run, earlier in taken if not is_of_run],
        owner=Budget(command.epsilon, command.delta) if command.epsilon else None,
    )
    if chosen.steps:
        trainer.use_noise(chosen.noise)
    wanted = Steps(MAX_NOISE, chosen.rate, round_steps * rounds)
    reason = NO_MESSAGE if chosen.steps else _why_no_step(job, command, wanted)
    return NoiseScheduled(
        chosen.noise, chosen.rate, round_steps, chosen.steps // round_steps, reason
    )


def _why_no_step(job: Job, command: ScheduleNoise, wanted: Steps) -> Message:
    """Explain why the `wanted` steps exceed the budget even with the maximum noise. Return
    NO_MESSAGE if the reason is only that earlier steps have spent the budget.
    """
    has_run_spent = command.declared or any(is_of_run for is_of_run, *_ in command.taken)
    if not wanted.count or has_run_spent:
        return NO_MESSAGE
    if epsilon([wanted], job.privacy.delta) > job.privacy.epsilon:
        limit = f"the job's ε = {job.privacy.epsilon:g}"
    elif not command.taken and command.epsilon > NO_EPSILON:
        limit = f"the ε = {command.epsilon:g} that your own limit leaves"
    else:
        return NO_MESSAGE
    too_few = Message(
        f"takes no step, and only mixes: it has too few records for {wanted.count:,} steps at"
        f" {limit}. Each record would be in {wanted.rate:.0%} of them, and the noise would leave"
        " nothing to learn.",
        Remedy(
            "The job needs fewer steps or a smaller training.batch_size; gossipd init --epsilon"
            " drafts one in which small sites train",
            page="Add records, or ask the founder for a study with a larger ε",
        ),
    )
    return too_few.prefixed("this peer ", page="this site ")
