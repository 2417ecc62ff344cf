"""Tells an owner what memory and disk a large model will need, and refuses what cannot fit.

The needs depend on the plan, which is not known yet. So there are two figures. The *usual* need is
measured (`benchmarks.real_size`, `benchmarks.large_model`), and is only shown. The *least* need is
what every plan certainly takes. Only that is a reason to refuse, and only if no other program could
make room for it.

The costs of scripts stand here, and those of built-in jobs in `learner.session.needs`.
"""

from __future__ import annotations

import math
import shutil
from dataclasses import dataclass
from pathlib import Path

from gossipd.messages import Message
from gossipd.quantities import data_size
from gossipd.script.correction.correctable import MAX_FREE_HOST_FRACTION
from gossipd.script.transport.segments import BYTES_PER_VALUE
from gossipd.system import machine
from learner.job import reasons
from learner.job.algorithms import SCAFFOLD
from learner.job.settings import Job

MIN_WEIGHTS = 30_000_000  # a smaller model needs less than a gigabyte, which is not worth a line
# Of disk, in bytes a weight: the best model, one candidate, and a download of the joint state.
OTHER_FILES_BYTES = 16
PROCESS_BYTES = 400e6  # of the daemon and its learner, with any model
CHECKPOINTS = 3  # two are kept while the next one is written
PARTNER_BYTES = 5  # for each weight of a further partner's whole model, with its tracker

LESS_MEMORY = "Freeze layers, train adapters (LoRA), or use a machine with more memory"
KEEP_STREAMING = "An automatic plan then streams on any line, if all owners can"
MORE_DISK = "Free some space (gossipctl model list), or start gossipd with another --data-dir"


@dataclass(frozen=True, slots=True)
class Costs:
    """An algorithm's bytes for each weight, beside those of any script."""

    streamed: float
    not_streamed: float  # with one partner
    least_in_learner: float  # which count towards the daemon's limit, unlike what a script writes
    checkpoint: float
    other_files: float = OTHER_FILES_BYTES
    has_script: bool = True

    @property
    def disk(self) -> float:
        return CHECKPOINTS * self.checkpoint + self.other_files

    @property
    def of_memory(self) -> str:
        """The words after an amount of memory."""
        return "of memory beside the script" if self.has_script else "of memory"


# Whatever its plan, `scaffold` writes the lookahead and the correction, 2 bytes each. It also has
# the remainder and the last tracker, or else the start and the momentum, 4 and 2 bytes.
CORRECTED = Costs(streamed=27, not_streamed=34, least_in_learner=10, checkpoint=14)
UNCORRECTED = Costs(streamed=20, not_streamed=20, least_in_learner=0, checkpoint=14)
AVERAGED = Costs(streamed=14, not_streamed=16, least_in_learner=0, checkpoint=8)
UNTRAINED = Costs(streamed=4, not_streamed=4, least_in_learner=0, checkpoint=4)


def costs_of(job: Job, *, corrects_gradients: bool) -> Costs:
    """A script may be unable to correct its gradients, although the job has `scaffold`."""
    if not job.training.rounds:
        return UNTRAINED
    if job.algorithm.name != SCAFFOLD:
        return AVERAGED
    return CORRECTED if corrects_gradients else UNCORRECTED


@dataclass(frozen=True, slots=True)
class Room:
    """What this peer has, in bytes."""

    free_memory: int
    machine_memory: float  # all of it, with the swap space
    allowed_memory: float  # the same within the limit of the daemon's container or service
    free_disk: float

    @classmethod
    def at(cls, folder: Path) -> Room:
        """`folder` is for the run's checkpoints, and need not exist yet."""
        swap_bytes = machine.swap_bytes()
        return cls(
            free_memory=machine.free_memory_bytes(),
            machine_memory=machine.physical_memory_bytes() + swap_bytes,
            allowed_memory=machine.usable_memory_bytes() + swap_bytes,
            free_disk=_free_disk(folder),
        )


