"""Takes a turn within a history: carries out the machine's work, until that commits an entry.

A turn calls `begin`, `contribute`, `gather` and `on_mixed`. A turn that replays an entry has no
steps, and leaves out `contribute`. A peer without a history calls `contribute` to get one.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace

import trio
from msgspec.structs import replace as replace_fields

from daemon.job.exchange.inbox import Gathered, GatheredEntry
from daemon.job.exchange.interface import Setup, Trained
from daemon.job.exchange.plans.line_rates import LineRates
from daemon.job.exchange.plans.own_times import OwnTimes
from daemon.job.exchange.sliced.driver import Driver
from daemon.job.life import Activity, State
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state.status_keeper import Scope
from daemon.job.state.trust import NOT_FINITE
from gossipd.api.metrics import ExchangePlan
from learner.job.forms import MixingRow
from learner.job.plans import Turn
from learner.job.sections.plan import MAX_BITS
from learner.protocol.messages import LocalDone, Mixed
from learner.protocol.slices import FoundHistory, JointStateMoved, SliceReduced, SlicesEncoded
from learner.slices import commands, events
from learner.slices.history import Change, Entry, Head, Report
from learner.slices.machine import GRACE_S
from learner.slices.phases import Downloading, Gathering, Outside, Resting, Taking, Training
from learner.slices.succession import founded, report_in
from overlay.identity.ids import short

log = logging.getLogger("gossipd.train")

FIRST_BYTES = 4096  # two changes are compared here first, because whole views compare slowly


@dataclass(slots=True)
class _Measured:
    """What one turn has shown so far. Times are in seconds."""

    began: float = field(default_factory=trio.current_time)
    work_s: float = 0.0  # the learner's, for encoding and reducing
    waited_s: float = 0.0
    held_s: float = 0.0  # the wait during a pause
    twins: tuple[str, ...] = ()


class SlicedTurns:
    """The turns of one run. The methods raise LearnerFailed and LearnerDied."""

    def __init__(
        self,
        setup: Setup,
        driver: Driver,
        rates: LineRates,
        times: OwnTimes,
        *,
        wants_whole: Callable[[], bool],
    ) -> None:
        """`wants_whole` says whether the history has to end, because a member cannot take part."""
        self._wants_whole = wants_whole
        self._setup = setup
        self._local = setup.local
        self._driver = driver
        self._id_of = driver.transfers.id_of
        self._rates = rates
        self._times = times
        self._measured = _Measured()

    @property
    def is_in_use(self) -> bool:
        """Whether this peer has a history, or has left one in this turn."""
        return not isinstance(self._driver.machine.phase, Outside) or self._driver.work is not None

    @property
    def is_replaying(self) -> bool:
        """After `begin`: whether this turn only applies an entry that this peer has missed."""
        return isinstance(self._driver.work, events.Commit)

    @property
    def partners(self) -> tuple[str, ...]:
        """The members for whose changes this exchange waits."""
        return tuple(map(self._id_of, sorted(self._driver.machine.expected)))

    @property
    def is_before_exchange(self) -> bool:
        """Whether this peer has a history, and has sent nothing for its next entry."""
        return isinstance(self._driver.machine.phase, Resting | Training)

    @property
    def is_awaited(self) -> bool:
        """Whether a partner has ended its steps for this peer's next entry."""
        machine = self._driver.machine
        statuses = [machine.neighbours.statuses.get(name) for name in machine.expected]
        head = machine.head
        return head is not None and any(
            status and status.head == head.digest and status.has_trained for status in statuses
        )

    def comparisons(self) -> dict[tuple[str, str], bool]:
        """Say whether neighbours have got the same heads as this peer, by their id and the head."""
        machine = self._driver.machine
        comparisons = machine.kept.compare(machine.neighbours.statuses)
        return {(self._id_of(name), head): is_same for (name, head), is_same in comparisons.items()}

    def unlinked_pairs(self) -> list[tuple[str, str]]:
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

    async def begin(self) -> Turn | None:
        """Return the next turn of this peer's history; None if it has none."""
        driver = self._driver
        self._measured = _Measured()
        # No announcement tells the neighbours the round of an entry, nor that of the last one.
        if driver.machine.head is not None:
            self._local.send_state()
        if (exchange := driver.machine.exchange) is None:
            return None
        driver.observe()
        driver.handle(events.Begin())
        await self._work_until(lambda: driver.work is not None)
        if isinstance(driver.work, events.Train):
            driver.work = None
        return exchange.head.turn

    async def contribute(
        self, report: Report, done: LocalDone, *, span: int, first_head: Head | None
    ) -> None:
        """After the steps, work until this peer's changes are on their way, or the turn is over. A
        peer without a history founds one with `first_head`, or else joins a neighbour's."""
        driver = self._driver
        if first_head is not None:
            state, _ = await self._setup.learner.call(FoundHistory(), JointStateMoved)
            first_head = founded(first_head, state=state.digest)
        elif (
            driver.machine.exchange and done.reference_digest != driver.machine.exchange.head.state
        ):
            log.warning("the learner has lost the joint state of round %d", done.round)
            self._leave()
            return
        driver.observe()
        digest = done.reference_digest
        driver.handle(
            events.Trained(report, bool(done.steps), done.round, first_head, digest, span)
        )
        await self._work_until(
            lambda: self._is_turn_over() or isinstance(driver.machine.phase, Gathering)
        )

    async def gather(self, trained: Trained) -> Gathered:
        """Work until the turn is over, and describe its entry."""
        driver = self._driver
        exchange = driver.machine.exchange
        judged_changes: list[bytes] = []
        has_judged_changes = trio.Event()

        async def fetch_judged(digest: str) -> None:
            judged_changes.extend(await driver.transfers.changes_of(trained.judged, digest))
            has_judged_changes.set()

        def is_over() -> bool:
            if driver.work is None and trained.is_run_over():
                self._leave()
            return self._is_turn_over()

        judged_scope = trio.CancelScope()
        if trained.judged and exchange is not None:
            self._setup.nursery.start_soon(
                _within, judged_scope, fetch_judged, exchange.head.digest
            )
        try:
            await self._work_until(is_over, before_taking=trained.finish_side_work)
            work = driver.work
            driver.work = None
            if not isinstance(work, events.Commit):
                return self._described(Gathered(sits_out=True, counts=False))
            is_same = exchange is not None and work.entry.head is exchange.head
            began = trio.current_time()
            if is_same and trained.judged and work.entry.slices_counting(short(trained.judged)):
                await self._await_judged(has_judged_changes)
            judged_s = trio.current_time() - began
            self._measured.waited_s += judged_s
            return self._gathered(work.entry, judged_changes if is_same else [], judged_s)
        finally:
            judged_scope.cancel()

    def on_mixed(self, entry: Entry, mixed: Mixed, *, has_steps: bool) -> Head:
        """Complete the turn, and return the new head."""
        driver = self._driver
        measured = self._measured
        rejected = mixed.rejected  # the reducers of invalid results
        for name in rejected:
            self._local.trust.refuse(self._id_of(name), NOT_FINITE, f"in round {mixed.round}")
        driver.handle(
            commands.applied_event(entry.head, state=mixed.reference_digest, rejected=rejected)
        )
        if has_steps:
            self._times.on_work(measured.work_s + mixed.seconds, is_compressed=True)
        # A first exchange also waits for downloads, and a disturbed one for missing members.
        head = entry.head
        has_all = len(entry.results) == len(head.reducers) and entry.contributors == [*head.members]
        if has_steps and has_all and not head.is_first:
            bits = min(member.bits for member in head.members.values())
            self._times.on_sliced(bits=bits, waited_s=measured.waited_s)
            if bits == MAX_BITS and not self._setup.job.plan.is_fixed:
                self._setup.nursery.start_soon(self._rates.doubt, self.partners)
        self._times.on_turn(trio.current_time() - measured.began, smallest_bytes=0)
        assert driver.machine.head is not None
        return driver.machine.head

    # The machine's work.

    def _leave(self) -> None:
        self._driver.quit()
        self._driver.work = events.Left()

    def _is_turn_over(self) -> bool:
        return isinstance(self._driver.work, events.Commit | events.Left)

    async def _work_until(
        self,
        is_done: Callable[[], bool],
        *,
        before_taking: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
    ) -> None:
        driver = self._driver
        local = self._local
        measured = self._measured
        with local.doing(None) as status:
            while not is_done():
                work = driver.work
                began = trio.current_time()
                if work is None:
                    is_held = self._show_wait(status)
                    await driver.next_phase()
                    if is_held:
                        measured.held_s += trio.current_time() - began
                    else:
                        measured.waited_s += trio.current_time() - began
                    continue
                driver.work = None
                if isinstance(work, events.Take):
                    await before_taking()
                driver.handle(await self._perform(work))
        local.progress.waits.wait_for((), trio.current_time())

    def _show_wait(self, status: Scope) -> bool:
        """Show the owner what this peer waits for. Returns whether a pause holds the exchange."""
        local = self._local
        machine = self._driver.machine
        phase = machine.phase
        statuses = machine.neighbours.statuses
        is_held = machine.neighbours.observed.is_held
        training = [
            self._id_of(name)
            for name in machine.expected
            if name in statuses and not statuses[name].has_trained
        ]
        local.progress.waits.wait_for(() if is_held else training, trio.current_time())
        if is_held and local.pause:
            status.hold(local.pause)
        elif is_held:
            states = local.view.states()
            paused = [peer for peer in states if states[peer].life is State.PAUSED]
            status.change(
                Activity(State.WAITING, f"training is paused at {local.names_of(paused)}")
            )
        elif isinstance(phase, Downloading | Taking):
            donor = (phase.download if isinstance(phase, Taking) else phase).donor
            reason = f"fetching the joint model from {local.name_of(self._id_of(donor))}"
            status.change(Activity(State.TRAINING, reason))
        elif machine.exchange is not None and not machine.neighbours.observed.working:
            others = map(self._id_of, machine.exchange.head.members.keys() - {self._driver.me})
            status.change(
                Activity(State.WAITING, f"the exchange waits for {local.names_of(others)}")
            )
        else:
            status.change(None)
        return is_held

    async def _perform(self, work: events.Work) -> events.Event:
        learner = self._setup.learner
        match work:
            case events.Encode():
                command = commands.encode_command(work, self._setup.job, me=self._driver.me)
                encoded, payload = await learner.call(command, SlicesEncoded)
                self._measured.work_s += encoded.seconds
                return commands.encoded_event(encoded, payload)
            case events.Reduce():
                return await self._reduce(work)
            case events.Take():
                try:
                    await learner.call(
                        commands.take_command(work), JointStateMoved, [work.state.payload]
                    )
                except LearnerFailed as error:
                    if error.kind != "layout":
                        raise
                    return events.Taken(is_valid=False)
                return events.Taken(is_valid=True)
        raise AssertionError(f"{work} is no work for the learner")

    async def _reduce(self, work: events.Reduce) -> events.Reduced:
        local = self._local
        me = self._driver.me
        reduction = commands.Reduction.of(
            events.Reduce(work.head, self._checked(work.changes)),
            self._setup.job,
            me=me,
            records_of=lambda name: local.sizes.of(self._id_of(name)),
        )
        command = reduction.command
        reduced, payload = await self._setup.learner.call(command, SliceReduced, reduction.payload)
        self._measured.work_s += reduced.seconds
        for position in reduced.rejected:
            sender = self._id_of(reduction.senders[position])
            local.trust.refuse(sender, NOT_FINITE, f"in round {work.head.next_round}")
        own = work.changes[me].payload
        self._measured.twins = tuple(
            self._id_of(name)
            for name in reduction.senders
            if name != me
            and work.changes[name].payload[:FIRST_BYTES] == own[:FIRST_BYTES]
            and work.changes[name].payload == own
        )
        rates = self._rates.of(map(self._id_of, work.changes))
        result = reduction.result(
            payload, rejected=reduced.rejected, rates={short(peer): rates[peer] for peer in rates}
        )
        return events.Reduced(self._driver.transfers.signed(result, work.head, command.number))

    def _checked(self, changes: Mapping[str, Change]) -> dict[str, Change]:
        """Leave out the times of a member that claims to be far slower than this peer's turns.
        Renew this peer's wish for whole models, because a founder may have failed meanwhile."""
        max_s = self._times.witness(trio.current_time() - self._measured.began).credible_s
        checked = {}
        for name, change in changes.items():
            report = change.header.report
            if name == self._driver.me:
                report = replace_fields(report, wants_whole=self._wants_whole())
            elif max(report.steps_s, report.work_s, report.whole_work_s) > max_s:
                report = replace_fields(report, steps_s=0.0, work_s=0.0, whole_work_s=0.0)
            checked[name] = Change(replace_fields(change.header, report=report), change.payload)
        return checked

    async def _await_judged(self, has_arrived: trio.Event) -> None:
        """The judged partner's changes are as large as an entry, and began with this exchange."""
        with trio.move_on_after(GRACE_S + self._measured.waited_s):
            await has_arrived.wait()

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
        gathered = Gathered(
            row=MixingRow(own_share, weights),
            partners=tuple(map(self._id_of, partners)),
            summed=tuple(weights),
            sits_out=me not in entry.contributors,
            plan=plan,
            damping=report_in(entry).damping,
            twins=self._measured.twins,
            entry=GatheredEntry(entry, judged_changes, judged_s),
        )
        return self._described(gathered)

    def _described(self, gathered: Gathered) -> Gathered:
        measured = self._measured
        return replace(gathered, waited_s=measured.waited_s, idle_s=measured.held_s)


async def _within(
    scope: trio.CancelScope, work: Callable[[str], Awaitable[None]], argument: str
) -> None:
    with scope:
        await work(argument)
