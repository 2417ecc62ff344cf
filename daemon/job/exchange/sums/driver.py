"""Drives the `Agreement`: passes it the notes, the links and the time, and sends its notes.

`exchange.SumExchange` runs each sum, and tells the agreement how far it is through `Driver.handle`:
1. `Offered`: the learner has trained a new update.
2. The agreement answers, at once or later, with the effect `MaskForGroup` (sum the update with this
   group) or `GiveUp` (discard it).
3. `Summed`: the learner has added the sum to its model.

The event `Holds` says that the learner has got a joint model in another way, as from a donor.

Rules kept here:
- a member's notes count only while its `TrainState` shows a compatible model (`TrainState.fits`).
  Until then, its last note of each kind is kept;
- a blocked member gets no notes. While this peer is in the state `starting`, no member does: the
  others take that state for a restart, and would forget the notes;
- this peer takes part while it trains, waits or catches up, but not while it is paused or skipped
  after a stall (`daemon.job.round.stalls`). But it first completes an open sum, whose failure would
  cost all members their round.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection

import trio

from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.agreement import Agreement
from daemon.job.exchange.sums.events import Event, GiveUp, MaskForGroup, Send
from daemon.job.exchange.sums.partner_times import PartnerTimes
from daemon.job.life import State
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.sum_notes import GroupTerms, Ready, SumState
from daemon.job.state.trust import SIZE
from daemon.job.state.waiting import SILENT_S
from learner.job.algorithms import SCAFFOLD
from learner.job.settings import Job
from learner.protocol.sums import MAX_EXPONENT, MAX_WEIGHT, MIN_EXPONENT


class Driver:
    """Runs the agreement of one run.

    `mask` and `given_up` hold its decision about the last offered update: to mask it for a group,
    or to discard it. Both are None until it has decided.
    """

    def __init__(self, local: LocalPeer, *, run: str, job: Job) -> None:
        self._job = job
        self._local = local
        self._run = run
        # The approved members, as last told to the agreement.
        self._approved = local.approvals.current
        self.agreement = Agreement(
            local.overlay.my_id,
            run=run,
            rounds=job.training.rounds,
            session=secrets.randbits(53),
            approved=self._approved,
        )
        self.mask: MaskForGroup | None = None
        self.given_up: GiveUp | None = None
        # Set by the exchange: whether this peer has a model, and rounds left in which to train it.
        self.has_rounds = False
        self._takes_part = False  # the value of the last `TakesPart` event
        self._is_summing = False  # true from masking until the sum is complete or given up
        self._terms: dict[str, GroupTerms] = {}  # each member's last terms
        # Each member's last standing, and when it arrived.
        self._standings: dict[str, tuple[SumState, float]] = {}
        self.times = PartnerTimes()
        self._compatible: set[str] = set()  # the members whose notes the agreement gets
        self._listeners: set[str] = set()  # the members that get this peer's notes
        # The members that train this run, as last told to the agreement with an `Expected` event.
        self._expected = frozenset[str]()
        # Whether another member has a later joint model that this peer should fetch.
        self._has_donors = False
        # Ends the wait in `run` when the next `Tick` is due. `handle` moves its deadline.
        self._timer = trio.CancelScope()

    async def run(self) -> None:
        """Follow this peer's state and the time, until cancelled."""
        local = self._local
        try:
            while True:
                self.follow()
                with trio.move_on_at(self.agreement.wake_at) as self._timer:
                    await local.news()
                if self._timer.cancel_called:
                    self.handle(events.Tick(self._makes_progress()))
                    local.touch_round()
        # The learner has ended. Tell the others, so that they need not wait until this peer counts
        # as silent.
        finally:
            self.has_rounds = False
            if local.progress.run == self._run:
                self.withdraw()

    def handle(self, event: Event) -> None:
        """Give the agreement an event, and perform its effects."""
        local = self._local
        agreement = self.agreement
        now = trio.current_time()
        # Each of these events ends the previous update, so the decision about that update is void.
        if isinstance(event, (events.Offered, events.Summed, events.Holds)):
            self.mask = None
            self.given_up = None
            self._is_summing = False
        if isinstance(event, (events.Summed, events.Holds)):
            self.times.on_own_turn(now)
        for effect in agreement.handle(event, now):
            if isinstance(effect, Send):
                for peer in self._listeners if effect.to is None else {effect.to} & self._listeners:
                    local.send(peer, effect.note)
                continue
            if isinstance(effect, MaskForGroup):
                self.mask = effect
                self._is_summing = True
                self.times.on_masked(effect.members)
            else:  # GiveUp
                self.given_up = effect
                self._is_summing = False
                self.times.on_own_turn(now)
            # Wake the task that runs the round: it waits for `mask` or `given_up`.
            local.touch_round()
        self._timer.deadline = agreement.wake_at
        # During a sum, the members that complete it first are ahead for a moment. That is no reason
        # to fetch their model.
        had_donors = self._has_donors
        self._has_donors = bool(not self._is_summing and agreement.donors)
        if self._has_donors and not had_donors:  # wake the tasks, so that the model is fetched
            local.touch()

    def follow(self) -> None:
        """Tell the agreement what has changed at this peer, and in the others' states."""
        local = self._local
        state = self._local.progress.state
        linked = {peer for peer in local.overlay.links if not local.trust.blocks(peer)}
        listeners_before = self._listeners
        self._listeners = set() if state is State.STARTING else linked
        for peer in sorted(listeners_before - self._listeners):
            self.handle(events.Unlinked(peer))
        for peer in sorted(self._listeners - listeners_before):
            self.handle(events.Linked(peer))
        self._follow_states(linked)
        if (approved := local.approvals.current) != self._approved:
            self._approved = approved
            self.handle(events.Approved(approved))
        is_active = state.takes_part and not local.pause and self._makes_progress()
        takes_part = self.has_rounds and (is_active or self._is_summing)
        if takes_part != self._takes_part:
            self._takes_part = takes_part
            self.handle(events.TakesPart(takes_part))

    def withdraw(self) -> None:
        """Discard an offered update, and take no part until `follow` decides otherwise."""
        self._takes_part = False
        self.handle(events.TakesPart(False))

    # Other members.

    def on_note(self, peer: str, note: GroupTerms | SumState) -> None:
        """Handle a member's note about this run."""
        now = trio.current_time()
        if isinstance(note, GroupTerms):
            self._terms[peer] = note
        elif note.ready is not None and not _can_be_masked(note.ready, self._job):
            self._local.trust.refuse(peer, SIZE, "its weight or its exponents are out of range")
            return
        else:
            old, _ = self._standings.get(peer, (None, now))
            self.times.on_standing(peer, old, note, now)
            self._standings[peer] = note, now
        if peer in self._compatible:
            self.handle(events.Received(peer, note))
        else:
            self.follow()  # passes the kept notes on, if the model is compatible by now

    def on_linked(self, peer: str) -> None:
        """Send this peer's notes again over a new link, because the member may have missed them."""
        self._listeners.discard(peer)  # so that `follow` sees the link as new
        self.follow()

    def forget(self, peer: str) -> None:
        """Forget a member that has left or was blocked, or whose learner has restarted."""
        self._terms.pop(peer, None)
        self._standings.pop(peer, None)
        self.times.forget(peer)
        if self._local.trust.blocks(peer):
            self._listeners.discard(peer)
        self._leave_out(peer)

    def still_summing(self, mask: MaskForGroup) -> list[str]:
        """Return the members of a sum that are still heard, and have neither completed it nor given
        it up.
        """
        now = trio.current_time()
        # A member's standing keeps its key for this sum until the sum has ended there.
        return [
            peer
            for peer, (standing, heard_at) in self._standings.items()
            if peer in mask.members
            and standing.ready == mask.members[peer]
            and now < heard_at + SILENT_S
        ]

    def _follow_states(self, linked: Collection[str]) -> None:
        """Tell the agreement which members have compatible models, and which train this run."""
        own_state = self._local.train_state()
        expected = set()
        for peer in sorted(linked):
            if (state := self._local.view.state(peer)) is None:
                continue
            if state.run != self._run or not own_state.fits(state):
                self._leave_out(peer)
                continue
            if state.life.is_active:
                expected.add(peer)
            # The terms go first, because the agreement ignores a standing without them.
            if peer not in self._compatible and peer in self._terms:
                self._compatible.add(peer)
                self.handle(events.Received(peer, self._terms[peer]))
                if peer in self._standings:
                    self.handle(events.Received(peer, self._standings[peer][0]))
        if expected != self._expected:
            self._expected = frozenset(expected)
            self.handle(events.Expected(self._expected))

    def _leave_out(self, peer: str) -> None:
        if peer in self._compatible or peer in self._expected:
            self._compatible.discard(peer)
            self._expected -= {peer}
            self.handle(events.Gone(peer))

    def _makes_progress(self) -> bool:
        stall = self._local.progress.health.stall
        return stall is None or not stall.is_skipped


def _can_be_masked(ready: Ready, job: Job) -> bool:
    """Whether the learner accepts a member's weight and exponents. Without this check, one member
    could make every sum fail."""
    exponents = (*ready.exponents, *(ready.tensor_exponents or ()))
    in_range = all(MIN_EXPONENT <= exponent <= MAX_EXPONENT for exponent in exponents)
    # There is one exponent for the weights and one for the buffers. scaffold adds its gradients.
    kinds = 3 if job.algorithm.name == SCAFFOLD else 2
    return in_range and len(ready.exponents) == kinds and 1 <= ready.weight <= MAX_WEIGHT
