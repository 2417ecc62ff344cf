"""Decides how a group of peers exchanges its models on slow connections: how strongly to compress
them, and how long to train between two exchanges. `planned` calls these functions, which do no I/O.

Before each exchange, every member sends the others a *note* with its measured speeds
(`Conditions`). The *plan* is the compression and timing that follow from these notes. A *turn* is
the local training between two exchanges. Its *span* is the number of rounds that it covers, and its
*overlap* the number of steps that are taken while messages travel. The *joint model* is a model of
which all members hold an identical copy. A member's *line* is its internet connection.

No member coordinates: each decides by the same rule from the same notes. Members that have heard
different notes choose different forms or spans. They then lose an exchange, but no training.

A *message* (what a member sends in an exchange) has one of four *forms*:
- GOSSIP: the uncompressed model, averaged with the neighbours in the job's graph, as without a
  plan;
- WHOLE: the uncompressed model, sent to all members. The mean of these messages is a new joint
  model;
- the digest of a joint model (the *base*): compressed changes relative to that model, sent to all
  members;
- OF_COPY and a name: compressed changes relative to the *copy* of the sender's model that its
  neighbours keep, averaged with the neighbours in the graph.

The last form is for networks without a joint model. There each member plans for itself, from its
neighbours' notes, and GOSSIP messages can be averaged together with messages that hold changes.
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
    """The result of planning one exchange.

    - `form`: the form of this exchange's messages.
    - `bits`: the bits per weight in this peer's message; 0 if it is not compressed.
    - `next_turn`: the turn that follows this exchange.
    - `slowest`: the member whose line is clearly the slowest, or ''.
    - `is_clique`: whether each member has named all other members as its partners.
    - `wants_copies`: without a joint model, whether this peer would send compressed changes.
    - `keeps_copies`: without a joint model, whether this peer or a neighbour would send them.
    """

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
    """Return a checksum that identifies a set of members."""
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
    """Plan an exchange among all members that have sent their `conditions`, including this peer
    (`me`).

    `workload` has the size of the model and the number of steps in a round. `rounds_left` is the
    number of rounds after this exchange. `last` is the previous decision.
    """
    notes = conditions.values()
    bits, turn, slowest = _plan(job, workload, conditions, me=me, rounds_left=rounds_left)
    own_conditions = conditions[me]
    # The plan asks for compression, and all members have the same joint model: send changes to it.
    # Otherwise whole models are sent; if the plan asks for compression, their mean becomes the
    # joint model for the next exchange.
    base = own_conditions.base
    if bits and base and all(note.base == base for note in notes):
        # The last message gets more bits, because no later message can send what it leaves out.
        return Decision(base, bits if rounds_left else last_bits(bits), turn, slowest)
    # Members that do not all average with each other, as after an owner has blocked a peer, cannot
    # share a joint model. The first such exchange is tolerated, because the notes may only have
    # been sent before a member joined.
    # A note's `group` is the `group_digest` of its sender and that sender's partners.
    is_clique = all(note.group == own_conditions.group for note in notes)
    if is_clique or last.is_clique:
        return Decision(WHOLE if bits else GOSSIP, 0.0, turn, slowest, is_clique)
    # These members would also compute different spans, so use a turn without a plan.
    turn = next_turn(job, Plan(), overlap=own_conditions.overlap, rounds_left=rounds_left)
    return Decision(GOSSIP, 0.0, turn, slowest, is_clique)


def decide_among_neighbours(
    job: Job, workload: Workload, conditions: Mapping[str, Conditions], *, me: str, rounds_left: int
) -> Decision:
    """Plan an exchange for this peer alone, in a network without a joint model. The arguments are
    as in `decide`.

    The message of the last round is not compressed, so that the final averaging uses models that
    the training scripts have really had.
    """
    # Neighbours plan separately, and could not agree on a span. So each turn is one round.
    workload = replace(workload, can_span=False)
    bits, turn, slowest = _plan(job, workload, conditions, me=me, rounds_left=rounds_left)
    other_conditions = [note for member, note in conditions.items() if member != me]
    decision = Decision(
        next_turn=turn,
        slowest=slowest,
        wants_copies=bits > 0,
        keeps_copies=bits > 0 or any(note.wants_copies for note in other_conditions),
    )
    # Send compressed changes only if all neighbours hold the same copy of this peer's model as this
    # peer itself. Until then, send whole models, from which they can make that copy.
    own_copy_name = copy_name(conditions[me], me)
    if (
        bits
        and own_copy_name
        and rounds_left
        and all(copy_name(note, me) == own_copy_name for note in other_conditions)
    ):
        return replace(decision, form=OF_COPY + own_copy_name, bits=bits)
    return decision


def copy_in(form: str) -> str:
    """Return the name of the copy to which a message in this form refers; '' for any other form."""
    return form.removeprefix(OF_COPY) if form.startswith(OF_COPY) else ""


def copy_name(note: Conditions, member: str) -> str:
    """Return the name of the copy that the note's sender holds of a member's model. Without such a
    copy, return the digest of the sender's joint model, or ''.
    """
    return note.copies.get(short(member), note.base)


def _plan(
    job: Job, workload: Workload, conditions: Mapping[str, Conditions], *, me: str, rounds_left: int
) -> tuple[float, Turn, str]:
    """Return the bits per weight for this peer (0 for no compression), the next turn, and the
    slowest member.
    """
    members = sorted(conditions)
    notes = conditions.values()
    # An `Owner` is one member's measurements, as the planner takes them.
    owners = [
        Owner(note.steps_s, note.work_s, _rate_of(member, notes), note.whole_work_s)
        for member, note in sorted(conditions.items())
    ]
    may_overlap = can_overlap(job) and all(note.follows_plan for note in notes)
    # A peer that is alone needs no plan. A plan that the job fixes is used as far as the members
    # can follow it. Otherwise compute the best plan from the measurements.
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
    """Return the lowest rate, in bytes per second, at which any member receives the sender's
    messages.
    """
    return min(note.rates.get(short(sender), math.inf) for note in notes)


def _slowest(conditions: Mapping[str, Conditions]) -> str:
    """Return the member whose messages all travel at less than half the rate of the messages
    between the other members, or ''.

    Messages to that member are not compared if possible, because its line may also slow down what
    it receives.
    """
    rates = {
        (sender, receiver): note.rates[short(sender)]
        for receiver, note in conditions.items()
        for sender in conditions
        if short(sender) in note.rates
    }
    for member in conditions:
        own_rates = [rate for (sender, _), rate in rates.items() if sender == member]
        other_rates = [rate for pair, rate in rates.items() if member not in pair]
        other_rates = other_rates or [
            rate for (sender, _), rate in rates.items() if sender != member
        ]
        if own_rates and other_rates and 2 * max(own_rates) < min(other_rates):
            return member
    return ""
