"""Decides the form of an exchange's messages and the next turn, for daemons and the laboratory.

Before each exchange, every member tells its partners its `MemberState`. No member coordinates: each
decides by the same rule from the same states. Members that have heard different states choose
different forms or spans. They then lose an exchange, but no training.

In a network without a joint model, each member plans for itself, from its neighbours' states.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace

from learner.job.forms import (
    ChangesOfCopy,
    ChangesOfJoint,
    Form,
    JointForm,
    MixingRow,
    TopKChanges,
    Whole,
    WholeForCopy,
    WholeForJoint,
)
from learner.job.planning import Owner, Plan, Workload, last_bits, plan_exchange
from learner.job.plans import Turn, can_overlap, next_turn
from learner.job.settings import Job
from learner.job.sizes import weighs_records


@dataclass(frozen=True, slots=True)
class MemberState:
    """What a member knows before exchange `round`. The note `Conditions` carries these fields, and
    describes them. A fixed plan needs no measurements."""

    round: int
    overlap: int
    base: str
    group: int
    follows_plan: bool
    copies: Mapping[str, str]
    wants_copies: bool
    times: Owner = Owner(0.0, 0.0)  # noqa: RUF009 (frozen)
    rates: Mapping[str, float] = field(default_factory=dict)
    lacks_kernels: bool = False

    def copy_of(self, member: str) -> str:
        """Name the kept copy of a member's weights. The joint model stands in for a missing one."""
        return self.copies.get(member, self.base)


@dataclass(frozen=True, slots=True)
class Decision:
    """How this peer takes part in one exchange. The default is an exchange without a plan."""

    form: Form = field(default_factory=Whole)  # of this peer's message
    bits: float = 0.0  # for each weight in that message; 0 if it is not compressed
    next_turn: Turn = field(default_factory=Turn)
    slowest: str = ""  # the member whose line is clearly the slowest
    is_clique: bool = True  # whether each member has named all others as its partners
    wants_copies: bool = False  # whether this peer would send changes of its copy
    keeps_copies: bool = False  # whether this peer or a neighbour would
    # The peers with which this peer exchanges; None for its neighbours in the job's graph.
    partners: tuple[str, ...] | None = None
    own: MemberState | None = field(default=None, compare=False)  # as the partners know it

    def needs_kernels(self, *, is_with_all: bool) -> bool:
        """Whether this exchange may be more than plain gossip. A neighbour that plans for itself
        may send changes of a common first model, unannounced."""
        may_get_changes = not is_with_all and self.own is not None and bool(self.own.base)
        return self.form != Whole() or self.keeps_copies or may_get_changes

    def as_plain_gossip(self) -> Decision:
        """Send and mix only whole messages, but keep the turn that the partners expect."""
        return Decision(next_turn=self.next_turn, slowest=self.slowest)

    def can_mix(self, sender: str, form: Form) -> bool:
        """Whether a partner's message fits this peer's. Whole messages always fit each other, even
        if their senders disagree on whether the mean is a joint model."""
        if isinstance(self.form, ChangesOfJoint):
            return form == self.form
        if isinstance(form, ChangesOfCopy) and self.own and self.form != WholeForJoint():
            return bool(form.name) and form.name == self.own.copy_of(sender)
        return isinstance(form, Whole | WholeForJoint)

    def row(
        self, job: Job, of_graph: MixingRow, *, me: str, records_of: Callable[[str], int]
    ) -> MixingRow:
        """Complete the row that the job's graph gives to the messages that have arrived.

        For a joint model, all members must use the same weights, so the graph does not count.
        `Lags.weigh` scales their sum to 1.
        """
        if isinstance(self.form, JointForm):
            weight_of = records_of if weighs_records(job) else lambda member: 1
            weights = {sender: weight_of(sender) for sender in of_graph.weights}
            return MixingRow(weight_of(me), weights, self.form, of_graph.forms)
        if job.gossip.sends_changes:
            forms = dict.fromkeys(of_graph.weights, TopKChanges())
            return replace(of_graph, own_form=TopKChanges(), forms=forms)
        has_changes = any(isinstance(form, ChangesOfCopy) for form in of_graph.forms.values())
        if self.form == Whole() and (self.keeps_copies or has_changes):
            return replace(of_graph, own_form=WholeForCopy())
        return replace(of_graph, own_form=self.form)


def group_digest(members: Collection[str]) -> int:
    """Return a checksum that identifies a set of members."""
    return zlib.crc32(" ".join(sorted(members)).encode())


