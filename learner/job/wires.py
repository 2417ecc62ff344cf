"""Chooses the wire format, the encoding of sent models, for a job with `gossip.wire = "auto"`.

fp32 sends exact values, int8 rounds them to 8 bits, and sparse sends only the largest changes. The
first row that fits counts:

| a whole model's time on the slowest line | further condition | wire |
|---|---|---|
| unknown | | int8 |
| less than FAST_S | | fp32 |
| SLOW_S or more | 20 or more local steps, and data that the job says are similar | sparse |
| any other | | int8 |

int8 costs no accuracy, and sparse half a percentage point with similar data. A format that
conflicts with the job's other settings is never taken.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from learner.job.combinations import check_fragments, check_wire
from learner.job.data_sources import OWN, is_local
from learner.job.settings import Job

FAST_S = 0.1
SLOW_S = 1.0
SPARSE_STEPS = 20


@dataclass(frozen=True, slots=True)
class Choice:
    """The wire format that a job gets."""

    wire: str
    reason: str = ""  # why it was chosen; '' if the job itself names the format


def chosen(job: Job, transfer_s: float | None = None) -> Choice:
    """Choose the wire format for `job`. `transfer_s` is how long an uncompressed model takes over
    the slowest line, or None if that is not known.
    """
    if job.gossip.wire != "auto":
        return Choice(job.gossip.wire)
    if job.privacy.secure_aggregation:
        return Choice("fp32", "with secure aggregation, a member sends less than two models anyway")
    if not _allows(job, "int8"):
        return Choice("fp32", f"{job.algorithm.name} needs exact messages")
    if transfer_s is None:
        return Choice("int8", "it costs no accuracy, and the speed of the lines is not known yet")
    line = f"a whole model takes {transfer_s:.2g} s over the slowest line"
    if transfer_s < FAST_S:
        return Choice("fp32", line)
    training = job.training
    if transfer_s < SLOW_S or training.local_epochs or not _allows(job, "sparse"):
        return Choice("int8", f"{line}, and int8 costs no accuracy")
    if training.local_steps < SPARSE_STEPS:
        return Choice("int8", f"{line}; sparse needs {SPARSE_STEPS} or more local steps")
    if not _has_similar_data(job):
        return Choice("int8", f"{line}; sparse would lose accuracy if the owners' data differ")
    return Choice(
        "sparse", f"{line}, there are {training.local_steps} local steps, and similar data"
    )


def with_wire(job: Job, wire: str) -> Job:
    """The same job with this wire format."""
    return replace(job, gossip=replace(job.gossip, wire=wire))


def _allows(job: Job, wire: str) -> bool:
    changed = with_wire(job, wire)
    return not (check_wire(changed, "") or check_fragments(changed, ""))


def _has_similar_data(job: Job) -> bool:
    """Whether the job's partition is known to give all peers similar data."""
    partition = job.partition
    source = job.data.source
    if source == OWN or is_local(source) or job.trains_script:
        return False
    if partition.kind == "dirichlet":
        return partition.alpha >= 1
    return partition.kind in ("iid", "quantity")
