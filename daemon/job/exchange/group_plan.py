"""What a group does in an exchange, from its members' `Conditions`. Without I/O.

No member leads: each decides by the same rule from the same notes. Members that have heard
different notes choose different forms or spans. They then lose an exchange, but no training.

A message has one of three *forms*:
- GOSSIP: it is whole, and mixed by the job's graph, as without a plan;
- WHOLE: it is whole, and goes to all members. Their mean is a new joint model;
- the digest of a base: it has compressed changes of that, and goes to all members.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from daemon.job.state.messages import Conditions
from learner.job.planning import Owner, Plan, Workload, plan_exchange
from learner.job.sections.plan import MAX_BITS, can_overlap
from learner.job.settings import Job
from overlay.identity.ids import short

GOSSIP = ""
WHOLE = "whole"


@dataclass(frozen=True, slots=True)
class Turn:
    """The steps before an exchange: those of `span` rounds. `overlap` further ones follow while the
    exchange runs."""

    span: int = 1
    overlap: int = 0


@dataclass(frozen=True, slots=True)
class Decision:
    """The `form` of this exchange's messages, the `bits` a weight of this peer's, and the next
    turn. `slowest` is the member whose line takes longest, if that is clearly one. They are a
    clique if each has named all others as its partners."""

    form: str = GOSSIP
    bits: float = 0.0
    next_turn: Turn = Turn()
    slowest: str = ""
    is_clique: bool = True


def group_digest(members: Collection[str]) -> int:
    """Name a set of members."""
    return zlib.crc32(" ".join(sorted(members)).encode())


def decide(
    job: Job,
    workload: Workload,
    conditions: Mapping[str, Conditions],
    *,
    me: str,
    rounds_left: int,
    last: Decision,
) -> Decision:
    """Decide for the members that have sent their `conditions`, this peer among them.
    `rounds_left` follow this exchange, and `last` is the decision before."""
    members = sorted(conditions)
    notes = [conditions[member] for member in members]
    owners = [
        Owner(note.steps_s, note.work_s, _rate_of(member, notes))
        for member, note in zip(members, notes, strict=True)
    ]
    may_overlap = can_overlap(job) and all(note.follows_plan for note in notes)
    if len(members) == 1:
        plan = Plan()
    elif job.plan.is_fixed:
        bits = (job.plan.bits,) * len(members) if job.plan.bits else ()
        plan = Plan(bits, job.plan.rounds, job.plan.overlap) if may_overlap else Plan(bits)
    else:
        plan = plan_exchange(replace(workload, can_overlap=may_overlap), owners)

    overlap = max(note.overlap for note in notes)
    turn = next_turn(job, plan, overlap=overlap, rounds_left=rounds_left)
    slowest = _slowest(dict(zip(members, owners, strict=True)))
    own = conditions[me]
    if plan.bits and own.base and all(note.base == own.base for note in notes):
        own_bits = plan.bits[members.index(me)] if rounds_left else MAX_BITS
        return Decision(own.base, own_bits, turn, slowest)
    # Members that do not all mix with each other, as after a block, cannot share a model. Once,
    # their notes may only be older than a join.
    is_clique = all(note.group == own.group for note in notes)
    can_share = is_clique or last.is_clique
    return Decision(WHOLE if plan.bits and can_share else GOSSIP, 0.0, turn, slowest, is_clique)


def next_turn(job: Job, plan: Plan, *, overlap: int, rounds_left: int) -> Turn:
    """Return the turn after an exchange with so many steps of `overlap`. These steps belong to that
    turn, and at least one more has to follow them. So the last exchange has no overlap."""
    steps = job.training.local_steps
    span = max(1, min(rounds_left, max(plan.rounds, overlap // steps + 1)))
    return Turn(span, max(0, min(plan.overlap, (rounds_left - span) * steps - 1)))


def _rate_of(sender: str, notes: Collection[Conditions]) -> float:
    """Return the rate at which a member's messages reach the last receiver."""
    return min(note.rates.get(short(sender), math.inf) for note in notes)


def _slowest(owners: Mapping[str, Owner]) -> str:
    """Name the member that sends at less than half the rate of every other one, or ''."""
    slowest, *others = sorted(owners, key=lambda member: owners[member].rate)
    return slowest if others and 2 * owners[slowest].rate < owners[others[0]].rate else ""
