"""Decides the form of an exchange's messages and the next turn, for daemons and the laboratory.

Before each exchange, every member tells its partners its `MemberState`. No member coordinates.
- If all members exchange with all (`is_with_all`), they may keep a joint model. Each decides by the
  same rule from the same states. Members that have heard different states decide differently and
  lose an exchange. `learner.job.agreement` then reunites them.
- Otherwise each member plans for itself, from its neighbours' states. It compresses by sending
  changes of its public copy.
"""

from __future__ import annotations

import math
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace

from learner.job.agreement import Agreement, agreement_at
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
from learner.job.member_state import MemberState, credible, has_impossible_times
from learner.job.planning import Plan, Workload, last_bits, plan_exchange
from learner.job.plans import Turn, can_overlap, next_turn
from learner.job.settings import Job
from learner.job.sizes import weighs_records

# An exchange is *partial* if the members do not all reach each other. They can then share neither a
# joint model nor a span. A few are tolerated, because links come up one by one after a join or a
# split.
MAX_PARTIAL_EXCHANGES = 3


@dataclass(frozen=True, slots=True)
class Decision:
    """How this peer takes part in one exchange. The default is an exchange without a plan."""

    form: Form = field(default_factory=Whole)  # of this peer's message
    bits: float = 0.0  # for each weight in that message; 0 if it is not compressed
    next_turn: Turn = field(default_factory=Turn)
    slowest: str = ""  # the member whose line is clearly the slowest
    partial_exchanges: int = 0  # in a row, up to this one
    agreement: Agreement | None = None  # the holders and entrants, if they send changes
    disbelieved: tuple[str, ...] = ()  # the members whose times several others contradict
    wants_copies: bool = False  # whether this peer would send changes of its copy
    keeps_copies: bool = False  # whether this peer or a neighbour wants copies
    # The peers with which this peer exchanges; None for its neighbours in the job's graph.
    partners: tuple[str, ...] | None = None
    own: MemberState | None = field(default=None, compare=False)  # as the partners know it

    @property
    def sits_out(self) -> bool:
        """Whether this peer has partners, but exchanges nothing with them this time."""
        return self.partners == ()

    def sitting_out(self) -> Decision:
        """Exchange nothing, but keep the turn that the partners expect."""
        return replace(self, form=Whole(), bits=0.0, partners=())

    def needs_kernels(self, *, is_with_all: bool) -> bool:
        """Whether this peer may need the compiled code for compression (`learner.kernels`)."""
        # A joint model (`reference_digest`), such as the initial one, stands in for a missing copy.
        # So a neighbour can send changes of it before it has said that it wants copies.
        may_get_changes = (
            not is_with_all and self.own is not None and bool(self.own.reference_digest)
        )
        return self.form != Whole() or self.keeps_copies or may_get_changes

    def as_plain_gossip(self) -> Decision:
        """Send and mix only whole messages, but keep the turn that the partners expect."""
        return Decision(next_turn=self.next_turn, slowest=self.slowest)

    def can_mix(self, sender: str, form: Form) -> bool:
        """Whether a partner's message fits this peer's. Whole messages always fit each other, even
        if their senders disagree on whether the mean is a joint model."""
        if isinstance(self.form, ChangesOfJoint):
            return form == self.form
        # Changes of a copy need that very copy, and cannot go into a new joint model.
        if isinstance(form, ChangesOfCopy) and self.own and self.form != WholeForJoint():
            return bool(form.name) and form.name == self.own.copy_of(sender)
        return isinstance(form, Whole | WholeForJoint)

    def row(
        self, job: Job, of_graph: MixingRow, *, me: str, records_of: Callable[[str], int]
    ) -> MixingRow:
        """Return the mixing weights: the graph's row `of_graph`, with the form of the own message.

        For a joint model, all members must use the same weights. So each gets 1, or its number of
        records, in place of the graph's weight. `Lags.weigh` later scales their sum to 1.
        """
        if isinstance(self.form, JointForm):
            weight_of = records_of if weighs_records(job) else lambda member: 1
            weights = {sender: weight_of(sender) for sender in of_graph.weights}
            return MixingRow(weight_of(me), weights, self.form, of_graph.forms)
        if job.gossip.sends_changes:  # `gossip.wire` is topk or sparse
            forms = dict.fromkeys(of_graph.weights, TopKChanges())
            return replace(of_graph, own_form=TopKChanges(), forms=forms)
        # While copies are in use, a whole message also sets them.
        has_changes = any(isinstance(form, ChangesOfCopy) for form in of_graph.forms.values())
        if self.form == Whole() and (self.keeps_copies or has_changes):
            return replace(of_graph, own_form=WholeForCopy())
        return replace(of_graph, own_form=self.form)


