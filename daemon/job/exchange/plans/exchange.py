"""Exchanges models in a job that may have a plan: each turn by gossip, or in slices.

`planner` chooses the way, and `conditions` brings it the partners' notes. A run can change its way
after any turn's steps. So both ways always get the neighbours' notes and requests, and gossip also
begins and ends a sliced turn: it keeps track of lost neighbours and slow connections for both.

A round waits for every line of at least MIN_RATE, so a slow line does not reduce a member's weight
in the average.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace

import trio

from daemon.job.exchange.gossip.rounds import RoundExchange
from daemon.job.exchange.inbox import MODEL, Gathered
from daemon.job.exchange.interface import Averaged, Exchange, Setup, Trained
from daemon.job.exchange.measurements.line_rates import PROBE, LineRates
from daemon.job.exchange.measurements.own_times import OwnTimes
from daemon.job.exchange.measurements.troubles import Troubles
from daemon.job.exchange.plans.conditions import ConditionsExchange
from daemon.job.exchange.plans.fetched_models import FetchedModels
from daemon.job.exchange.plans.links_to_all import await_first_links, choose_graph, link_with_all
from daemon.job.exchange.plans.notes import state_in, unlinked_pairs
from daemon.job.exchange.plans.partners import Partners
from daemon.job.exchange.plans.planner import (
    Gossip,
    Kernels,
    Planner,
    Reference,
    Situation,
    Slices,
)
from daemon.job.exchange.sliced.exchange import SlicedExchange
from daemon.job.exchange.sliced.transfers import is_sliced
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.state import waiting
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.messages import Conditions, InHistory, Note
from gossipd.api.metrics import ExchangePlan
from gossipd.messages import Message
from learner.job.forms import ChangesOfCopy
from learner.job.group_plan import Decision
from learner.job.member_state import disbelieved
from learner.job.planning import MIN_MESSAGE_BYTES, NEGLIGIBLE_S
from learner.job.plans import Turn, has_joint_model, workload_of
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
from learner.protocol.shared_memory import ready_to_give
from learner.protocol.slices import FoundHistory, JointStateMoved
from learner.slices.succession import Terms
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want


@dataclass(slots=True)
class _Measured:
    """What one turn has shown so far. Times are in seconds."""

    waited_s: float = 0.0  # for the partners' conditions
    encode_s: float = 0.0
    smallest_bytes: int = 0  # of the messages in its exchange


class PlannedExchange(Exchange):
    """The `Exchange` of sync jobs that may have a plan."""

    lockstep = True
    allowed_messages = (
        RoundExchange.allowed_messages
        + SlicedExchange.allowed_messages
        + AllowedMessages((PROBE,), (Conditions,))
    )

    def __init__(self, setup: Setup) -> None:
        local = setup.local
        configured = setup.configured
        self._setup = setup
        self._local = local
        self._job = setup.job
        workload = workload_of(setup.job, configured.fragment_values, configured.message_bytes)
        terms = Terms(setup.job, workload, configured.fragment_values - configured.buffer_values)
        self._rates = LineRates(local.overlay, run=setup.run, message_bytes=workload.whole_bytes)
        self._times = OwnTimes()
        self._troubles = Troubles(local)
        self._fetched = FetchedModels()
        self._measured = _Measured()
        self._planner = Planner(local.overlay.my_id, terms, resumed_span=configured.resumed_span)
        self._gossip = RoundExchange(setup, self._planner)
        self._partners = Partners(local, self._planner, self._gossip)
        self.history = self._sliced = SlicedExchange(
            setup,
            terms,
            waits=self._gossip.waits,
            rates=self._rates,
            times=self._times,
            troubles=self._troubles,
            unlinked=self._partners.unlinked,
            wants_whole=self._wants_whole,
            can_join=lambda: self._can_join,
            on_leg=self._on_leg,
        )
        self._conditions = ConditionsExchange(
            setup,
            self._planner,
            partners=self._partners,
            waits=self._gossip.waits,
            sliced=self._sliced,
            rates=self._rates,
            times=self._times,
        )

    @property
    def turn(self) -> Turn:
        return self._planner.turn

    @property
    def lead(self) -> int:
        return self._gossip.lead

    @property
    def warning(self) -> Message:
        return self._troubles.warning

    def doubts(self, peer: str) -> bool:
        return self._planner.doubts(peer)

    # Messages and requests from neighbours.

    def on_note(self, peer: str, note: Note) -> None:
        match note:
            case Conditions():
                self._conditions.on_note(peer, note)
            case InHistory():
                self._sliced.on_note(peer, note)
            case _:
                self._gossip.on_note(peer, note)

    def on_linked(self, peer: str) -> None:
        # The conditions come first, or the neighbour would conclude that this peer has no plan.
        self._conditions.send([peer])
        self._sliced.on_linked(peer)
        self._gossip.on_linked(peer)

    def on_lost(self, peer: str) -> None:
        self._gossip.on_lost(peer)
        self._rates.forget(peer)
        self._fetched.forget(peer)
        self._conditions.forget(peer)

    def on_restarted(self, peer: str) -> None:
        self._gossip.on_restarted(peer)
        self._conditions.forget(peer)

    async def provide(self, peer: str, want: Want) -> Blob:
        if want.stream.startswith(PROBE):  # data with which the neighbour measures its line
            return self._rates.provide(want.stream)
        way = self._sliced if is_sliced(want.stream) else self._gossip
        blob = await way.provide(peer, want)
        if want.stream.partition(" ")[0] == MODEL:
            self._fetched.on_given(peer, blob.data)
        return blob

    # Changes at this peer.

    async def prepare(self, last_plan: ExchangePlan | None) -> None:
        """Load the kernels if the run compresses already. Once this peer is ready, it counts for
        `training.min_peers`, and a history would go on while it waits for them."""
        view = self._local.view
        notes = map(view.history, view.states())
        has_compressed = last_plan is not None and last_plan["bits"] > 0
        if has_compressed or any(note and note.status.is_open for note in notes):
            await self._load_kernels()

    async def take_up_model(self) -> None:
        await self._sliced.take_up_model()

    def on_model_replaced(self) -> None:
        self._planner.begin_anew()
        for way in (self._gossip, self._sliced):
            way.on_model_replaced()

    def on_model_fetched(self, donors: Collection[str], model: Buffer) -> None:
        self._fetched.on_taken(donors, model)

    def on_rounds_skipped(self, rounds: int) -> None:
        self._planner.begin_anew()
        for way in (self._gossip, self._sliced):
            way.on_rounds_skipped(rounds)

    async def add_completed(self) -> tuple[str, ...]:
        """See `SpansRounds`."""
        return await self._gossip.add_completed()

    async def finish_run(self) -> bool:
        self._fetched.close()
        await self._sliced.finish_run()
        return await self._gossip.finish_run()

    # The steps of a turn.

    async def before_training(self, number: int) -> bool:
        self._measured = _Measured()
        self._times.begin_turn(trio.current_time())
        await self._begin_turn(number)
        fetches = not self._sliced.catches_up  # in a history, no whole message will be mixed
        have_peers_changed = await self._gossip.begin(number, fetches=fetches, on_lost=self.on_lost)
        self.epoch = self._gossip.epoch
        return have_peers_changed

    def _on_leg(self, number: int) -> None:
        self._measured = _Measured()
        self._planner.follow(number, self._sliced.turn)

    def on_steps_begin(self) -> None:
        """Load the kernels during the steps, while the learner would only wait for the script."""
        may_found = self.turn.is_planned and not self._sliced.is_in_use
        if may_found and self._planner.kernels is Kernels.UNTRIED and self._expects_compression:
            self._setup.nursery.start_soon(self._load_kernels_during_steps)

    async def _begin_turn(self, number: int) -> None:
        planner = self._planner
        # A tiny message is never compressed, but a round still waits for its sender's slow line.
        is_tiny = self._setup.configured.message_bytes < MIN_MESSAGE_BYTES
        is_planned = self._setup.has_plan() and (not is_tiny or self._job.plan.is_fixed)
        await self._arrange_links(number, is_planned=is_planned)
        if is_planned and planner.is_with_all:
            self._sliced.observe()  # also tells the neighbours whom this peer has blocked
        await self._sliced.before_training(number)
        if self._sliced.turn.is_planned:
            planner.follow(number, self._sliced.turn)
            return
        partners = self._partners.near()
        planner.begin(number, is_planned=is_planned, partners=partners, last_round=self._last_round)
        if not planner.turn.is_planned:
            self._sliced.quit()
            return
        self._sliced.follow(planner.turn)
        await self._measure_lines()
        if planner.reference is not None:
            self._conditions.publish(planner.reference)

    async def _arrange_links(self, number: int, *, is_planned: bool) -> None:
        """Link with all members if they exchange with all, and wait for each link's line."""
        setup = self._setup
        local = self._local
        has_plan = setup.has_plan()
        owners = len(local.overlay.graph.learners())
        is_with_all = has_joint_model(self._job, owners, setup.max_owners())
        self._planner.is_with_all = is_with_all
        mixes_with_all = setup.mixes_with_all()
        needs_links = (is_planned or mixes_with_all) and is_with_all
        await link_with_all(local, self._job, is_wanted=needs_links)
        if is_planned and is_with_all and number == 1 and not self.turn.is_planned:
            await await_first_links(local)
        if mixes_with_all:
            choose_graph(local, self._job, max_owners=setup.max_owners())
        # All links share this peer's line, so each transfer needs only a fraction of MIN_RATE.
        shared_rate = waiting.MIN_RATE / max(1, len(local.overlay.links))
        self._gossip.waits.waits_for_all = waiting.WaitsForAll(shared_rate) if has_plan else None

    async def encode(self, done: LocalDone, message: Buffer) -> Buffer:
        """Agree with the partners on the way, and encode the turn's result for it."""
        planner = self._planner
        if not planner.turn.is_planned:
            return message
        rounds = (
            done.steps / self._job.training.local_steps if self._sliced.leg else planner.turn.span
        )
        self._times.on_steps(done, rounds)
        way = Slices() if self._sliced.is_in_use else await self._choose_way(done)
        if isinstance(way, Slices):
            planner.on_contributed(way, completed=self._local.progress.position.round)
            if not self._sliced.is_in_use:
                done = await self._make_joint_state(done, founds=way.first_head is not None)
            return await self._sliced.encode(done, message, way.first_head)

        decision = way.decision
        number = planner.exchange_round
        is_last = number == self._last_round
        me = self._local.overlay.my_id
        command = Encode(number, decision.form, decision.bits, is_last, sender=me)
        encoded, message = await self._setup.learner.call(command, Encoded)
        planner.on_encoded(replace(decision, form=encoded.form))  # the form that it really has
        self._measured.encode_s = encoded.seconds
        return message

    async def _make_joint_state(self, done: LocalDone, *, founds: bool) -> LocalDone:
        """Let the learner make the state with which this peer `founds` a history, and return `done`
        with its digest. A partner may have founded one with the same fetched model already."""
        model = self._fetched.take_for(self._partners.near())
        if not done.has_change:  # nothing would carry what this peer has trained since
            model = None
        if model is None and not founds:
            return done
        payload = []
        if model is not None:
            with suppress(OSError):  # without room, a partner has to download the joint state
                payload = [await trio.to_thread.run_sync(ready_to_give, model, self._setup.scratch)]
        state, _ = await self._setup.learner.call(FoundHistory(), JointStateMoved, payload)
        return replace(done, reference_digest=state.digest)

    async def _choose_way(self, done: LocalDone) -> Gossip | Slices:
        planner = self._planner
        began = trio.current_time()
        if planner.reference is None:  # the conditions could not be sent before the steps
            await self._measure_lines()  # of partners that have come during the steps
            reference = Reference(done.reference_digest, done.copy_names)
            planner.on_reference(reference)
            self._conditions.publish(reference)
        situation = self._situation(await self._conditions.gather())
        self._measured.waited_s = trio.current_time() - began
        while (way := planner.choose(situation)) is None:
            await self._load_kernels()
        return way

    @asynccontextmanager
    async def gathering(self, trained: Trained) -> AsyncIterator[Gathered]:
        is_sliced_turn = self._sliced.is_in_use
        if is_sliced_turn:
            self._gossip.withdraw_messages()
        way = self._sliced if is_sliced_turn else self._gossip
        async with way.gathering(trained) as gathered:
            if not is_sliced_turn and self.turn.is_planned:
                self._measure_transfers(trained, gathered)
            yield replace(gathered, waited_s=gathered.waited_s + self._measured.waited_s)

    def on_mixed(self, trained: Trained, averaged: Averaged) -> None:
        gathered = averaged.gathered
        mixed = averaged.mixed
        self._gossip.on_mixed(trained, averaged)
        if gathered.models:
            self._fetched.clear()
        if not self.turn.is_planned:
            return
        self._sliced.on_mixed(trained, averaged)
        after_slices = None
        if gathered.entry is not None:
            after_slices = self._sliced.next_turn
        elif not trained.message:  # it has left its history in this turn
            after_slices = Turn()
        self._planner.on_mixed(
            mixed.round,
            Reference(mixed.reference_digest, mixed.copy_names),
            mixed_with=(*gathered.received, *gathered.summed),
            after_slices=after_slices,
        )
        if after_slices is None:
            self._record_times(self._planner.decision, mixed_s=mixed.seconds)

    # What the planner is told.

    @property
    def _last_round(self) -> int:
        """The run's last round: that of the job, unless the peers agree to end early."""
        return self._local.progress.ending.last_round or self._job.training.rounds

    @property
    def _can_join(self) -> bool:
        return self._planner.can_join(has_plan=self._setup.has_plan())

    def _wants_whole(self) -> bool:
        """Whether a member that trains cannot take part in this peer's history."""
        if not self._can_join or self._partners.is_any_blocked():
            return True
        return any(
            self._sliced.has_gone_on(peer) or self._planner.notes.lacks_kernels(peer)
            for peer in self._partners.training()
        )

    def _situation(self, notes: Mapping[str, Conditions]) -> Situation:
        """Convert the partners' notes and this peer's own, and update the warnings."""
        local = self._local
        planner = self._planner
        me = local.overlay.my_id
        assert planner.notes.own is not None
        notes = {me: planner.notes.own, **notes}
        local.progress.time_use.without_kernels = sorted(
            member for member, note in notes.items() if note.lacks_kernels
        )
        members = {*notes, *local.overlay.links}
        states = {member: state_in(note, members) for member, note in notes.items()}
        self._troubles.add(
            unlinked=unlinked_pairs(notes, me=me, overdue=self._partners.unlinked()),
            wrong_rounds=planner.notes.impossible,
            wrong_times=disbelieved(states),
        )
        return Situation(
            states,
            completed=local.progress.position.round,
            last_round=self._last_round,
            training=local.progress.position.training,
            has_plan=self._setup.has_plan(),
            sees_history=self._sliced.sees_history,
            is_announced=any(local.view.announced(peer, planner.exchange_round) for peer in states),
        )

    @property
    def _expects_compression(self) -> bool:
        """Whether this peer's own measurements suggest that a script's plan will compress."""
        whole_s = self._setup.configured.message_bytes / min(self._rates.known(), default=math.inf)
        is_slow = whole_s > NEGLIGIBLE_S and not self._job.plan.is_fixed
        return self._job.trains_script and (is_slow or self._job.plan.bits > 0)

    async def _load_kernels_during_steps(self) -> None:
        with suppress(LearnerDied):  # the turn reports that
            await self._load_kernels()

    async def _load_kernels(self) -> None:
        """If the learner cannot compress, the script and the next conditions say so."""
        try:
            await self._setup.learner.call(LoadKernels(), KernelsLoaded)
        except LearnerFailed as error:
            self._planner.kernels = Kernels.MISSING
            await self._setup.learner.call(TellScript("say", str(error)), ScriptTold)
        else:
            self._planner.kernels = Kernels.LOADED

    async def _measure_lines(self) -> None:
        """Probe the lines without a rate, if a plan has to be chosen. A history has one already."""
        if not self._job.plan.is_fixed and not self._sliced.sees_history:
            await self._rates.probe(self._partners.near())

    def _measure_transfers(self, trained: Trained, gathered: Gathered) -> None:
        assert trained.message is not None
        sizes = {peer: len(message.vectors) for peer, message in gathered.received.items()}
        for peer, size_bytes in sizes.items():
            if (seconds := self._gossip.transfer_s(peer)) is not None:
                self._rates.add(peer, size_bytes, seconds)
        if sizes:
            self._measured.smallest_bytes = min(len(trained.message.message), *sizes.values())

    def _record_times(self, decision: Decision, *, mixed_s: float) -> None:
        measured = self._measured
        is_compressed = isinstance(decision.form, ChangesOfCopy)
        self._times.on_work(measured.encode_s + mixed_s, is_compressed=is_compressed)
        self._times.on_turn(trio.current_time() - self._times.turn_began, measured.smallest_bytes)
