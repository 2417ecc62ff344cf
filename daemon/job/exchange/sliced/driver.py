"""Tells the machine what the neighbours do, and tells them the machine's status.

The machine names a member by the beginning of its id, because each result lists all contributors.

Rules kept here:
- a neighbour is *working* if it trains or will train, and has not gone on with whole models. So a
  stalled, paused or silent member, or one with a line that is too slow, stops no other;
- a member that a neighbour has blocked is not working, so that its changes enter no mean;
- no member is left out while a pause holds the job: the order to pause or resume reaches the
  members at different times, and no round could follow anyway.
"""

from __future__ import annotations

import trio
from msgspec.structs import replace as replace_fields

from daemon.job.exchange.gossip.gathering import CHECK_S, Gathering
from daemon.job.exchange.interface import Setup
from daemon.job.exchange.measurements.line_rates import LineRates
from daemon.job.exchange.sliced.transfers import Transfers
from daemon.job.life import State
from daemon.job.state.messages import InHistory, TrainState
from daemon.job.state.waiting import MIN_PATIENCE_S, SILENT_S
from learner.slices import events
from learner.slices.history import MAX_MEMBERS, OUTSIDE, Status
from learner.slices.kept_entries import ENTRIES_FOR_ABSENT
from learner.slices.machine import Machine
from learner.slices.succession import Terms
from overlay.identity.ids import short

MIN_ALONE_S = 10.0  # a lost link is usually back within this time


