"""What a job with differential privacy cannot have, as far as it shows without data and model (for
these see `learner.training.private_gradients`). No torch."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gossipd.tasks import TASKS
from learner.job.algorithms import TRAITS, Traits
from learner.job.references import is_code_reference
from learner.schema import Problem

if TYPE_CHECKING:
    from learner.job.settings import Job

# The only rule that was measured to find liars among models with noise.
RULE = "nna"


def _tracks(traits: Traits) -> bool:
    """Whether an algorithm is a gradient tracking method."""
    return traits.keeps_sum and not traits.pushes


def _fitting() -> str:
    fits = (name for name, t in TRAITS.items() if not _tracks(t) and name != "consensus")
    return ", ".join(fits)


def check_privacy(job: Job, source: str) -> list[Problem]:
    """Every mistake in a private job that shows without data and model."""
    privacy, problems = job.privacy, []
    if not privacy.active:
        default = type(privacy)()
        for key in ("epsilon", "delta", "clip", "settle"):
            if getattr(privacy, key) != getattr(default, key):
                hint = 'set privacy.mechanism = "records", or leave it out'
                message = "has no effect: this job has no privacy"
                problems.append(Problem(source, f"privacy.{key}", message, hint))
        return problems
    name = job.algorithm.name
    if (task := TASKS.get(job.data.target)) is not None and not task.has_own_losses:
        message = (
            f"cannot protect this task ({task.title}): its loss compares the records of a batch"
            " with each other, so clipping does not bound what one record changes"
        )
        hint = "leave [privacy] out, or predict as a class whether the event came by a fixed time"
        problems.append(Problem(source, "privacy.mechanism", message, hint))
    if job.algorithm.weighting != "equal":
        hint = 'set algorithm.weighting = "equal"'
        message = "would tell the neighbours the loss on the records, or how many there are"
        problems.append(Problem(source, "algorithm.weighting", message, hint))
    if name == "consensus":
        message = "trains on no records"
        problems.append(Problem(source, "privacy.mechanism", message, "leave [privacy] out"))
    elif is_code_reference(name):
        message = "an algorithm from outside could send what it likes of the records"
        problems.append(Problem(source, "algorithm.name", message, f"take one of {_fitting()}"))
    elif _tracks(job.traits):
        message = f"{name} adds up the noise of all rounds, and learns little"
        problems.append(Problem(source, "algorithm.name", message, f"take one of {_fitting()}"))
    if job.robust.active and job.robust.rule != RULE:
        hint = f'take robust.rule = "{RULE}"'
        message = "does not find liars among models with noise"
        problems.append(Problem(source, "robust.rule", message, hint))
    if job.training.patience:
        message = "would tell the others how well the model does on this owner's records"
        problems.append(Problem(source, "training.patience", message, "leave it out"))
    if privacy.settle and job.training.mode == "async":
        hint = 'set training.mode = "sync", or leave it out'
        message = "in async mode a peer would not wait for the others"
        problems.append(Problem(source, "privacy.settle", message, hint))
    if privacy.settle >= job.training.rounds:
        hint = f"at most {job.training.rounds - 1}"
        message = "leaves no round to train"
        problems.append(Problem(source, "privacy.settle", message, hint))
    return problems
