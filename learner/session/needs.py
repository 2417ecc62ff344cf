"""Estimates the memory and disk of a built-in job, which `learner.script.needs` states and checks.

The usual memory is the peak that was measured on the CPU with one partner, for a network of 25
million weights. In bytes a weight, it is 19 with `consensus`; 31, 39 and 51 with `dpsgd` and plain
SGD, momentum and Adam; 53 and 64 with `scaffold`; 62 with `gt`; and 78 with `gtadam`. A batch's
activations are not counted. The messages are in memory that the daemon and the learner share, and
count once. A sum over the processes, as from `top`, counts them twice.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from torch import nn

from gossipd.messages import ASK_OPERATOR, Remedy
from gossipd.script.transport.segments import BYTES_PER_VALUE
from learner.errors import LearnerError
from learner.job.algorithms import SCAFFOLD
from learner.job.settings import Job
from learner.model.vector import Layout
from learner.script import needs
from learner.script.needs import Costs, Room

# In bytes for each value of the model's vector: itself, the messages, and the copies of a round.
VECTOR_BYTES = 15
# In bytes for each trained weight. Each is more than its tensors, which a round copies to undo it.
STEP_BYTES = 12
OPTIMIZER_VECTOR_BYTES = 10
SCAFFOLD_BYTES = 13
TRACKING_BYTES = 30
# What these algorithms add to a checkpoint, in bytes for each trained weight.
SCAFFOLD_SAVED_BYTES = 6
TRACKING_SAVED_BYTES = 8

TRY_AGAIN = Remedy("then type: gossipctl train start", page=f"then {ASK_OPERATOR} to start again")


@dataclass(frozen=True, slots=True)
class Statement:
    """What the owner is told before the run; `text` is '' for a small model."""

    text: str = ""
    is_warning: bool = False  # whether less is free than the run usually needs


def check_room(job: Job, model: nn.Module, layout: Layout, folder: Path) -> Statement:
    """State the needs of a model that was just built. `folder` is for the run's checkpoints. Raises
    LearnerError (job) if it cannot fit."""
    weights = sum(weight.numel() for weight in model.parameters())
    if weights < needs.MIN_WEIGHTS:
        return Statement()
    costs = costs_of(job, model, layout)
    room = Room.at(folder)
    if (lack := needs.why_no_room(weights, costs, room)) is not None:
        message = lack.message.prefixed("this job's model cannot be trained here: ")
        raise LearnerError("job", message.with_remedies(TRY_AGAIN), lack.reason_code)
    # The module is part of the needs, and has its memory already.
    room = replace(room, free_memory=room.free_memory + _host_bytes(model))
    text = needs.describe_needs(weights, costs, room, may_stream=False)
    return Statement(text, is_warning=needs.is_short(weights, costs, room))


def costs_of(job: Job, model: nn.Module, layout: Layout) -> Costs:
    """Return the bytes for each weight of the module. The weights of a base with adapters are not
    in its vector, and frozen ones get no steps."""
    weights = sum(weight.numel() for weight in model.parameters())
    vector_bytes = BYTES_PER_VALUE * layout.dimension
    trained = layout.trained - layout.fixed if job.training.rounds else 0
    optimizer_vectors = _optimizer_vectors(job)
    usual_bytes = STEP_BYTES + OPTIMIZER_VECTOR_BYTES * optimizer_vectors
    saved_bytes = BYTES_PER_VALUE * optimizer_vectors
    if job.algorithm.name == SCAFFOLD:
        usual_bytes += SCAFFOLD_BYTES
        saved_bytes += SCAFFOLD_SAVED_BYTES
    elif job.traits.keeps_sum:
        usual_bytes += TRACKING_BYTES
        saved_bytes += TRACKING_SAVED_BYTES

    # What the steps certainly take: the vector, and with an optimizer its state and a gradient.
    stepping_bytes = vector_bytes
    if not job.traits.own_steps:
        stepping_bytes += BYTES_PER_VALUE * (1 + optimizer_vectors) * trained
    usual = _host_bytes(model) + VECTOR_BYTES * layout.dimension + usual_bytes * trained
    least = _host_bytes(model) + stepping_bytes
    if not _host_bytes(model):  # a GPU has these
        usual -= stepping_bytes
        least = 0
    return Costs(
        streamed=usual / weights,
        not_streamed=usual / weights,
        least_in_learner=least / weights,
        checkpoint=(vector_bytes + saved_bytes * trained) / weights,
        other_files=needs.OTHER_FILES_BYTES * layout.dimension / weights,
        has_script=False,
    )


def _optimizer_vectors(job: Job) -> int:
    """Count the vectors in the optimizer's state."""
    if job.traits.own_steps:
        return 2 if job.algorithm.name == "gtadam" else 0
    if job.optimizer.name == "sgd":
        return 1 if job.optimizer.momentum else 0
    return 2


def _host_bytes(model: nn.Module) -> int:
    return sum(weight.nbytes for weight in model.parameters() if weight.device.type == "cpu")
