"""Chooses each turn of a job with a plan, and the way in which it is exchanged. No I/O.

Theory of operation. While a peer has no history (`learner.slices`), it sends its partners its
`Conditions` before each exchange. From these notes all find the same next turn, and the form of the
messages (`learner.job.group_plan`). An exchange has the number of its turn's last round. For
example, a turn with span 4 that begins with round 9 ends with exchange 12. If all members exchange
with all, and their plan compresses, they found a history. Its head then has the plan.

A turn calls `begin` or `follow`. Outside a history, it then calls `choose`. It reports the chosen
way with `on_encoded` or `on_contributed`, and ends with `on_mixed`.

Rules kept here:
- a peer that finds a history among its neighbours joins that;
- a turn founds a history only once. If that has led to no entry, the repeated turn sends a whole
  model, because the same notes would fail again. Their sender may be silent, or wait for a model;
- a member that is out of step, as after a join, ends its turn with the others' next exchange;
- a peer whose learner cannot load the kernels that compress sends whole models.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from daemon.job.exchange.plans.notes import Notes
from gossipd.api.metrics import ExchangePlan
from learner.job.forms import Whole
from learner.job.group_plan import Decision, decide
from learner.job.member_state import MemberState
from learner.job.planning import Plan
from learner.job.plans import UNPLANNED, Turn, max_span, next_turn
from learner.slices.history import Head
from learner.slices.succession import Terms, first_head
from overlay.identity.ids import short


class Kernels(Enum):
    """What is known of the learner's compiled code for compression. It is loaded at first need."""

    UNTRIED = auto()
    LOADED = auto()
    MISSING = auto()


@dataclass(frozen=True, slots=True)
class Reference:
    """The models to which a partner's changes could refer."""

    digest: str  # of a model that neighbours may have too; '' if there is none
    # By peer: the name of the copy of its model that the learner keeps.
    copy_names: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Course:
    """Where the rounds stand. A jump to another round begins with the defaults again."""

    exchange_round: int = 0  # the last round of a planned turn, or 0
    decision: Decision = field(default_factory=Decision)  # the newest one
    reference: Reference | None = None  # None while only the learner knows it
    mixed_with: tuple[str, ...] = ()  # in the last exchange


@dataclass(frozen=True, slots=True)
class Situation:
    """What a peer sees after a turn's steps."""

    states: Mapping[str, MemberState]  # its own, and those of the partners to plan with
    completed: int  # its rounds
    last_round: int  # of the run
    training: int  # in its model (`learner.slices.training`)
    has_plan: bool  # whether the leader has given the run a plan
    sees_history: bool  # whether a neighbour has a history that is not behind
    # Whether one of those partners has announced a whole model. It has decided without this peer's
    # conditions, and waits for one.
    is_announced: bool


@dataclass(frozen=True, slots=True)
class Gossip:
    """Send the neighbours one message."""

    decision: Decision


@dataclass(frozen=True, slots=True)
class Slices:
    """Found a history with `first_head`, or else join a neighbour's."""

    first_head: Head | None = None


Way = Gossip | Slices


