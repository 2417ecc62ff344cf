"""Checks which jobs can have `privacy.secure_aggregation`, and sets their smallest group.

Rules kept here:
- gossipd fills in the settings that a job leaves out: the graph when the job is read, and
  `gossip.wire` and `training.min_peers` when it is submitted;
- a setting that the job has is never changed. If it conflicts with a secure sum, the job is refused
  with the reason and the line to change.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from learner.job.fields import algorithms_with, averages_updates
from learner.job.references import is_code_reference
from learner.schema import Problem

if TYPE_CHECKING:
    from learner.job.settings import Job

# Of two members, each could subtract its own update from the sum.
MIN_MEMBERS = 3
# Every member needs a link to every other member. Sixteen members behind one relay use 240 of its
# connections, and a relay of an earlier release allows 256.
MAX_MEMBERS = 16
# An update repeats if a round draws this fraction of a member's records, because sampling without
# replacement leaves only (1 − fraction) of the variance of independent draws. The value is a guess.
MAX_DRAWN_FRACTION = 0.8
WIRES = ("fp32", "bf16", "auto")  # the values of `gossip.wire` that a secure sum supports
KEY = "privacy.secure_aggregation"


def is_secure(table: dict[str, Any]) -> bool:
    """Whether a job's parsed TOML, which is not checked yet, asks for secure aggregation."""
    privacy = table.get("privacy")
    return isinstance(privacy, dict) and privacy.get("secure_aggregation") is True


def with_defaults(table: dict[str, Any]) -> dict[str, Any]:
    """Give a secure job's parsed TOML the complete graph, unless it names a topology."""
    gossip = table.get("gossip", {})
    if not is_secure(table) or not isinstance(gossip, dict):
        return table
    return {**table, "gossip": {"topology": "complete", **gossip}}


def check_secure_sums(job: Job, source: str) -> list[Problem]:
    """List the settings that conflict with secure aggregation. `check_members` checks the rest,
    which depends on the number of members.
    """
    if not job.privacy.secure_aggregation:
        return []
    algorithm = job.algorithm
    gossip = job.gossip
    training = job.training
    conflicts: list[tuple[str, str, str]] = []
    if not averages_updates(job.message_fields):
        reason = f"{algorithm.name} needs more than the mean of all models"
        if is_code_reference(algorithm.name):
            reason = "an algorithm from outside could need each member's own message"
        fitting = ", ".join(algorithms_with(averages_updates))
        conflicts.append(("algorithm.name", reason, f"take one of {fitting}"))
    if algorithm.weighting == "quality":
        reason = "quality weighs each neighbour's own model, which no member gets"
        conflicts.append(("algorithm.weighting", reason, 'take "equal" or "samples"'))
    if job.robust.active:
        reason = "a robust rule compares the members' own models, which no member gets"
        conflicts.append(("robust.rule", reason, "leave [robust] out"))
    if gossip.topology != "complete":
        reason = "each member exchanges masked slices with every other one"
        conflicts.append(("gossip.topology", reason, 'set gossip.topology = "complete"'))
    if gossip.wire not in WIRES:
        reason = f"{gossip.wire} sends other places of the model from each member"
        if gossip.wire == "int8":
            reason = "8 bits are too few for the sum of several members"
        conflicts.append(("gossip.wire", reason, 'set gossip.wire = "bf16" or "fp32"'))
    if gossip.fragments > 1:
        reason = "all members begin each round with the same whole model"
        conflicts.append(("gossip.fragments", reason, "leave it out"))
    if training.mode != "sync":
        reason = "masks cancel only if all members are in the same round"
        conflicts.append(("training.mode", reason, 'set training.mode = "sync"'))
    if training.delay:
        reason = "the steps of a round begin with the sum of the round before"
        conflicts.append(("training.delay", reason, "leave it out"))
    if not training.shuffle and not job.trains_script:
        reason = "the same batches would give the same update twice, and two sums would reveal it"
        conflicts.append(("training.shuffle", reason, "leave it out"))
    if job.privacy.settle:
        reason = "all members have the same model after every round, so there is nothing to settle"
        conflicts.append(("privacy.settle", reason, "leave it out"))
    # `min_peers = 1` means that the job leaves the smallest group to `for_members`.
    if 1 < training.min_peers < MIN_MEMBERS:
        reason = "of two members, each could subtract its own update from the sum"
        conflicts.append(("training.min_peers", reason, f"leave it out, or take {MIN_MEMBERS}"))
    if training.min_peers > MAX_MEMBERS:
        reason = f"a sum has at most {MAX_MEMBERS} members"
        conflicts.append(("training.min_peers", reason, f"take {MAX_MEMBERS} or fewer"))
    return [
        Problem(source, key, f"does not go with {KEY}: {reason}", hint)
        for key, reason, hint in conflicts
    ]


def whole_rounds(job: Job, members: int) -> str:
    """Name the setting that makes each round use all of a member's records without noise, so that
    its updates repeat. Return '' if the job shows no such setting."""
    training = job.training
    # A private job adds noise, and a script chooses its batches itself.
    if job.privacy.active or job.trains_script:
        return ""
    if training.local_epochs:
        return "training.local_epochs"
    # `passes` is the number of passes over the records in the whole run.
    if training.passes >= training.rounds:
        return "training.passes"
    # `training.rows` counts all members' records, or is 0. With `round_s`, the steps are not known.
    drawn = members * training.local_steps * training.batch_size
    return "training.batch_size" if 0 < training.rows <= drawn and not training.round_s else ""


def for_members(job: Job, members: int) -> Job:
    """Set the job's smallest group for a network of `members` members, unless the job names it.

    It is a majority of the members. If updates repeat, it is all members, so that no two sums can
    differ by one member.
    """
    if not job.privacy.secure_aggregation or job.training.min_peers > 1:
        return job
    group = members if whole_rounds(job, members) else members // 2 + 1
    least = min(max(group, MIN_MEMBERS), MAX_MEMBERS)
    return replace(job, training=replace(job.training, min_peers=least))


def check_members(job: Job, members: int, source: str) -> list[Problem]:
    """List why `members` members cannot train a job that has passed through `for_members`. Too few
    members are not a mistake, because the job waits for more.
    """
    if not job.privacy.secure_aggregation:
        return []
    if members > MAX_MEMBERS:
        message = f"is for at most {MAX_MEMBERS} members, and {members} would train this job"
        hint = 'leave it out; privacy.mechanism = "records" protects any number'
        return [Problem(source, KEY, message, hint)]
    # `peers_needed` is the smallest group.
    if job.peers_needed < members and (key := whole_rounds(job, members)):
        message = (
            f"with {key}, each round covers all records of a site, so the sums with and without a"
            " member would reveal its update"
        )
        hint = (
            f"set training.min_peers = {members}, or take fewer records in a round, or add noise"
            ' with privacy.mechanism = "records"'
        )
        return [Problem(source, "training.min_peers", message, hint)]
    return []