def group_digest(members: Collection[str]) -> int:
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

    `states` also has the newest state of each partner. `rounds_left` counts the rounds after this
    exchange, and `last` is the previous decision. The result is the first of these that applies:
    1. no exchange, if this peer is behind its partners;
    2. without `is_with_all`: changes of this peer's public copy, or else a whole message;
    3. changes of the joint model, if there are holders and their plan compresses;
    4. a whole message. If the plan compresses, the mean becomes a new joint model.
    """
    own = states[me]
    shortest_turn = next_turn(job, Plan(), overlap=own.overlap, rounds_left=rounds_left)
    # Partners may be in a later round, as after a join. Catch up without an exchange if two of them
    # share a later round, or if one is ahead and this peer is alone in its round.
    counts = Counter(state.round for state in states.values())
    most_ahead = max((counts[later] for later in counts if later > own.round), default=0)
    if is_with_all and most_ahead >= min(2, counts[own.round]):
        return Decision(next_turn=shortest_turn, partners=())
    states = {member: state for member, state in states.items() if state.round == own.round}
    # Neighbours that plan separately could not agree on a span of several rounds.
    workload = replace(
        workload,
        can_span=workload.can_span and is_with_all,
        can_compress=not any(state.lacks_kernels for state in states.values()),
    )
    bits, turn = _plan(job, workload, states, me=me, rounds_left=rounds_left)
    plain = Decision(
        next_turn=turn,
        slowest=_slowest(credible(states)),
        disbelieved=_disbelieved(states),
        own=own,
    )
    others = {member: state for member, state in states.items() if member != me}

    if not is_with_all:
        keeps_copies = bits > 0 or any(state.wants_copies for state in others.values())
        plain = replace(plain, wants_copies=bits > 0, keeps_copies=keeps_copies)
        # Send whole models until all neighbours have the same copy. The last message is whole too,
        # so that the merge averages models that the scripts have really had.
        copy_name = own.copy_of(me)
        is_held = copy_name and all(state.copy_of(me) == copy_name for state in others.values())
        if bits and is_held and rounds_left:
            return replace(plain, form=ChangesOfCopy(copy_name), bits=bits)
        return plain

    agreement = agreement_at(me, states)
    # The exchange is partial if the members reach different sets of members (`group_digest`).
    # Those that the holders refuse as entrants do not count.
    refused = agreement.refused if agreement else frozenset()
    if len({states[member].group for member in states.keys() - refused}) > 1:
        plain = replace(plain, partial_exchanges=last.partial_exchanges + 1)
    do_all_agree = agreement is not None and agreement.holders == states.keys()
    if agreement and (do_all_agree or plain.partial_exchanges <= MAX_PARTIAL_EXCHANGES):
        # Plan again from the holders' states, because only these are sure to have reached all.
        of_holders = {member: states[member] for member in agreement.holders}
        joint_bits, turn = _plan(job, workload, of_holders, me=me, rounds_left=rounds_left)
        if joint_bits:
            joint = replace(
                plain,
                form=ChangesOfJoint(agreement.digest),
                bits=joint_bits if rounds_left else last_bits(joint_bits),
                next_turn=turn,
                agreement=agreement,
                partners=tuple(sorted(agreement.members - {me})),
            )
            return joint if me in agreement.members else joint.sitting_out()
    # Make no new joint model while the members do not all reach each other. Ignore the first
    # partial exchange, because a member may have sent its state just before another one joined.
    if plain.partial_exchanges > 1:
        return replace(plain, next_turn=shortest_turn)
    return replace(plain, form=WholeForJoint(), partners=tuple(others)) if bits else plain


def _disbelieved(states: Mapping[str, MemberState]) -> tuple[str, ...]:
    """Return the members whose times the others contradict. With only two, either may be wrong."""
    members = sorted(states) if len(states) > 2 else []
    return tuple(member for member in members if has_impossible_times(member, states))


def _plan(
    job: Job, workload: Workload, states: Mapping[str, MemberState], *, me: str, rounds_left: int
) -> tuple[float, Turn]:
    """Return the bits per weight for this peer (0 for no compression), and the next turn. If
    `states` lacks this peer, as for an entrant, it gets the fewest bits of any member."""
    states = credible(states)  # without the measurements that the others contradict
    members = sorted(states)
    all_states = states.values()
    owners = [
        replace(states[member].times, rate=_rate_of(member, all_states)) for member in members
    ]
    may_overlap = can_overlap(job) and all(state.follows_plan for state in all_states)
    if len(members) == 1:
        plan = Plan()
    elif job.plan.is_fixed:  # the job's own plan, as far as the members can follow it
        plan = Plan(
            (job.plan.bits,) * len(members) if job.plan.bits and workload.can_compress else ()
        )
        if may_overlap and workload.can_span:
            plan = replace(plan, rounds=job.plan.rounds, overlap=job.plan.overlap)
        elif may_overlap:
            plan = replace(plan, overlap=min(job.plan.overlap, workload.round_steps - 1))
    else:
        plan = plan_exchange(replace(workload, can_span=workload.can_span and may_overlap), owners)

    # The most steps that a member takes during this exchange, within the job's limit.
    overlap = min(job.plan.overlap, max(state.overlap for state in all_states))
    turn = next_turn(job, plan, overlap=overlap, rounds_left=rounds_left)
    bits = dict(zip(members, plan.bits, strict=False))
    return bits.get(me, min(plan.bits, default=0.0)), turn


def _rate_of(sender: str, states: Collection[MemberState]) -> float:
    """Return the lowest bytes per second at which any member receives the sender's messages."""
    return min(state.rates.get(sender, math.inf) for state in states)


def _slowest(states: Mapping[str, MemberState]) -> str:
    """Return the member whose messages all travel at less than half the rate of the messages
    between the other members, or ''.

    Its line may also slow down what it receives. So the messages to that member are compared only
    if there are no others.
    """
    rates = {
        (sender, receiver): state.rates[sender]
        for receiver, state in states.items()
        for sender in states
        if sender in state.rates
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
