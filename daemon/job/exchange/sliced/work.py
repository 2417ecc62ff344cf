"""Lets the learner carry out the machine's work, and shows the owner what a turn waits for."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

import trio
from msgspec.structs import replace as replace_fields

from daemon.job.exchange.interface import Setup
from daemon.job.exchange.measurements.line_rates import LineRates
from daemon.job.exchange.measurements.own_times import OwnTimes
from daemon.job.exchange.sliced.driver import Driver
from daemon.job.life import Activity, State
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state.status_keeper import Scope
from daemon.job.state.trust import NOT_FINITE
from learner.protocol.slices import JointStateMoved, SliceReduced, SlicesEncoded
from learner.slices import commands, events
from learner.slices.history import Change
from learner.slices.phases import Downloading, Taking
from overlay.identity.ids import short

FIRST_BYTES = 4096  # two changes are compared here first, because whole views compare slowly


@dataclass(slots=True)
class Measured:
    """What one turn has shown so far. Times are in seconds."""

    began: float = field(default_factory=trio.current_time)
    work_s: float = 0.0  # the learner's, for encoding and reducing
    waited_s: float = 0.0
    held_s: float = 0.0  # the wait during a pause
    twins: tuple[str, ...] = ()


class Worker:
    """The work of one run. `until` raises LearnerFailed and LearnerDied."""

    def __init__(
        self,
        setup: Setup,
        driver: Driver,
        rates: LineRates,
        times: OwnTimes,
        *,
        wants_whole: Callable[[], bool],
    ) -> None:
        self._setup = setup
        self._local = setup.local
        self._driver = driver
        self._id_of = driver.transfers.id_of
        self._rates = rates
        self._times = times
        self._wants_whole = wants_whole
        self.measured = Measured()  # in the current turn

    async def until(
        self,
        is_done: Callable[[], bool],
        *,
        before_taking: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
    ) -> None:
        """Work and wait until `is_done()`. `before_taking` precedes each replacement of the
        model."""
        driver = self._driver
        local = self._local
        measured = self.measured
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
        receivers = [self._id_of(name) for name in machine.awaited_downloads]
        training = [
            self._id_of(name)
            for name in machine.expected.difference(machine.awaited_downloads)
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
            reason += self._driver.transfers.state_progress
            status.change(Activity(State.TRAINING, reason))
        elif receivers:
            names = local.names_of(receivers)
            reason = f"the exchange waits while the joint model is on its way to {names}"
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
                self.measured.work_s += encoded.seconds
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
        self.measured.work_s += reduced.seconds
        for position in reduced.rejected:
            sender = self._id_of(reduction.senders[position])
            local.trust.refuse(sender, NOT_FINITE, f"in round {work.head.next_round}")
        own = work.changes[me].payload
        # Zeros are equal whatever the data, as in layers that a few steps have not trained.
        self.measured.twins = tuple(
            self._id_of(name)
            for position, name in enumerate(reduction.senders)
            if name != me
            and position not in reduced.unchanged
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
        max_s = self._times.witness(trio.current_time() - self.measured.began).credible_s
        checked = {}
        for name, change in changes.items():
            report = change.header.report
            if name == self._driver.me:
                report = replace_fields(report, wants_whole=self._wants_whole())
            elif report.longest_s > max_s:
                report = report.without_times()
            checked[name] = Change(replace_fields(change.header, report=report), change.payload)
        return checked
