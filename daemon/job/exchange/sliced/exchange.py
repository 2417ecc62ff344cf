"""Exchanges models in slices, within a history that keeps one joint model (`learner.slices`).

A turn, or a leg of it, ends when the machine commits an entry. One that replays an entry has no
steps, and leaves out `encode`. No message leaves from here: `encode` gives the machine the changes,
and the partners fetch them through `transfers`.

`daemon.job.exchange.plans` chooses this way. A peer without a history calls `follow` with its own
turn. It then gets a history in `encode`, or reports a turn of gossip to `on_mixed`.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from daemon.job.exchange.gossip.gathering import Gathering as GossipGathering
from daemon.job.exchange.inbox import STREAM, Gathered, GatheredEntry
from daemon.job.exchange.interface import Averaged, Exchange, History, Setup, Trained
from daemon.job.exchange.measurements.entry_times import EntryTimes
from daemon.job.exchange.measurements.line_rates import LineRates
from daemon.job.exchange.measurements.own_times import OwnTimes
from daemon.job.exchange.measurements.troubles import Troubles
from daemon.job.exchange.sliced.driver import Driver
from daemon.job.exchange.sliced.work import Measured, Worker
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.messages import InHistory, Note
from daemon.job.state.trust import NOT_FINITE
from gossipd.api.metrics import ExchangePlan
from learner.job.forms import MixingRow
from learner.job.plans import UNPLANNED, Turn
from learner.job.sections.plan import MAX_BITS
from learner.job.streaming import Leg
from learner.protocol.channel import Buffer
from learner.protocol.messages import LocalDone
from learner.slices import commands, events
from learner.slices.events import RESULT, STATE
from learner.slices.history import Entry, Head, Report
from learner.slices.machine import GRACE_S
from learner.slices.phases import Gathering, Outside, Resting, Training
from learner.slices.succession import Terms, founded, report_in
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want

log = logging.getLogger("gossipd.train")

NO_MESSAGE = memoryview(bytearray())  # of a turn whose slices have left instead


class SlicedExchange(Exchange, History):
    """The `Exchange` of the turns in a history."""

    lockstep = True
    allowed_messages = AllowedMessages((STREAM, RESULT, STATE), (InHistory,))

    def __init__(
        self,
        setup: Setup,
        terms: Terms,
        *,
        waits: GossipGathering,
        rates: LineRates,
        times: OwnTimes,
        troubles: Troubles,
        unlinked: Callable[[], list[str]],
        wants_whole: Callable[[], bool],
        can_join: Callable[[], bool],
        on_leg: Callable[[int], None],
    ) -> None:
        """`unlinked` lists the members whose links are overdue. `wants_whole` says whether the
        history has to end, because a member cannot take part, and `can_join` whether this peer can.
        `on_leg` gets the first round of each further leg's turn."""
        self._can_join = can_join
        self._on_leg = on_leg
        self._setup = setup
        self._local = setup.local
        self._waits = waits
        self._rates = rates
        self._times = times
        self._troubles = troubles
        self._unlinked = unlinked
        self._wants_whole = wants_whole
        self._driver = Driver(setup, terms, waits, rates)
        self._worker = Worker(setup, self._driver, rates, times, wants_whole=wants_whole)
        self._id_of = self._driver.transfers.id_of
        self._terms = terms
        self._entry_times = EntryTimes(setup.local.overlay, times)
        self._turn = UNPLANNED
        self._leg: Leg | None = None

    @property
    def leg(self) -> Leg | None:
        return self._leg

    @property
    def ends_turn(self) -> bool:
        exchange = self._driver.machine.exchange
        return exchange is None or exchange.head.ends_turn

    @property
    def is_within_turn(self) -> bool:
        exchange = self._driver.machine.exchange
        stream = None if exchange is None else exchange.head.stream
        return stream is not None and stream.position > 0

    def latency_s(self) -> float | None:
        """As in `Report`."""
        can_stream = self._terms.can_stream and self._times.can_stream
        return self._entry_times.latency_s() if can_stream else None

    @property
    def turn(self) -> Turn:
        """UNPLANNED if `before_training` has found no history."""
        return self._turn

    @property
    def next_turn(self) -> Turn:
        """After an entry: the turn that the new head has planned."""
        assert self._driver.machine.head is not None
        return self._driver.machine.head.turn

    @property
    def lead(self) -> int:
        return self.turn.span

    @property
    def is_in_use(self) -> bool:
        """Whether this peer has a history, or has left one in this turn."""
        return not isinstance(self._driver.machine.phase, Outside) or self._driver.work is not None

    @property
    def is_replaying(self) -> bool:
        """Whether this turn only applies an entry that this peer has missed."""
        return isinstance(self._driver.work, events.Commit)

    @property
    def joint_partners(self) -> tuple[str, ...]:
        """The members for whose changes this exchange waits."""
        return tuple(map(self._id_of, sorted(self._driver.machine.expected)))

    @property
    def sees_history(self) -> bool:
        """Whether a neighbour has a history that is not behind this peer."""
        completed = self._local.progress.position.round
        return bool(self._driver.machine.neighbours.to_join(after_round=completed))

    @property
    def catches_up(self) -> bool:
        return self.is_in_use or (self.sees_history and self._can_join())

    @property
    def follows_history(self) -> bool:
        """It may be a neighbour's history, or one that this peer has left only for lack of
        partners."""
        machine = self._driver.machine
        if machine.head is not None and machine.head.is_open:
            return True
        return any(status.is_open for status in machine.neighbours.statuses.values())

    @property
    def is_turn_begun(self) -> bool:
        """Whether a partner has ended its steps for this peer's next entry."""
        machine = self._driver.machine
        statuses = [machine.neighbours.statuses.get(name) for name in machine.expected]
        head = machine.head
        return head is not None and any(
            status and status.head == head.digest and status.has_trained for status in statuses
        )

    # The neighbours.

    def has_gone_on(self, peer: str) -> bool:
        """Whether a neighbour is past this peer's head with whole models."""
        return self._driver.has_gone_on(peer)

    def misleads(self, peer: str) -> bool:
        """Whether a neighbour's status has proved false."""
        return self._driver.machine.neighbours.misleads(short(peer))

    def observe(self) -> None:
        """Look at the neighbours' statuses, and send them this peer's."""
        self._driver.observe()

    def refresh(self) -> None:
        """Call `observe` if this peer or a neighbour has ever had a status."""
        self._driver.refresh()

    def on_note(self, peer: str, note: Note) -> None:
        self._driver.on_note()

    def on_linked(self, peer: str) -> None:
        self._driver.on_linked(peer)

    async def provide(self, peer: str, want: Want) -> Blob:
        return await self._driver.transfers.provide(peer, want)

    # Changes at this peer.

    def quit(self) -> None:
        """Leave the history, if this peer has one."""
        if self.is_in_use:
            self._driver.quit()

    async def take_up_model(self) -> None:
        """An exchange that the loss of a script has interrupted is not taken up again."""
        if not isinstance(self._driver.machine.phase, Resting | Training):
            self.quit()

    def on_model_replaced(self) -> None:
        self._driver.begin_anew()

    def on_rounds_skipped(self, rounds: int) -> None:
        self.quit()

    async def finish_run(self) -> bool:
        self.quit()
        return False

    # The steps of a turn.

    async def before_training(self, number: int) -> bool:
        """Begin the next turn of this peer's history, if it has one."""
        # No announcement tells the neighbours the round of an entry, nor that of the last one.
        if self._driver.machine.head is not None:
            self._local.send_state()
        await self._begin()
        return False

    async def before_leg(self, number: int) -> None:
        await self._begin()
        self._on_leg(number)

    async def _begin(self) -> None:
        driver = self._driver
        self._turn = UNPLANNED
        self._leg = None
        self._worker.measured = Measured()
        if (exchange := driver.machine.exchange) is None:
            return
        self._turn = exchange.head.turn
        self._leg = commands.leg_of(exchange.head, self._setup.job)
        driver.observe()
        driver.handle(events.Begin())
        await self._worker.until(lambda: driver.work is not None)
        if isinstance(driver.work, events.Train):
            driver.work = None

    def follow(self, turn: Turn) -> None:
        """Outside a history, take a turn that was planned otherwise."""
        self._turn = turn

    async def encode(
        self, done: LocalDone, message: Buffer, first_head: Head | None = None
    ) -> Buffer:
        """After the steps, work until this peer's changes are on their way, or the turn is over. A
        peer without a history founds one with `first_head` and the joint state that `done` names,
        or else joins a neighbour's."""
        driver = self._driver
        driver.unlinked = tuple(map(short, self._unlinked()))
        self._compare_heads()
        report = self._report(done)
        if first_head is not None:
            first_head = founded(first_head, state=done.reference_digest)
        elif (
            driver.machine.exchange and done.reference_digest != driver.machine.exchange.head.state
        ):
            log.warning("the learner has lost the joint state of round %d", done.round)
            self._leave()
            return NO_MESSAGE
        driver.observe()
        digest = done.reference_digest
        driver.handle(
            events.Trained(report, done.has_change, done.round, first_head, digest, self._turn.span)
        )
        await self._worker.until(
            lambda: self._is_turn_over() or isinstance(driver.machine.phase, Gathering)
        )
        return NO_MESSAGE

    def _report(self, done: LocalDone) -> Report:
        times = self._times.within(self._times.witness_at(trio.current_time()))
        latency_s = self.latency_s()
        return Report(
            times.steps_s,
            times.work_s,
            times.whole_work_s,
            done.damping,
            follows_plan=done.follows_plan,
            wants_whole=self._wants_whole(),
            lacks_link=bool(self._driver.unlinked),
            speed=self._times.speed,
            latency_s=latency_s,
            max_partners=None if latency_s is None else done.max_partners,
        )

    @asynccontextmanager
    async def gathering(self, trained: Trained) -> AsyncIterator[Gathered]:
        gathered = await self._gather(trained)
        self._compare_heads()
        self._troubles.add(unlinked=self._unlinked_pairs())
        yield self._with_slow(gathered)

    async def _gather(self, trained: Trained) -> Gathered:
        """Work until the turn is over, and describe its entry."""
        driver = self._driver
        exchange = driver.machine.exchange
        judged_changes: list[bytes] = []
        has_judged_changes = trio.Event()

        async def fetch_judged(digest: str) -> None:
            judged_changes.extend(await driver.transfers.changes_of(trained.judged, digest))
            has_judged_changes.set()

        def is_over() -> bool:
            # A streamed turn is completed, or its steps would count as taken alone.
            if driver.work is None and trained.is_run_over() and not self.is_within_turn:
                self._leave()
            return self._is_turn_over()

        judged_scope = trio.CancelScope()
        if trained.judged and exchange is not None:
            self._setup.nursery.start_soon(
                _within, judged_scope, fetch_judged, exchange.head.digest
            )
        try:
            await self._worker.until(is_over, before_taking=trained.finish_side_work)
            work = driver.work
            driver.work = None
            if not isinstance(work, events.Commit):
                return self._described(Gathered(sits_out=True, counts=False))
            is_same = exchange is not None and work.entry.head is exchange.head
            began = trio.current_time()
            if is_same and trained.judged and work.entry.slices_counting(short(trained.judged)):
                await self._await_judged(has_judged_changes)
            judged_s = trio.current_time() - began
            self._worker.measured.waited_s += judged_s
            return self._gathered(work.entry, judged_changes if is_same else [], judged_s)
        finally:
            judged_scope.cancel()

    def on_mixed(self, trained: Trained, averaged: Averaged) -> None:
        if averaged.gathered.entry is None:
            self._on_mixed_outside(trained, averaged)
            return
        entry = averaged.gathered.entry.entry
        mixed = averaged.mixed
        has_steps = not trained.is_idle
        driver = self._driver
        measured = self._worker.measured
        rejected = mixed.rejected  # the reducers of invalid results
        for name in rejected:
            self._local.trust.refuse(self._id_of(name), NOT_FINITE, f"in round {mixed.round}")
        driver.handle(
            commands.applied_event(entry.head, state=mixed.reference_digest, rejected=rejected)
        )
        head = entry.head
        if has_steps:
            self._entry_times.add_work(head, measured.work_s + mixed.seconds)
        # A first exchange also waits for downloads, and a disturbed one for missing members.
        has_all = len(entry.results) == len(head.reducers) and entry.contributors == [*head.members]
        bits = min((member.bits for member in head.members.values()), default=0.0)
        is_typical = has_steps and has_all and not head.is_first
        if is_typical:
            self._entry_times.add_wait(head, bits=bits, waited_s=measured.waited_s)
        if self.is_within_turn:
            return
        self._entry_times.end_turn()
        self._times.on_turn(trio.current_time() - self._times.turn_began, smallest_bytes=0)
        if is_typical and bits == MAX_BITS and not self._setup.job.plan.is_fixed:
            self._setup.nursery.start_soon(self._rates.doubt, self.joint_partners)

    def _on_mixed_outside(self, trained: Trained, averaged: Averaged) -> None:
        """Count a turn without an entry, so that a later history knows this model's training."""
        partners = tuple(map(short, averaged.gathered.received))
        trained_rounds = 0 if trained.is_idle else self._turn.span
        self._driver.handle(events.MixedOutside(partners, averaged.mixed.round, trained_rounds))

    # Internals.

    def _leave(self) -> None:
        self._driver.quit()
        self._driver.work = events.Left()

    def _is_turn_over(self) -> bool:
        return isinstance(self._driver.work, events.Commit | events.Left)

    async def _await_judged(self, has_arrived: trio.Event) -> None:
        """The judged partner's changes are as large as an entry, and began with this exchange."""
        with trio.move_on_after(GRACE_S + self._worker.measured.waited_s):
            await has_arrived.wait()

    def _compare_heads(self) -> None:
        """Report whether neighbours have got the same heads as this peer."""
        machine = self._driver.machine
        comparisons = machine.kept.compare(machine.neighbours.statuses)
        self._troubles.compare(
            {(self._id_of(name), head): is_same for (name, head), is_same in comparisons.items()}
        )

    def _unlinked_pairs(self) -> list[tuple[str, str]]:
        """Return the pairs with a member of this history whose link is overdue."""
        driver = self._driver
        view = self._local.view
        notes = {short(peer): view.history(peer) for peer in view.states()}
        unlinked = {name: note.unlinked for name, note in notes.items() if note is not None}
        unlinked[driver.me] = driver.unlinked
        members = driver.machine.head.members if driver.machine.head else {}
        pairs = {
            (min(first, second), max(first, second))
            for first in unlinked
            for second in unlinked[first]
            if first in members or second in members
        }
        return [(self._id_of(first), self._id_of(second)) for first, second in sorted(pairs)]

    # The description of an entry.

    def _gathered(self, entry: Entry, judged_changes: list[bytes], judged_s: float) -> Gathered:
        me = self._driver.me
        head = entry.head
        shares = entry.shares()
        own_share = shares.pop(me, 0.0)
        weights = {self._id_of(name): share for name, share in shares.items()}
        partners = sorted({*head.members, *shares} - {me})
        plan: ExchangePlan = {
            "bits": head.bits_of(me),
            "rounds": head.turn.span,
            "overlap": head.turn.overlap,
            "slowest": self._id_of(head.slowest) or None,
        }
        if head.stream is not None:
            plan["fragments"] = head.stream.fragments
        gathered = Gathered(
            row=MixingRow(own_share, weights),
            partners=tuple(map(self._id_of, partners)),
            summed=tuple(weights),
            sits_out=me not in entry.contributors,
            plan=plan,
            damping=report_in(entry).damping,
            twins=self._worker.measured.twins,
            entry=GatheredEntry(entry, judged_changes, judged_s),
        )
        return self._described(gathered)

    def _with_slow(self, gathered: Gathered) -> Gathered:
        """Add the neighbours that were left out for their slow connections."""
        left_out = self._local.overlay.links.keys() - gathered.summed
        slow = tuple(sorted(filter(self._waits.is_slow, left_out)))
        partners = tuple(sorted({*gathered.partners, *slow}))
        missing = len(partners) - len(gathered.summed) - len(slow)
        return replace(gathered, partners=partners, missing=missing, slow=slow)

    def _described(self, gathered: Gathered) -> Gathered:
        measured = self._worker.measured
        return replace(gathered, waited_s=measured.waited_s, idle_s=measured.held_s)


async def _within(
    scope: trio.CancelScope, work: Callable[[str], Awaitable[None]], argument: str
) -> None:
    with scope:
        await work(argument)