def _free_disk(folder: Path) -> float:
    for place in (folder, *folder.parents):
        try:
            usage = shutil.disk_usage(place)
        except OSError:
            continue
        return usage.free if usage.total else math.inf  # some file systems tell nothing
    return math.inf


@dataclass(frozen=True, slots=True)
class Lack:
    """What a model lacks: in words for the owner, and as a code for the other members."""

    message: Message
    reason_code: str


def why_no_room(weights: int, costs: Costs, room: Room) -> Lack | None:
    """Say why a model of so many exchanged weights cannot be trained; None if it may fit."""
    learner_bytes = costs.least_in_learner * weights
    least_bytes = learner_bytes + (BYTES_PER_VALUE * weights if costs.has_script else 0)
    model_bytes = min(BYTES_PER_VALUE, costs.checkpoint) * weights
    code = reasons.NO_SCRIPT if costs.has_script else reasons.FAILED
    subject = f"the model's {weights:,} weights need at least"
    if least_bytes > room.machine_memory:
        message = Message(
            f"{subject} {data_size(least_bytes)} {costs.of_memory}, and"
            f" this machine has {data_size(room.machine_memory)}.",
            LESS_MEMORY,
        )
        return Lack(message, reasons.reason(code, reasons.MEMORY))
    if learner_bytes > room.allowed_memory:
        message = Message(
            f"{subject} {data_size(learner_bytes)} of memory in the daemon, whose container or"
            f" service allows {data_size(room.allowed_memory)}.",
            "Raise that limit, freeze layers, or train adapters (LoRA)",
        )
        return Lack(message, reasons.reason(code, reasons.MEMORY))
    if model_bytes > room.free_disk and costs is not UNTRAINED:  # a score needs no checkpoint
        message = Message(
            f"{subject} {data_size(model_bytes)} of disk for one checkpoint, and about"
            f" {data_size(costs.disk * weights)} for the run. The daemon's data directory has"
            f" {data_size(room.free_disk)} free.",
            MORE_DISK,
        )
        return Lack(message, reasons.reason(code, reasons.DISK))
    return None


def is_short(weights: int, costs: Costs, room: Room) -> bool:
    """Whether less is free than a run usually needs without streaming."""
    most_bytes = PROCESS_BYTES + costs.not_streamed * weights
    return most_bytes > room.free_memory or costs.disk * weights > room.free_disk


def max_partners(weights: int, costs: Costs, room: Room) -> int:
    """Return the number of partners with which a run has the memory to exchange whole models."""
    usable_bytes = MAX_FREE_HOST_FRACTION * room.free_memory - PROCESS_BYTES
    spare_bytes = usable_bytes - costs.not_streamed * weights
    return max(0, 1 + math.floor(spare_bytes / (PARTNER_BYTES * weights)))


def describe_needs(weights: int, costs: Costs, room: Room, *, may_stream: bool) -> str:
    """State the usual needs, with a warning if less is free."""
    most_bytes = PROCESS_BYTES + costs.not_streamed * weights
    usual_bytes = PROCESS_BYTES + costs.streamed * weights if may_stream else most_bytes
    disk_bytes = costs.disk * weights
    memory = f"{data_size(usual_bytes)} {costs.of_memory}"
    if usual_bytes < most_bytes:
        memory += f" ({data_size(most_bytes)} without streaming)"
    text = f"this run needs about {memory}, and {data_size(disk_bytes)} of disk"
    if usual_bytes > room.free_memory:
        text += (
            f". WARNING: only {data_size(room.free_memory)} of memory are free, so the system may"
            f" end the run. {LESS_MEMORY}"
        )
    elif most_bytes > room.free_memory:
        text += f". Only {data_size(room.free_memory)} of memory are free. {KEEP_STREAMING}"
    if disk_bytes > room.free_disk:
        text += (
            f". WARNING: only {data_size(room.free_disk)} of disk are free, so checkpoints may"
            f" fail. {MORE_DISK}"
        )
    return text