def decide(
    job: Job,
    workload: Workload,
    states: Mapping[str, MemberState],
    *,
    me: str,
    is_with_all: bool,
    rounds_left: int,
    last: Decision,
) -> Decision:
    """Plan the exchange for which this peer (`me`) has told its state.

    `states` also has the newest state of each partner. `is_with_all` says whether the network may
    keep a joint model. `rounds_left` counts the rounds after this exchange, and `last` is the
    previous decision.
    """
    own = states[me]
    shortest_turn = next_turn(job, Plan(), overlap=own.overlap, rounds_left=rounds_left)
    # A partner heads for a later exchange, as after a join. Catch up with it, and exchange nothing.
    if is_with_all and any(state.round > own.round for state in states.values()):
        return Decision(next_turn=shortest_turn, partners=())
    states = {member: state for member, state in states.items() if state.round == own.round}
    # Neighbours that plan separately could not agree on a span.
    workload = replace(
        workload,
        can_span=workload.can_span and is_with_all,
        can_compress=not any(state.lacks_kernels for state in states.values()),
    )
    bits, turn = _plan(job, workload, states, me=me, rounds_left=rounds_left)
    gossip = Decision(next_turn=turn, slowest=_slowest(states), own=own)
    others = {member: state for member, state in states.items() if member != me}

    if not is_with_all:
        keeps_copies = bits > 0 or any(state.wants_copies for state in others.values())
        gossip = replace(gossip, wants_copies=bits > 0, keeps_copies=keeps_copies)
        # Send whole models until all neighbours have the same copy. The last message is whole too,
        # so that the merge averages models that the scripts have really had.
        name = own.copy_of(me)
        is_held = name and all(state.copy_of(me) == name for state in others.values())
        if bits and is_held and rounds_left:
            return replace(gossip, form=ChangesOfCopy(name), bits=bits)
        return gossip

    if bits and own.base and all(state.base == own.base for state in others.values()):
        bits = bits if rounds_left else last_bits(bits)
        return replace(gossip, form=ChangesOfJoint(own.base), bits=bits, partners=tuple(others))
    # Members that do not all average with each other, as after an owner has blocked a peer, can
    # share neither a joint model nor a span. The first such exchange is tolerated, because the
    # states may only have been sent before a member joined.
    gossip = replace(gossip, is_clique=all(state.group == own.group for state in others.values()))
    if not (gossip.is_clique or last.is_clique):
        return replace(gossip, next_turn=shortest_turn)
    return replace(gossip, form=WholeForJoint(), partners=tuple(others)) if bits else gossip


def _plan(
    job: Job, workload: Workload, states: Mapping[str, MemberState], *, me: str, rounds_left: int
) -> tuple[float, Turn]:
    """Return the bits per weight for this peer (0 for no compression), and the next turn."""
    members = sorted(states)
    notes = states.values()
    owners = [replace(states[member].times, rate=_rate_of(member, notes)) for member in members]
    may_overlap = can_overlap(job) and all(note.follows_plan for note in notes)
    # A peer that is alone needs no plan. A plan that the job fixes is used as far as the members
    # can follow it. Otherwise compute the best plan from the measurements.
    if len(members) == 1:
        plan = Plan()
    elif job.plan.is_fixed:
        plan = Plan(
            (job.plan.bits,) * len(members) if job.plan.bits and workload.can_compress else ()
        )
        if may_overlap and workload.can_span:
            plan = replace(plan, rounds=job.plan.rounds, overlap=job.plan.overlap)
        elif may_overlap:
            plan = replace(plan, overlap=min(job.plan.overlap, workload.round_steps - 1))
    else:
        plan = plan_exchange(replace(workload, can_span=workload.can_span and may_overlap), owners)

    overlap = max(note.overlap for note in notes)
    turn = next_turn(job, plan, overlap=overlap, rounds_left=rounds_left)
    return plan.bits[members.index(me)] if plan.bits else 0.0, turn


def _rate_of(sender: str, notes: Collection[MemberState]) -> float:
    """Return the lowest rate, in bytes per second, at which any member receives the sender's
    messages.
    """
    return min(note.rates.get(sender, math.inf) for note in notes)


def _slowest(states: Mapping[str, MemberState]) -> str:
    """Return the member whose messages all travel at less than half the rate of the messages
    between the other members, or ''.

    Messages to that member are not compared if possible, because its line may also slow down what
    it receives.
    """
    rates = {
        (sender, receiver): note.rates[sender]
        for receiver, note in states.items()
        for sender in states
        if sender in note.rates
    }
    for member in states:
        own_rates = [rate for (sender, _), rate in rates.items() if sender == member]
        other_rates = [rate for pair, rate in rates.items() if member not in pair]
        other_rates = other_rates or [
            rate for (sender, _), rate in rates.items() if sender != member
        ]
        if own_rates and other_rates and 2 * max(own_rates) < min(other_rates):
            return member
    return ""