class Planner:
    """The plan of one run."""

    def __init__(self, me: str, terms: Terms, *, resumed_span: int) -> None:
        """The first turn covers the `resumed_span` rounds whose steps a checkpoint has not
        mixed."""
        self._me = me
        self._terms = terms
        self._job = terms.job
        self.notes = Notes(rounds=terms.job.training.rounds)
        self.turn = UNPLANNED
        self.is_with_all = True  # false if only neighbours in the graph exchange
        self.kernels = Kernels.UNTRIED
        self._course = _Course(decision=Decision(next_turn=Turn(resumed_span)))
        self._founded_after: int | None = None  # the completed round at the last founding

    @property
    def exchange_round(self) -> int:
        """The last round of a planned turn, or 0."""
        return self._course.exchange_round

    @property
    def decision(self) -> Decision:
        """The decision on this exchange, or until that is made, on the last one."""
        return self._course.decision

    @property
    def reference(self) -> Reference | None:
        """None while only the learner knows it, as before the first turn's steps."""
        return self._course.reference

    @property
    def lead(self) -> int:
        """How many rounds neighbours may be apart, because round numbers jump by a span."""
        spans = [min(note.span, max_span(self._job)) for note in self.notes.newest.values()]
        return max(self.decision.next_turn.span, self.turn.span, *spans)

    @property
    def may_compress(self) -> bool:
        """Whether a message may be compressed, which it is only after conditions have travelled."""
        return bool(self.notes.own or self.notes.newest)

    def can_join(self, *, has_plan: bool) -> bool:
        """Whether this peer can take part in a history."""
        return has_plan and self.is_with_all and self.kernels is not Kernels.MISSING

    def doubts(self, peer: str) -> bool:
        """Whether a neighbour's report that it is far ahead is implausible."""
        # A member of the last exchange was in step with this peer and with the other partners. So
        # it alone cannot be far ahead now.
        mixed_with = self._course.mixed_with
        has_just_mixed = self.is_with_all and peer in mixed_with and len(mixed_with) > 1
        return has_just_mixed or peer in self.notes.impossible

    def is_ahead(self, peer: str) -> bool:
        """Whether a partner will not announce this exchange: its note names a later one, or an
        impossible one."""
        is_later = self.notes.exchange_of(peer) > self.exchange_round
        return self.turn.is_planned and (is_later or peer in self.notes.impossible)

    def metrics(self) -> ExchangePlan | None:
        """Describe the plan of a turn with gossip for the metrics; None if it changes nothing."""
        decision = self.decision
        if decision.form == Whole() and self.turn in (Turn(), UNPLANNED):
            return None
        return {
            "bits": decision.bits,
            "rounds": self.turn.span,
            "overlap": self.turn.overlap,
            "slowest": decision.slowest or None,
        }

    def begin_anew(self) -> None:
        """Forget the last decision, because this peer's round has jumped."""
        self._course = _Course()
        self.notes.own = None

    # The steps of a turn.

    def begin(
        self, number: int, *, is_planned: bool, partners: Collection[str], last_round: int
    ) -> None:
        """Outside a history, choose the turn whose first round is `number`."""
        # `Turn()` is one round without overlap. Any other turn was agreed in the last exchange, and
        # is taken even without a plan.
        turn = self.decision.next_turn
        if not is_planned and turn == Turn():
            self.turn = UNPLANNED
            self.begin_anew()
            return
        rounds_left = last_round - number + 1
        # A peer that was not in the last exchange adopts the others' turn.
        may_adopt = self.is_with_all and self._terms.workload.can_span
        note = self.notes.most_common(partners, from_round=number)
        if may_adopt and not self._course.mixed_with and note is not None:
            span = min(note.span, note.round - number + 1)
            plan = Plan(rounds=span, overlap=min(note.overlap, self._job.plan.overlap))
            turn = next_turn(self._job, plan, overlap=self.turn.overlap, rounds_left=rounds_left)
        self.follow(number, replace(turn, span=max(1, min(turn.span, rounds_left))))

    def follow(self, number: int, turn: Turn) -> None:
        """Take a given turn, as that of a history, from round `number` on."""
        self.turn = turn
        self._course = replace(self._course, exchange_round=number + turn.span - 1)

    def choose(self, seen: Situation) -> Way | None:
        """Choose the way of this turn's exchange, and change nothing. Returns None if that depends
        on `kernels`, which the caller then tries to load."""
        decision = decide(
            self._job,
            self._terms.workload,
            seen.states,
            me=self._me,
            is_with_all=self.is_with_all,
            rounds_left=max(0, seen.last_round - self.exchange_round),
            last=self.decision,
        )
        slices = self._slices(seen, decision)
        needs_kernels = slices is not None or decision.needs_kernels(is_with_all=self.is_with_all)
        if needs_kernels and self.kernels is Kernels.UNTRIED:
            return None
        if needs_kernels and self.kernels is Kernels.MISSING:
            return Gossip(decision.as_plain_gossip())
        return slices or Gossip(decision)

    def _slices(self, seen: Situation, decision: Decision) -> Slices | None:
        if not self.can_join(has_plan=seen.has_plan):
            return None
        if seen.sees_history:
            return Slices()
        has_failed = self._founded_after == seen.completed
        if decision.sits_out or has_failed or seen.is_announced:
            return None
        states = _by_short_id(seen.states)
        head = first_head(
            self._terms, states, me=short(self._me), turn=self.turn, training=seen.training
        )
        return None if head is None else Slices(head)

    def on_encoded(self, decision: Decision) -> None:
        """The learner has encoded a message by `decision`. The mixing will change the model."""
        self._course = replace(self._course, decision=decision, reference=None)

    def on_contributed(self, way: Slices, *, completed: int) -> None:
        """This turn's changes go to a history, in which no conditions travel."""
        self.notes.own = None
        if way.first_head is not None:
            self._founded_after = completed

    def on_reference(self, reference: Reference) -> None:
        """The learner has named its models after the steps."""
        self._course = replace(self._course, reference=reference)

    def on_mixed(
        self,
        number: int,
        reference: Reference,
        *,
        mixed_with: tuple[str, ...],
        after_slices: Turn | None = None,
    ) -> None:
        """End the turn with exchange `number`. If it was sliced, `after_slices` is the next turn in
        case the history has ended."""
        self.notes.end_turn(number)
        decision = self.decision if after_slices is None else Decision(next_turn=after_slices)
        self._course = _Course(self.exchange_round, decision, reference, mixed_with)


def _by_short_id(states: Mapping[str, MemberState]) -> dict[str, MemberState]:
    """Name the members as the sliced exchange does."""
    return {
        short(member): replace(
            state,
            rates={short(sender): rate for sender, rate in state.rates.items()},
            partners=frozenset(map(short, state.partners)),
        )
        for member, state in states.items()
    }
