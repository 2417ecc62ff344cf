"""Decides the form of an exchange's messages and the next turn, while there is no joint model.

Before each exchange, every member tells its partners its `MemberState`. No member coordinates.
- If all members exchange with all (`is_with_all`), they send whole models, and each finds the same
  turn from the same states. To compress, they found a history (`learner.slices.succession`).
- Otherwise each member plans for itself, from its neighbours' states. It compresses by sending
  changes of its public copy.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from learner.job.forms import ChangesOfCopy, Form, MixingRow, TopKChanges, Whole, WholeForCopy
from learner.job.member_state import MemberState, credible, rate_of
from learner.job.planning import Plan, Workload
from learner.job.plans import Turn, next_turn, plan_turn
from learner.job.settings import Job


@dataclass(frozen=True, slots=True)
class Decision:
    """How this peer takes part in one exchange. The default is an exchange without a plan."""

    form: Form = field(default_factory=Whole)  # of this peer's message
    bits: float = 0.0  # for each weight in that message; 0 if it is not compressed
    next_turn: Turn = field(default_factory=Turn)
    slowest: str = ""  # the member whose line is clearly the slowest
    is_partial: bool = False  # whether the members do not all reach each other
    wants_copies: bool = False  # whether this peer would send changes of its copy
    keeps_copies: bool = False  # whether this peer or a neighbour wants copies
    sits_out: bool = False  # whether this peer has partners, but exchanges nothing this time
    own: MemberState | None = field(default=None, compare=False)  # as the partners know it

    def needs_kernels(self, *, is_with_all: bool) -> bool:
        """Whether this peer may need the compiled code for compression (`learner.kernels`)."""
        # A common model (`reference_digest`), such as the initial one, stands in for a missing
        # copy. So a neighbour can send changes of it before it has said that it wants copies.
        may_get_changes = (
            not is_with_all and self.own is not None and bool(self.own.reference_digest)
        )
        return self.form != Whole() or self.keeps_copies or may_get_changes

    def as_plain_gossip(self) -> Decision:
        """Send and mix only whole messages, but keep the turn that the partners expect."""
        return Decision(next_turn=self.next_turn, slowest=self.slowest)

    def can_mix(self, sender: str, form: Form) -> bool:
        """Whether this peer can use a partner's message. Changes of a copy need that very copy."""
        if isinstance(form, ChangesOfCopy) and self.own:
            return bool(form.name) and form.name == self.own.copy_of(sender)
        return form == Whole()

    def row(self, job: Job, of_graph: MixingRow) -> MixingRow:
        """Return the graph's row `of_graph`, with the form of the own message."""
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
    3. a whole message.
    """
    own = states[me]
    shortest_turn = next_turn(job, Plan(), overlap=own.overlap, rounds_left=rounds_left)
    # Partners may be in a later round, as after a join. Catch up without an exchange if two of them
    # share a later round, or if one is ahead and this peer is alone in its round.
    counts = Counter(state.round for state in states.values())
    most_ahead = max((counts[later] for later in counts if later > own.round), default=0)
    if is_with_all and most_ahead >= min(2, counts[own.round]):
        return Decision(next_turn=shortest_turn, sits_out=True)
    states = {member: state for member, state in states.items() if state.round == own.round}
    # Neighbours that plan separately could not agree on a span of several rounds.
    workload = replace(
        workload,
        can_span=workload.can_span and is_with_all,
        can_compress=not (is_with_all or any(state.lacks_kernels for state in states.values())),
    )
    bits, turn = _plan(job, workload, states, me=me, rounds_left=rounds_left)
    plain = Decision(
        next_turn=turn,
        slowest=_slowest(credible(states)),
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

    # Members that do not all reach each other cannot share a span. Ignore the first such exchange,
    # because a member may have sent its state just before another one joined; unless a block or a
    # missing link explains it.
    is_partial = len({state.group for state in states.values()}) > 1
    is_explained = any(state.wants_whole or state.lacks_link for state in states.values())
    if is_partial and (last.is_partial or is_explained):
        turn = shortest_turn
    return replace(plain, next_turn=turn, is_partial=is_partial)


def _plan(
    job: Job, workload: Workload, states: Mapping[str, MemberState], *, me: str, rounds_left: int
) -> tuple[float, Turn]:
    """Return the bits per weight for this peer (0 for no compression), and the next turn."""
    states = credible(states)  # without the measurements that the others contradict
    members = sorted(states)
    all_states = states.values()
    plan, turn = plan_turn(
        job,
        workload,
        [replace(states[member].times, rate=rate_of(member, all_states)) for member in members],
        follows_plan=all(state.follows_plan for state in all_states),
        overlap=max(state.overlap for state in all_states),
        rounds_left=rounds_left,
    )
    return plan.bits[members.index(me)] if plan.bits else 0.0, turn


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
