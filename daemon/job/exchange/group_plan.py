"""What a group does in an exchange, from its members' `Conditions`. Without I/O.

No member leads: each decides by the same rule from the same notes. Members that have heard
different notes choose different forms or spans. They then lose an exchange, but no training.

A message has one of four *forms*:
- GOSSIP: it is whole, and mixed by the job's graph, as without a plan;
- WHOLE: it is whole, and goes to all members. Their mean is a new joint model;
- the digest of a base: it has compressed changes of that, and goes to all members;
- OF_COPY and a name: it has compressed changes of the sender's copy, and is mixed by the graph.

The last is for networks without a joint model. There each member plans for itself, from its
neighbours' notes, and GOSSIP messages are mixed with those of changes.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from daemon.job.state.messages import Conditions
from learner.job.planning import Owner, Plan, Workload, last_bits, plan_exchange
from learner.job.plans import Turn, can_overlap, next_turn
from learner.job.settings import Job
from overlay.identity.ids import short

GOSSIP = ""
WHOLE = "whole"
OF_COPY = "copy "


@dataclass(frozen=True, slots=True)
class Decision:
    """The `form` of this exchange's messages, the `bits` a weight of this peer's, and the next
    turn. `slowest` is the member whose line takes longest, if that is clearly one. They are a
    clique if each has named all others as its partners. Without a joint model, this peer
    `wants_copies` if it would send changes, and `keeps_copies` if it or a neighbour would."""

    form: str = GOSSIP
    bits: float = 0.0
    next_turn: Turn = field(default_factory=Turn)
    slowest: str = ""
    is_clique: bool = True
    wants_copies: bool = False
    keeps_copies: bool = False

    @property
    def is_joint(self) -> bool:
        """Whether the messages go to all members, and their mean is the joint model."""
        return self.form != GOSSIP and not self.form.startswith(OF_COPY)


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
    notes = conditions.values()
    bits, turn, slowest = _plan(job, workload, conditions, me=me, rounds_left=rounds_left)
    own = conditions[me]
    if bits and own.base and all(note.base == own.base for note in notes):
        return Decision(own.base, bits if rounds_left else last_bits(bits), turn, slowest)
    # Members that do not all mix with each other, as after a block, cannot share a model. Once,
    # their notes may only be older than a join.
    is_clique = all(note.group == own.group for note in notes)
    if is_clique or last.is_clique:
        return Decision(WHOLE if bits else GOSSIP, 0.0, turn, slowest, is_clique)
    # They would also find different spans.
    turn = next_turn(job, Plan(), overlap=own.overlap, rounds_left=rounds_left)
    return Decision(GOSSIP, 0.0, turn, slowest, is_clique)


def decide_among_neighbours(
    job: Job, workload: Workload, conditions: Mapping[str, Conditions], *, me: str, rounds_left: int
) -> Decision:
    """Do `decide` for this peer alone, in a network without a joint model. The last message is
    whole, so that the merge averages models that the scripts have had."""
    workload = replace(workload, can_span=False)
    bits, turn, slowest = _plan(job, workload, conditions, me=me, rounds_left=rounds_left)
    others = [note for member, note in conditions.items() if member != me]
    decision = Decision(
        next_turn=turn,
        slowest=slowest,
        wants_copies=bits > 0,
        keeps_copies=bits > 0 or any(note.wants_copies for note in others),
    )
    name = copy_name(conditions[me], me)
    if bits and name and rounds_left and all(copy_name(note, me) == name for note in others):
        return replace(decision, form=OF_COPY + name, bits=bits)
    return decision


def copy_in(form: str) -> str:
    """Name the copy of which a message in this form has changes; '' for any other form."""
    return form.removeprefix(OF_COPY) if form.startswith(OF_COPY) else ""


def copy_name(note: Conditions, member: str) -> str:
    """Name what the note's sender has of a member's weights; '' for nothing."""
    return note.copies.get(short(member), note.base)


def _plan(
    job: Job, workload: Workload, conditions: Mapping[str, Conditions], *, me: str, rounds_left: int
) -> tuple[float, Turn, str]:
    """Return this peer's bits a weight or 0, the next turn, and the slowest member."""
    members = sorted(conditions)
    notes = conditions.values()
    owners = [
        Owner(note.steps_s, note.work_s, _rate_of(member, notes), note.whole_work_s)
        for member, note in sorted(conditions.items())
    ]
    may_overlap = can_overlap(job) and all(note.follows_plan for note in notes)
    if len(members) == 1:
        plan = Plan()
    elif job.plan.is_fixed:
        plan = Plan((job.plan.bits,) * len(members) if job.plan.bits else ())
        if may_overlap and workload.can_span:
            plan = replace(plan, rounds=job.plan.rounds, overlap=job.plan.overlap)
        elif may_overlap:
            plan = replace(plan, overlap=min(job.plan.overlap, workload.round_steps - 1))
    else:
        plan = plan_exchange(replace(workload, can_overlap=may_overlap), owners)

    overlap = max(note.overlap for note in notes)
    turn = next_turn(job, plan, overlap=overlap, rounds_left=rounds_left)
    return plan.bits[members.index(me)] if plan.bits else 0.0, turn, _slowest(conditions)


def _rate_of(sender: str, notes: Collection[Conditions]) -> float:
    """Return the rate at which a member's messages reach the last receiver."""
    return min(note.rates.get(short(sender), math.inf) for note in notes)


def _slowest(conditions: Mapping[str, Conditions]) -> str:
    """Name the member whose messages all travel at less than half the rate of those between the
    others, or ''. Its line may also slow down what it receives."""
    rates = {
        (sender, receiver): note.rates[short(sender)]
        for receiver, note in conditions.items()
        for sender in conditions
        if short(sender) in note.rates
    }
    for member in conditions:
        own = [rate for (sender, _), rate in rates.items() if sender == member]
        others = [rate for pair, rate in rates.items() if member not in pair]
        others = others or [rate for (sender, _), rate in rates.items() if sender != member]
        if own and others and 2 * max(own) < min(others):
            return member
    return ""
