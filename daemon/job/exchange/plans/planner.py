"""Chooses each turn of a sync job with a plan, and whether its exchange is sliced.

Theory of operation. While a peer has no history (`learner.slices`), it sends its partners its
`Conditions` before each exchange. From these notes all find the same next turn, and the form of the
messages (`learner.job.group_plan`). An exchange has the number of its turn's last round. For
example, a turn with span 4 that begins with round 9 ends with exchange 12. If all members exchange
with all, and their plan compresses, they found a history. Its head then has the plan.

Rules kept here:
- a note is sent when a turn begins, so that it travels during the steps. In the first turn, it is
  sent after the steps;
- a peer that finds a history among its neighbours joins that, and waits for no note;
- a turn founds a history only once. If that has led to no entry, the repeated turn sends a whole
  model, because the same notes would fail again. Their sender may be silent, or wait for a model;
- a member that is out of step, as after a join, ends its turn with the others' next exchange;
- a round waits for every line of at least MIN_RATE, so a slow line does not reduce a member's
  weight in the average;
- with a partner that plans nothing, all rounds run as without a plan.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import replace

import trio

from daemon.job.exchange.gossip.gathering import CHECK_S, Gathering
from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import Averaged, Setup, Trained
from daemon.job.exchange.plans.line_rates import LineRates
from daemon.job.exchange.plans.links_to_all import (
    await_first_links,
    choose_graph,
    link_with_all,
    overdue_links,
)
from daemon.job.exchange.plans.own_times import OwnTimes
from daemon.job.exchange.plans.partner_notes import PartnerNotes, state_in, unlinked_pairs
from daemon.job.exchange.plans.troubles import Troubles
from daemon.job.exchange.sliced.driver import Driver
from daemon.job.exchange.sliced.turns import SlicedTurns
from daemon.job.life import State
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state import waiting
from daemon.job.state.messages import Conditions
from daemon.job.state.neighbours import tolerated_lead
from gossipd.api.metrics import ExchangePlan
from gossipd.messages import Message
from learner.job.forms import ChangesOfCopy, Whole
from learner.job.group_plan import Decision, decide, group_digest
from learner.job.member_state import MemberState, disbelieved
from learner.job.planning import MIN_MESSAGE_BYTES, Plan
from learner.job.plans import (
    UNPLANNED,
    Turn,
    has_joint_model,
    max_span,
    may_have_plan,
    next_turn,
    workload_of,
)
from learner.protocol.channel import Buffer
from learner.protocol.messages import (
    Encode,
    Encoded,
    KernelsLoaded,
    LoadKernels,
    LocalDone,
    ScriptTold,
    TellScript,
)
from learner.slices.events import MixedOutside
from learner.slices.history import Head, Report
from learner.slices.succession import Terms, first_head
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want

NO_MESSAGE = memoryview(bytearray())  # of a turn whose exchange is sliced


class Planner:
    """The plan of one run. A turn calls `begin`, `encode` and `on_mixed`.

    Without a plan, `turn` and `decision` keep their defaults, and nothing is sent.
    """

    def __init__(self, setup: Setup, gathering: Gathering) -> None:
        configured = setup.configured
        size = configured.message_bytes
        self._setup = setup
        self._local = setup.local
        self._job = setup.job
        self._gathering = gathering
        self._may_have_plan = may_have_plan(setup.job)
        self._workload = workload_of(setup.job, configured.fragment_values, size)
        self._terms = Terms(
            setup.job, self._workload, configured.fragment_values - configured.buffer_values
        )
        self.rates = LineRates(setup.local.overlay, run=setup.run, message_bytes=size)
        self.turn = UNPLANNED
        self.exchange_round = 0  # the last round of a planned turn, or 0
        # The first turn covers the rounds whose steps a checkpoint has not mixed yet.
        self.decision = Decision(next_turn=Turn(configured.resumed_span))
        self.waited_s = 0.0  # for the partners' conditions, in this turn
        self.smallest_bytes = 0  # of the messages in this turn's exchange
        self._notes = PartnerNotes(setup.local, run=setup.run, rounds=setup.job.training.rounds)
        self._troubles = Troubles(setup.local)  # warns of members that keep disturbing the plan
        self._times = OwnTimes()
        self._driver = Driver(setup, self._terms, gathering, self.rates)
        self.sliced = SlicedTurns(
            setup, self._driver, self.rates, self._times, wants_whole=self._wants_whole
        )
        self._is_with_all = True  # false if only neighbours in the graph exchange
        self._own_conditions: Conditions | None = None  # as they were sent last
        self._informed: set[str] = set()  # the neighbours to which those were sent
        self._mixed_with: Collection[str] = ()  # in the last exchange
        self._turn_began = 0.0
        self._founded_after: int | None = None  # the completed round at the last founding
        # The digest of a model that neighbours may have too: '' if there is none, None while only
        # the learner knows it.
        self._reference_digest: str | None = None
        # By peer: the name of the copy of its model that the learner keeps.
        self._copy_names: Mapping[str, str] = {}
        self._follows_plan = False  # whether the learner can take turns with a span and an overlap
        self._encode_s = 0.0  # of the last message
        # Whether the learner can load the kernels that compress; None until they are first needed.
        self._has_kernels: bool | None = None

    @property
    def warning(self) -> Message:
        """Names the members that keep disturbing the plan."""
        return self._troubles.warning

    @property
    def joint_partners(self) -> tuple[str, ...]:
        """The members with which this peer makes the next joint model."""
        return self.sliced.partners

    @property
    def is_replaying(self) -> bool:
        """Whether this turn only mixes an exchange that this peer has missed."""
        return self.sliced.is_replaying

    @property
    def catches_up(self) -> bool:
        """Whether this peer has a history, or can join one."""
        return self.sliced.is_in_use or (self._sees_history and self._can_join)

    @property
    def follows_history(self) -> bool:
        """Whether a history's joint model will replace any other model of this peer. It may be a
        neighbour's history, or one that this peer has left only for lack of partners."""
        machine = self._driver.machine
        if machine.head is not None and machine.head.is_open:
            return True
        return any(status.is_open for status in machine.neighbours.statuses.values())

    @property
    def lead(self) -> int:
        """How many rounds neighbours may be apart. That is more than 1 if the graph changes from
        round to round, and if round numbers jump by a span."""
        spans = [min(note.span, max_span(self._job)) for note in self._notes.newest.values()]
        of_graph = tolerated_lead(self._local.overlay.graph.topology.period)
        return max(of_graph, self.decision.next_turn.span, self.turn.span, *spans)

    @property
    def may_compress(self) -> bool:
        """Whether a message may be compressed, which it is only after conditions have travelled."""
        return bool(self._own_conditions or self._notes.newest)

    @property
    def is_turn_begun(self) -> bool:
        """Whether a partner that has this peer's joint model has ended the next turn's steps."""
        return self.sliced.is_awaited

    @property
    def _sees_history(self) -> bool:
        """Whether a neighbour has a history that is not behind this peer."""
        completed = self._local.progress.position.round
        return bool(self._driver.machine.neighbours.to_join(after_round=completed))

    @property
    def _can_join(self) -> bool:
        return self._is_with_all and self._setup.has_plan() and self._has_kernels is not False

    def doubts(self, peer: str) -> bool:
        """Whether a neighbour's report that it is far ahead is implausible."""
        # A member of the last exchange was in step with this peer and with the other partners. So
        # it alone cannot be far ahead now. `impossible` has the partners whose conditions name a
        # round that they cannot be in.
        has_just_mixed = self._is_with_all and peer in self._mixed_with
        return peer in self._notes.impossible or (has_just_mixed and len(self._mixed_with) > 1)

    def is_ahead(self, peer: str) -> bool:
        """Whether a partner will not announce this exchange: its note names a later one, or an
        impossible one."""
        is_later = self._notes.exchange_of(peer) > self.exchange_round
        return self.turn.is_planned and (is_later or peer in self._notes.impossible)

    def metrics(self) -> ExchangePlan | None:
        """Describe this exchange's plan for the metrics; None if it changes nothing."""
        decision = self.decision
        if decision.form == Whole() and self.turn in (Turn(), UNPLANNED):
            return None
        return {
            "bits": decision.bits,
            "rounds": self.turn.span,
            "overlap": self.turn.overlap,
            "slowest": decision.slowest or None,
        }

    def on_conditions(self, peer: str, note: Conditions) -> None:
        """Keep a neighbour's newest conditions."""
        if not self._notes.has_heard(peer):  # it may not have been listening before
            self.send_conditions([peer])
        if self._may_have_plan:
            self._notes.add(peer, note)

    def on_history(self) -> None:
        """A neighbour has sent its status in a sliced exchange."""
        if self._may_have_plan:
            self._driver.on_note()

    def on_linked(self, peer: str) -> None:
        """Repeat the notes that a neighbour may have missed."""
        self.send_conditions([peer])
        if self._may_have_plan:
            self._driver.on_linked(peer)

    def forget(self, peer: str) -> None:
        """Forget the conditions of a neighbour that is gone or has restarted."""
        self._notes.forget(peer)
        state = self._local.view.state(peer)
        if state is not None and state.life is State.STARTING:
            self._notes.with_plan.discard(peer)
            self.send_conditions([peer])  # so that its first turn is in step

    def begin_anew(self) -> None:
        """Forget the last decision and leave the history, because this peer's round has jumped."""
        self.decision = Decision()
        self.exchange_round = 0
        self._reference_digest = None
        self._own_conditions = None
        self._mixed_with = ()
        if self.sliced.is_in_use:
            self._driver.quit()

    def on_model_replaced(self) -> None:
        """Like `begin_anew`, with another model."""
        self.begin_anew()
        if self._may_have_plan:
            self._driver.begin_anew()

    def on_interrupted(self, *, is_over: bool = False) -> None:
        """Leave the history if the run `is_over`, or if an error has ended a turn's exchange."""
        if self.sliced.is_in_use and (is_over or not self.sliced.is_before_exchange):
            self._driver.quit()

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return a blob of the sliced exchange, when it exists. Raises FetchFailed."""
        return await self._driver.transfers.provide(peer, want)

    # The steps of a turn.

    async def begin(self, number: int) -> None:
        """Begin the turn whose first round is `number`."""
        if not self._may_have_plan:
            return
        self.waited_s = 0.0
        self._turn_began = trio.current_time()
        has_plan = self._setup.has_plan()
        owners = len(self._local.overlay.graph.learners())
        self._is_with_all = has_joint_model(self._job, owners, self._setup.max_owners())
        # A tiny message is never compressed, but a round still waits for its sender's slow line.
        size = self._workload.whole_bytes
        is_planned = has_plan and (size >= MIN_MESSAGE_BYTES or self._job.plan.is_fixed)
        mixes_with_all = self._setup.mixes_with_all()
        needs_links = (is_planned or mixes_with_all) and self._is_with_all
        await link_with_all(self._local, self._job, is_wanted=needs_links)
        if is_planned and needs_links and number == 1 and not self.turn.is_planned:
            await await_first_links(self._local)
        if mixes_with_all:
            choose_graph(self._local, self._job, max_owners=self._setup.max_owners())
        # All links share this peer's line, so each transfer needs only a fraction of MIN_RATE.
        shared_rate = waiting.MIN_RATE / max(1, len(self._local.overlay.links))
        self._gathering.waits_for_all = waiting.WaitsForAll(shared_rate) if has_plan else None
        if is_planned and needs_links:
            self._driver.observe()  # also tells the neighbours whom this peer has blocked
        if (of_history := await self.sliced.begin()) is not None:
            self.turn = of_history
            self.exchange_round = number + of_history.span - 1
            return
        # `Turn()` is one round without overlap. Any other turn was agreed in the last exchange, and
        # is taken even without a plan.
        turn = self.decision.next_turn
        if not is_planned and turn == Turn():
            self.turn = UNPLANNED
            self.begin_anew()
            return

        # A peer that was not in the last exchange adopts the others' turn.
        if not self._mixed_with and self._is_with_all and self._workload.can_span:
            turn = self._turn_of_others(number) or turn
        self.turn = replace(turn, span=max(1, min(turn.span, self._last_round - number + 1)))
        self.exchange_round = number + self.turn.span - 1
        await self._measure_lines()
        if self._reference_digest is not None:
            self._publish_conditions(self._reference_digest)

    async def _measure_lines(self) -> None:
        """Probe the lines without a rate, if a plan has to be chosen. A history has one already."""
        if not self._job.plan.is_fixed and not self._sees_history:
            await self.rates.probe(self._partners())

    def _turn_of_others(self, number: int) -> Turn | None:
        """Return the turn from round `number` towards the partners' next exchange, if known."""
        note = self._notes.most_common(self._partners(), from_round=number)
        if note is None:
            return None
        span = min(note.span, note.round - number + 1)
        plan = Plan(rounds=span, overlap=min(note.overlap, self._job.plan.overlap))
        rounds_left = self._last_round - number + 1
        return next_turn(self._job, plan, overlap=self.turn.overlap, rounds_left=rounds_left)

    async def encode(self, done: LocalDone, message: Buffer) -> Buffer:
        """After a turn's steps, agree with the partners on the form of the messages, and return
        this peer's message in that form. In a history, its slices leave instead. Raises
        LearnerFailed, LearnerDied.
        """
        if not self.turn.is_planned:
            return message
        self._follows_plan = done.follows_plan
        self._times.on_steps(done, self.turn.span)
        if self.sliced.is_in_use:
            return await self._contribute(done)
        began = trio.current_time()
        if self._reference_digest is None:  # `begin` could not send the conditions yet
            await self._measure_lines()  # of partners that have come during the steps
            self._copy_names = done.copy_names
            self._publish_conditions(done.reference_digest)
        states = self._states_in(await self._await_conditions())
        self.waited_s = trio.current_time() - began
        decision = self._decide(states)

        me = self._local.overlay.my_id
        if self._can_join and self._sees_history and await self._load_kernels():
            return await self._contribute(done)
        if not decision.sits_out and self._may_found(states):
            training = self._local.progress.position.training
            head = first_head(
                self._terms, _by_short_id(states), me=short(me), turn=self.turn, training=training
            )
            if head is not None and await self._load_kernels():
                self._founded_after = self._local.progress.position.round
                return await self._contribute(done, head)
        if decision.needs_kernels(is_with_all=self._is_with_all) and not await self._load_kernels():
            decision = decision.as_plain_gossip()  # this peer sends a whole message

        is_last = self.exchange_round == self._last_round
        command = Encode(self.exchange_round, decision.form, decision.bits, is_last, sender=me)
        encoded, message = await self._setup.learner.call(command, Encoded)
        self.decision = replace(decision, form=encoded.form)  # the form that was really encoded
        self._encode_s = encoded.seconds
        self._reference_digest = None  # the mixing will change the model
        return message

    def _may_found(self, members: Collection[str]) -> bool:
        """Whether this turn may found a history. A member that has decided without this peer's
        conditions may have announced a whole model, and then waits for one."""
        local = self._local
        has_failed = self._founded_after == local.progress.position.round
        is_announced = any(local.view.announced(member, self.exchange_round) for member in members)
        return self._can_join and not has_failed and not is_announced

    async def _contribute(self, done: LocalDone, head: Head | None = None) -> Buffer:
        """Begin a sliced exchange, with the first `head` of a new history if that is given."""
        self._own_conditions = None
        self._driver.unlinked = tuple(map(short, self._overdue_links()))
        self._troubles.compare(self.sliced.comparisons())
        times = self._times.within(self._times.witness(trio.current_time() - self._turn_began))
        report = Report(
            times.steps_s,
            times.work_s,
            times.whole_work_s,
            done.damping,
            follows_plan=done.follows_plan,
            wants_whole=self._wants_whole(),
            lacks_link=bool(self._driver.unlinked),
            speed=self._times.speed,
        )
        await self.sliced.contribute(report, done, span=self.turn.span, first_head=head)
        return NO_MESSAGE

    def _wants_whole(self) -> bool:
        """Whether a member that trains cannot take part in this peer's history."""
        if not self._can_join or self._has_blocked_partner():
            return True
        return any(
            self._driver.has_gone_on(peer)
            or (peer in self._notes.newest and self._notes.newest[peer].lacks_kernels)
            for peer in self._training_within(math.inf)
        )

    def _has_blocked_partner(self) -> bool:
        """Whether a neighbour has blocked one of this peer's partners. A joint model would give it
        that partner's changes."""
        blocked = self._local.view.blocked_by_others()
        return bool(blocked) and not blocked.isdisjoint(map(short, self._training_within(math.inf)))

    async def gather(self, trained: Trained) -> Gathered:
        """Complete a sliced exchange. Raises LearnerFailed, LearnerDied."""
        gathered = await self.sliced.gather(trained)
        self._troubles.compare(self.sliced.comparisons())
        self._troubles.add(unlinked=self.sliced.unlinked_pairs())
        return replace(gathered, waited_s=gathered.waited_s + self.waited_s)

    async def _load_kernels(self) -> bool:
        """Return whether the learner can compress. If not, the next conditions say so."""
        if self._has_kernels is None:
            try:
                await self._setup.learner.call(LoadKernels(), KernelsLoaded)
            except LearnerFailed as error:
                self._has_kernels = False
                await self._setup.learner.call(TellScript("say", str(error)), ScriptTold)
            else:
                self._has_kernels = True
        return self._has_kernels

    def on_mixed(self, trained: Trained, averaged: Averaged) -> None:
        """Keep what the next turn needs of this exchange."""
        if not self.turn.is_planned:
            return
        gathered = averaged.gathered
        mixed = averaged.mixed
        self._notes.end_turn(mixed.round)
        self._copy_names = mixed.copy_names
        self._reference_digest = mixed.reference_digest
        self._mixed_with = (*gathered.received, *gathered.summed)
        if gathered.entry is not None:
            head = self.sliced.on_mixed(gathered.entry.entry, mixed, has_steps=not trained.is_idle)
            self.decision = Decision(next_turn=head.turn)  # in case the history has ended
            return
        trained_rounds = 0 if trained.is_idle else self.turn.span
        partners = tuple(map(short, gathered.received))
        self._driver.handle(MixedOutside(partners, mixed.round, trained_rounds))
        if not trained.message:  # it has left its history in this turn
            self.decision = Decision()
            return
        is_compressed = isinstance(self.decision.form, ChangesOfCopy)
        self._times.on_work(self._encode_s + mixed.seconds, is_compressed=is_compressed)
        self._times.on_turn(trio.current_time() - self._turn_began, self.smallest_bytes)

    # The partners and their conditions.

    @property
    def _last_round(self) -> int:
        """The run's last round: that of the job, unless the peers agree to end early."""
        return self._local.progress.ending.last_round or self._job.training.rounds

    def _partners(self) -> list[str]:
        """List the members whose rounds are near enough to plan with."""
        # A member that is out of step may be one turn behind, and this peer's view of its round may
        # be another turn old. So the limit is wider where turns can have a span.
        return self._training_within(2 * self.lead + 1 if self._is_with_all else self.lead)

    def _training_within(self, lead: float) -> list[str]:
        """List the linked members that train with this peer, unless their lines are too slow."""
        local = self._local
        linked = set(local.overlay.links)
        if not self._is_with_all:
            linked &= local.overlay.graph.mixing(local.overlay.my_id, 0).keys()
        partners = local.view.partners(local.train_state(), linked, lead=lead)
        return [peer for peer in partners if not self._gathering.is_slow(peer)]

    def _overdue_links(self) -> list[str]:
        return sorted(overdue_links(self._local)) if self._is_with_all else []

    def _publish_conditions(self, reference_digest: str) -> None:
        me = self._local.overlay.my_id
        partners = self._partners()
        # `witness` has the longest time and the lowest rate of this peer's recent turns. Partners
        # do not believe measurements beyond these limits, so times and rates are clipped to them.
        witness = self._times.witness(trio.current_time() - self._turn_began)
        times = self._times.within(witness)
        rates = self.rates.of(partners)
        self._own_conditions = Conditions(
            run=self._setup.run,
            round=self.exchange_round,
            span=self.turn.span,
            overlap=self.turn.overlap,
            base=reference_digest,
            group=group_digest([me, *self._training_within(math.inf)]),
            steps_s=times.steps_s,
            work_s=times.work_s,
            rates={short(peer): max(rate, witness.min_rate) for peer, rate in rates.items()},
            follows_plan=self._follows_plan,
            copies={short(peer): name for peer, name in self._copy_names.items()},
            wants_copies=self.decision.wants_copies,
            whole_work_s=times.whole_work_s,
            lacks_kernels=self._has_kernels is False,
            partners=tuple(map(short, partners)),
            unlinked=tuple(map(short, self._overdue_links())),
            max_s=witness.max_s,
            min_rate=witness.min_rate,
            wants_whole=self._has_blocked_partner(),
        )
        self._informed.clear()
        self.send_conditions(self._local.overlay.links)

    def send_conditions(self, peers: Collection[str]) -> None:
        """Send the conditions to those of `peers` that may train with this peer."""
        local = self._local
        if not peers or self._own_conditions is None:
            return
        learners = {*local.overlay.graph.learners(), *self._partners()}  # the graph may be stale
        for peer in peers:
            if peer in learners and not local.ignores(peer):
                local.send(peer, self._own_conditions)
                self._informed.add(peer)
            else:
                # Its link may be new, so send them again once it has become a partner.
                self._informed.discard(peer)

    async def _await_conditions(self) -> dict[str, Conditions]:
        """Wait for the partners' conditions, and return those to plan with. If a partner works
        without a plan or has a history, return only those of partners that are ahead."""
        local = self._local
        notes = self._notes
        began = trio.current_time()
        try:
            while True:
                self._driver.refresh()
                partners = self._partners()
                notes.add_missed(partners)
                # A member that has become a partner during this turn may wait for this peer's note.
                # The note ends that wait, but does not name the member, who enters a turn later.
                self.send_conditions([peer for peer in partners if peer not in self._informed])
                # A partner that is ahead always counts, because this peer may have to catch up.
                notes_ahead = {
                    peer: notes.newest[peer]
                    for peer in partners
                    if notes.exchange_of(peer) > self.exchange_round
                }
                # A partner with a plan sends conditions before it announces a message.
                is_unplanned = any(
                    local.view.has_announced(peer) and peer not in notes.with_plan
                    for peer in partners
                )
                if is_unplanned or self._sees_history:
                    return notes_ahead
                awaited = [
                    peer
                    for peer in self._without_note(partners)
                    if self._gathering.may_announce(peer, self.exchange_round, began)
                ]
                local.progress.waits.wait_for(awaited, trio.current_time())  # only for the status
                if not awaited:
                    of_exchange = notes.of_exchange(self.exchange_round)
                    return notes_ahead | {
                        peer: of_exchange[peer] for peer in partners if peer in of_exchange
                    }
                with trio.move_on_after(CHECK_S):
                    await local.changed()
        finally:
            local.progress.waits.wait_for((), trio.current_time())  # clears the status

    def _without_note(self, peers: Collection[str]) -> list[str]:
        """Return the peers whose conditions for this exchange may still come. One that misleads
        sends none: it stays in its history until this peer has gone on without it."""
        notes = self._notes
        misleads = self._driver.machine.neighbours.misleads
        possible = [
            peer for peer in peers if peer not in notes.impossible and not misleads(short(peer))
        ]
        return [peer for peer in possible if notes.exchange_of(peer) < self.exchange_round]

    def _states_in(self, notes: dict[str, Conditions]) -> dict[str, MemberState]:
        """Convert the partners' notes and this peer's own, and update the warnings."""
        assert self._own_conditions is not None
        local = self._local
        me = local.overlay.my_id
        notes = {me: self._own_conditions} | notes
        local.progress.time_use.without_kernels = sorted(
            member for member, note in notes.items() if note.lacks_kernels
        )
        members = {*notes, *local.overlay.links}
        states = {member: state_in(note, members) for member, note in notes.items()}
        self._troubles.add(
            unlinked=unlinked_pairs(notes, me=me, overdue=self._overdue_links()),
            wrong_rounds=self._notes.impossible,
            wrong_times=disbelieved(states),
        )
        return states

    def _decide(self, states: Mapping[str, MemberState]) -> Decision:
        """Decide on this exchange and the next turn, unless that exchange is sliced."""
        return decide(
            self._job,
            self._workload,
            states,
            me=self._local.overlay.my_id,
            is_with_all=self._is_with_all,
            rounds_left=max(0, self._last_round - self.exchange_round),
            last=self.decision,
        )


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
