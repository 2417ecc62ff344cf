"""Measures what a plan needs, and exchanges that with the partners of a sync job.

Theory of operation. Members with a joint model are all linked. Before each exchange, each sends the
others its `Conditions`. From these notes all find the same form of the messages, and the same next
turn (`learner.job.group_plan`). The messages then travel as in any sync round. An exchange has the
number of its turn's last round. For example, a turn with span 4 that begins with round 9 ends with
exchange 12. In a large network, or one with a named topology, the same happens among neighbours.

Rules kept here:
- a note is sent when a turn begins, so that it travels during the steps. If the joint model's
  digest is not known yet then, the note is sent after the steps;
- only messages whose form fits are mixed. What a lost exchange leaves unsent is sent later;
- a member that is out of step, as after a join, ends its turn with the others' next exchange. If it
  lacks their joint model, it becomes an entrant, and fetches the *joint state*: that model with the
  algorithm's history;
- a round waits for every line of at least MIN_RATE, so a slow line does not reduce a member's
  weight in the average;
- with a partner that plans nothing, such as an older release, all rounds run as without a plan.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial

import trio

from daemon.job.exchange.gathering import CHECK_S, Gathering
from daemon.job.exchange.inbox import Received
from daemon.job.exchange.interface import Setup, Trained
from daemon.job.exchange.joint_states import JointStates
from daemon.job.exchange.line_rates import LineRates
from daemon.job.exchange.links_to_all import (
    await_first_links,
    choose_graph,
    link_with_all,
    overdue_links,
)
from daemon.job.exchange.own_times import OwnTimes
from daemon.job.exchange.partner_notes import PartnerNotes, state_in, unlinked_pairs
from daemon.job.exchange.pauses import Pauses
from daemon.job.exchange.troubles import Troubles
from daemon.job.life import State
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state.messages import Conditions
from daemon.job.state.neighbours import tolerated_lead
from daemon.job.state.waiting import MIN_RATE, WaitsForAll
from gossipd.api.metrics import ExchangePlan
from gossipd.messages import Message
from learner.job.agreement import Agreement, History
from learner.job.forms import ChangesOfJoint, Compressed, Whole, form_in
from learner.job.group_plan import Decision, decide, group_digest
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
from learner.job.sections.plan import OUTER_RULE_SINCE, PLANS_SINCE
from learner.protocol.channel import Buffer
from learner.protocol.messages import (
    Encode,
    Encoded,
    KernelsLoaded,
    LoadKernels,
    LocalDone,
    Mixed,
    ScriptTold,
    TakeJointState,
    TellScript,
)
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob, FetchFailed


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
        self.rates = LineRates(setup.local.overlay, run=setup.run, message_bytes=size)
        self.turn = UNPLANNED
        self.exchange_round = 0  # the last round of a planned turn, or 0
        # The first turn covers the rounds whose steps a checkpoint has not mixed yet.
        self.decision = Decision(next_turn=Turn(configured.resumed_span))
        self.waited_s = 0.0  # for the partners' conditions and a joint state, in this turn
        self.pauses = Pauses(setup.local, setup.job.peers_needed)
        self._notes = PartnerNotes(setup.local, run=setup.run, rounds=setup.job.training.rounds)
        self._history = History(configured.round)  # who has mixed with this peer, and who entered
        self._states = JointStates(setup, min_rate=MIN_RATE)
        self._troubles = Troubles(setup.local)  # warns of members that keep disturbing the plan
        self._times = OwnTimes()
        self._is_with_all = True  # false if only neighbours in the graph exchange
        self._own_conditions: Conditions | None = None  # as they were sent last
        self._informed: set[str] = set()  # the neighbours to which those were sent
        self._mixed_with: Collection[str] = ()  # in the last exchange
        self._turn_began = 0.0
        # True if the model was copied from a neighbour after the run's start, and so is outdated
        # already. It then gets no digest. Otherwise several joiners with the same copy could
        # outvote the members that have trained on, and become the holders.
        self._is_copied = False
        # The digest of the joint model: '' if there is none, None while only the learner knows it.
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
        """After `encode`: the linked members with which this peer makes the next joint model."""
        links = self._local.overlay.links
        return tuple(peer for peer in self.decision.partners or () if peer in links)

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
    def _last_joint_partners(self) -> Collection[str]:
        """The partners with which the last exchange has made a joint model."""
        return self._mixed_with if self.joint_partners else ()

    @property
    def is_turn_begun(self) -> bool:
        """Whether a partner that has this peer's joint model has begun the next turn."""
        completed = self._local.progress.position.round
        notes = [self._notes.newest.get(peer) for peer in self._last_joint_partners]
        return any(note is not None and note.round - note.span == completed for note in notes)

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

    def forget(self, peer: str) -> None:
        """Forget the conditions of a neighbour that is gone or has restarted."""
        self._notes.forget(peer)
        state = self._local.view.state(peer)
        if state is not None and state.life is State.STARTING:
            self._notes.with_plan.discard(peer)
            self._history.on_restarted(peer)
            self.send_conditions([peer])  # so that its first turn is in step

    def begin_anew(self) -> None:
        """Forget the last decision and the reference, because this peer's round has jumped."""
        self.decision = Decision()
        self.exchange_round = 0
        self._reference_digest = None
        self._own_conditions = None
        self._mixed_with = ()

    def on_model_replaced(self) -> None:
        """Like `begin_anew`, with another model."""
        self.begin_anew()
        self._is_copied = self._local.progress.position.round > 0
        self._history.on_model_replaced(self._local.progress.position.round)

    async def give_state(self, peer: str, number: int) -> Blob:
        """Return the joint state for an entrant of exchange `number`. Raises FetchFailed."""
        own = self._own_conditions
        if own is None or own.round != number:
            raise FetchFailed(f"this peer does not head for exchange {number}")
        if short(peer) not in own.partners or short(peer) in own.refused:
            raise FetchFailed(f"you are no partner in exchange {number}")
        return await self._states.give(own.base, number)  # `base` is the joint model's digest

    # The steps of a turn.

    async def begin(self, number: int) -> None:
        """Begin the turn whose first round is `number`."""
        if not self._may_have_plan:
            return
        self.pauses.begin_turn()
        self._turn_began = trio.current_time()
        has_plan = self._setup.has_plan()
        self._is_with_all = has_joint_model(self._job, len(self._local.overlay.graph.learners()))
        # A tiny message is never compressed, but a round still waits for its sender's slow line.
        size = self._workload.whole_bytes
        is_planned = has_plan and (size >= MIN_MESSAGE_BYTES or self._job.plan.is_fixed)
        mixes_with_all = self._setup.mixes_with_all()
        needs_links = (is_planned or mixes_with_all) and self._is_with_all
        await link_with_all(self._local, self._job, is_wanted=needs_links)
        if is_planned and needs_links and number == 1 and not self.turn.is_planned:
            await await_first_links(self._local)
        if mixes_with_all:
            choose_graph(self._local, self._job)
        # All links share this peer's line, so each transfer needs only a fraction of MIN_RATE.
        shared_rate = MIN_RATE / max(1, len(self._local.overlay.links))
        waits_for_all = has_plan and self._all_speak(PLANS_SINCE)
        self._gathering.waits_for_all = WaitsForAll(shared_rate) if waits_for_all else None
        # `Turn()` is one round without overlap. Any other turn was agreed in the last exchange, and
        # is taken even without a plan.
        turn = self.decision.next_turn
        if not is_planned and turn == Turn():
            self.turn = UNPLANNED
            self.waited_s = 0.0
            self.begin_anew()
            return

        # A peer that was not in the last exchange adopts the others' turn.
        if not self._mixed_with and self._is_with_all and self._workload.can_span:
            turn = self._turn_of_others(number) or turn
        self.turn = replace(turn, span=max(1, min(turn.span, self._last_round - number + 1)))
        self.exchange_round = number + self.turn.span - 1
        # Measure the lines if a plan has to be chosen. Releases before OUTER_RULE_SINCE cannot plan
        # with this one.
        if (
            not self._job.plan.is_fixed
            and self._all_speak(OUTER_RULE_SINCE)
            and not self._has_holders()
        ):
            await self.rates.probe(self._partners())
        if self._reference_digest is not None:
            self._publish_conditions(self._reference_digest)

    def _has_holders(self) -> bool:
        """Whether partners already send changes of a joint model. They have a plan then, so this
        peer need not measure its lines, which could cost more than fetching the joint state."""
        forms = (form_in(self._local.view.newest_form(peer)) for peer in self._partners())
        return any(isinstance(form, ChangesOfJoint) for form in forms)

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
        this peer's message in that form. Raises LearnerFailed, LearnerDied.
        """
        if not self.turn.is_planned:
            return message
        began = trio.current_time()
        self._follows_plan = done.follows_plan
        self._times.on_steps(done, self.turn.span)
        if self._reference_digest is None:  # `begin` could not send the conditions yet
            self._copy_names = done.copy_names
            self._publish_conditions("" if self._is_copied else done.reference_digest)
        self._is_copied = False
        decision = self._decide(await self._await_conditions())
        self.waited_s = trio.current_time() - began

        if decision.needs_kernels(is_with_all=self._is_with_all) and not await self._load_kernels():
            decision = decision.as_plain_gossip()  # this peer sends a whole message
        me = self._local.overlay.my_id
        agreement = decision.agreement
        if agreement and me in agreement.entrants and not await self._enter(agreement):
            decision = decision.sitting_out()  # this peer exchanges nothing
        if agreement and decision.sits_out:  # stay in step with the holders
            await self._gathering.await_announcements(agreement.holders, self.exchange_round)

        is_last = self.exchange_round == self._last_round
        command = Encode(self.exchange_round, decision.form, decision.bits, is_last, sender=me)
        encoded, message = await self._setup.learner.call(command, Encoded)
        self.decision = replace(decision, form=encoded.form)  # the form that was really encoded
        self._encode_s = encoded.seconds
        self._reference_digest = None  # the mixing will change the joint model
        return message

    async def _enter(self, agreement: Agreement) -> bool:
        """Fetch the joint state, from the quickest holder first. Returns whether it has arrived."""
        began = trio.current_time()
        rates = self.rates.of(agreement.holders)
        holders = sorted(agreement.holders, key=lambda peer: (-rates.get(peer, 0.0), peer))
        # The fraction of its own model that this peer keeps; 0 unless the network was split.
        share = self._history.own_share(holders, round=self._local.progress.position.round)
        command = TakeJointState(agreement.digest, share)
        try:
            return await self._states.take(command, holders, self.exchange_round)
        except trio.TooSlowError:
            self._gathering.mark_slow(holders, self.exchange_round)
            return False
        finally:
            self.waited_s += trio.current_time() - began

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

    def on_mixed(self, mixed: Mixed, trained: Trained, received: Mapping[str, Received]) -> None:
        """Keep what the next conditions say about this exchange."""
        if not self.turn.is_planned:
            return
        assert trained.message is not None
        is_compressed = isinstance(self.decision.form, Compressed)
        self._times.on_work(self._encode_s + mixed.seconds, is_compressed=is_compressed)
        smallest_bytes = min((len(message.vectors) for message in received.values()), default=0)
        self._times.on_turn(
            trio.current_time() - self._turn_began,
            min(smallest_bytes, len(trained.message.message)),
        )
        self._mixed_with = tuple(received)
        self._history.after_exchange(
            self.decision.agreement,
            round=trained.round,
            trained_rounds=0 if trained.is_idle else self.turn.span,
            in_reach=self._training_within(math.inf),
            mixed=received,
        )
        self._notes.end_turn(trained.round)
        self._reference_digest = mixed.reference_digest
        self._copy_names = mixed.copy_names

    # The partners and their conditions.

    @property
    def _last_round(self) -> int:
        """The run's last round: that of the job, unless the peers agree to end early."""
        return self._local.progress.ending.last_round or self._job.training.rounds

    def _partners(self) -> list[str]:
        """List the members whose rounds are near enough to plan with."""
        # A member that lacks the joint model may be one turn behind, and this peer's view of its
        # round may be another turn old. So the limit is wider with a joint model.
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

    def _all_speak(self, version: int) -> bool:
        overlay = self._local.overlay
        return all(overlay.version_of(peer) >= version for peer in self._partners())

    def _publish_conditions(self, reference_digest: str) -> None:
        me = self._local.overlay.my_id
        partners = self._partners()
        # `witness` has the longest time and the lowest rate of this peer's recent turns. Partners
        # do not believe measurements beyond these limits, so times and rates are clipped to them.
        witness = self._times.witness(trio.current_time() - self._turn_began)
        times = self._times.within(witness)
        rates = self.rates.of(partners)
        # The members that may not fetch the joint state in this exchange.
        refused = self._history.refused(is_last=self.exchange_round == self._last_round)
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
            refused=tuple(map(short, sorted(refused | self._notes.impossible))),
            unlinked=tuple(map(short, self._overdue_links())),
            max_s=witness.max_s,
            min_rate=witness.min_rate,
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
            may_train = peer in learners and not local.ignores(peer)
            if may_train and local.overlay.version_of(peer) >= OUTER_RULE_SINCE:
                local.send(peer, self._own_conditions)
                self._informed.add(peer)
            else:
                # Its link may be new, so send them again once it has become a partner.
                self._informed.discard(peer)

    async def _await_conditions(self) -> dict[str, Conditions]:
        """Wait for the partners' conditions, and return those to plan with. If a partner works
        without a plan, return only those of partners that are ahead."""
        local = self._local
        notes = self._notes
        began = trio.current_time()
        try:
            while True:
                partners = self._partners()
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
                if is_unplanned or not self._all_speak(OUTER_RULE_SINCE):
                    return notes_ahead
                awaited = [
                    peer
                    for peer in self._without_note(partners)
                    if self._gathering.may_announce(peer, self.exchange_round, began)
                ]
                local.progress.waits.wait_for(awaited, trio.current_time())  # only for the status
                # Wait for partners that still train, and then for paused ones. `pauses.wait`
                # returns False if there is none.
                if awaited:
                    with trio.move_on_after(CHECK_S):
                        await local.changed()
                elif not await self.pauses.wait(
                    partial(self._without_note, self._last_joint_partners)
                ):
                    return notes_ahead | self._notes_to_plan_with(partners)
        finally:
            local.progress.waits.wait_for((), trio.current_time())  # clears the status

    def _without_note(self, peers: Collection[str]) -> list[str]:
        """Return the peers whose conditions for this exchange may still come."""
        notes = self._notes
        possible = [peer for peer in peers if peer not in notes.impossible]
        return [peer for peer in possible if notes.exchange_of(peer) < self.exchange_round]

    def _notes_to_plan_with(self, partners: Collection[str]) -> dict[str, Conditions]:
        """Return the notes for this exchange, from `partners` and from the last exchange's members.

        All members must plan from the same notes, although they decide at different moments. So a
        member's note counts even if that member has stopped during this turn.
        """
        members = {*partners, *self._last_joint_partners}
        notes = self._notes.of_exchange(self.exchange_round)
        return {peer: note for peer, note in notes.items() if peer in members}

    def _decide(self, notes: dict[str, Conditions]) -> Decision:
        """Decide on this exchange and the next turn, and update the warning about troubles."""
        assert self._own_conditions is not None
        local = self._local
        me = local.overlay.my_id
        notes = {me: self._own_conditions} | notes
        local.progress.time_use.without_kernels = sorted(
            member for member, note in notes.items() if note.lacks_kernels
        )
        members = {*notes, *local.overlay.links}
        decision = decide(
            self._job,
            self._workload,
            {member: state_in(note, members) for member, note in notes.items()},
            me=me,
            is_with_all=self._is_with_all,
            rounds_left=max(0, self._last_round - self.exchange_round),
            last=self.decision,
        )
        pairs = unlinked_pairs(notes, me=me, overdue=self._overdue_links())
        self._troubles.add(
            decision,
            training=self._notes.take_recent_senders(),
            wrong_rounds=self._notes.impossible,
            unlinked=pairs,
        )
        local.progress.time_use.trouble = str(self.warning)
        return decision