class Driver:
    """The machine of one run. `work` has the effect that a round has to carry out next."""

    def __init__(self, setup: Setup, terms: Terms, gathering: Gathering, rates: LineRates) -> None:
        local = setup.local
        self._setup = setup
        self._local = local
        self._terms = terms
        self._gathering = gathering
        self._rates = rates
        self.me = short(local.overlay.my_id)
        self.machine = Machine(self.me, terms, round=setup.configured.round)
        self.work: events.Work | None = None
        self.unlinked: tuple[str, ...] = ()  # the members whose links are overdue
        self.transfers = Transfers(
            setup, terms, lambda: self.machine, gathering, rates, on_event=self.handle
        )
        # The last note to each neighbour that has got any; None if a lost link may have dropped it.
        self._told: dict[str, InHistory | None] = {}
        self._told_steps: dict[str, int] = {}  # how many of its steps that note had
        self._note = InHistory(setup.run)
        self._is_watching = False
        self._stepped = trio.lowlevel.ParkingLot()

    def handle(self, event: events.Event) -> None:
        """Pass an event to the machine, and start or end the transfers that it asks for."""
        machine = self.machine
        phase = machine.phase
        for effect in machine.handle(event, trio.current_time()):
            match effect:
                case events.Fetch():
                    self.transfers.start(effect)
                case events.Cancel():
                    self.transfers.cancel(effect.fetch)
                case _:
                    self.work = effect
        if machine.phase is not phase:
            self.transfers.on_changed()
            self._stepped.unpark_all()
            self._watch()
        self._tell()

    def quit(self) -> None:
        """Leave the history, also in the middle of an exchange."""
        self.handle(events.Quit())
        self.work = None

    def begin_anew(self) -> None:
        """Forget all, because the model was replaced."""
        self.quit()
        self.machine = Machine(self.me, self._terms, round=self._local.progress.position.round)
        self.observe()

    async def next_phase(self) -> None:
        """Wait until the machine's phase changes, but at most CHECK_S."""
        with trio.move_on_after(CHECK_S):
            await self._stepped.park()

    def on_note(self) -> None:
        """A neighbour has sent its status, which the view has."""
        self._watch()

    def on_linked(self, peer: str) -> None:
        """Repeat the status for a neighbour that may have missed it."""
        if peer in self._told:
            self._told[peer] = None
        self._tell_all()

    def refresh(self) -> None:
        """Call `observe` if this peer or a neighbour has ever had a status."""
        if self._is_watching:
            self.observe()

    def observe(self) -> None:
        """Show the machine the neighbours as they are now."""
        local = self._local
        view = local.view
        own_state = local.train_state()
        blocked = view.blocked_by_others()
        statuses = {}
        working = set()
        for peer, state in view.states().items():
            note = view.history(peer)
            is_known = note is not None or peer in local.overlay.links
            if not (is_known and state.run == own_state.run and own_state.fits(state)):
                continue
            name = short(peer)
            statuses[name] = OUTSIDE if note is None else note.status
            if name not in blocked and self._is_working(peer, state, statuses[name]):
                working.add(name)
        is_short_of_peers = local.trainers.count_ready() < self._setup.job.peers_needed
        is_any_paused = any(state.life is State.PAUSED for state in view.states().values())
        is_held = bool(local.paused_for_all) or (is_short_of_peers and is_any_paused)
        patience_s = self._patience_s(is_short_of_peers=is_short_of_peers)
        self.handle(events.Observed(statuses, frozenset(working), is_held, patience_s))
        self._tell_all()

    def has_gone_on(self, peer: str) -> bool:
        """Whether a neighbour is past this peer's head with whole models."""
        view = self._local.view
        note = view.history(peer)
        status = OUTSIDE if note is None else note.status
        exchange = self.machine.exchange
        if exchange is None or status.is_open or status.is_downloading:
            return False
        return max(view.round_of(peer), view.last_announced(peer)) > exchange.head.round

    def _is_working(self, peer: str, state: TrainState, status: Status) -> bool:
        view = self._local.view
        # A waiting peer sends nothing.
        is_silent = trio.current_time() > view.heard_at(peer) + SILENT_S
        if not state.life.is_active or (is_silent and state.life is State.TRAINING):
            return False
        is_merging = view.merging(peer) is not None
        return not (is_merging or self._gathering.is_slow(peer) or self.has_gone_on(peer))

    def _patience_s(self, *, is_short_of_peers: bool) -> float:
        """Return how long this peer waits alone. To train meanwhile costs a download later. So it
        waits as long as that would take, and as long as the others keep its entries."""
        rates = self._rates.known()
        download_s = self._setup.configured.message_bytes / sum(rates) if rates else 0.0
        head = self.machine.head
        turn_s = self._local.progress.results.pace_s * (head.turn.span if head else 1)
        # Without enough peers, it could not train anyway.
        min_s = MIN_PATIENCE_S if is_short_of_peers else MIN_ALONE_S
        return max(min_s, download_s, ENTRIES_FOR_ABSENT * turn_s)

    def _watch(self) -> None:
        """Observe from now on. Runs on quick lines never need that."""
        if not self._is_watching:
            self._is_watching = True
            self._setup.nursery.start_soon(self._keep_observing)

    async def _keep_observing(self) -> None:
        local = self._local
        while True:
            self.observe()
            with trio.CancelScope() as scope:
                if not local.progress.state.is_finished:  # reports and patience expire
                    scope.relative_deadline = CHECK_S
                await local.changed()

    def _tell(self) -> None:
        if self.machine.status != self._note.status:
            self._tell_all()

    def _tell_all(self) -> None:
        """Send the status to the neighbours that may train with this peer, and lack it."""
        local = self._local
        overlay = local.overlay
        # Also those without a link, because their changes would arrive in the others' results.
        members = (entry.peer_id for entry in overlay.members.live())
        blocked = tuple(map(short, filter(local.trust.blocks, members)))[:MAX_MEMBERS]
        note = InHistory(self._setup.run, self.machine.status, blocked, self.unlinked)
        if note != self._note:
            self._note = note
        untold = InHistory(self._setup.run)
        for peer in overlay.links:
            told = self._told.get(peer, untold)
            count = self._steps_for(peer)
            is_told = told is self._note or told == self._note
            if (is_told and count <= self._told_steps.get(peer, 0)) or local.ignores(peer):
                continue
            entry = overlay.members.get(peer)
            if entry is not None and entry.learner:
                status = self._note.status
                status = replace_fields(status, steps=status.steps[len(status.steps) - count :])
                local.send(peer, replace_fields(self._note, status=status))
                self._told[peer] = self._note
                self._told_steps[peer] = count

    def _steps_for(self, peer: str) -> int:
        """Count the last steps of this peer's status that a neighbour gets."""
        note = self._local.view.history(peer)
        return self._note.status.steps_needed_by(OUTSIDE if note is None else note.status)
