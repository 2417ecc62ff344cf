"""Sends this peer's `Conditions`, and waits for those of its partners.

Rules kept here:
- a note is sent when a turn begins, so that it travels during the steps. In the first turn, it is
  sent after the steps;
- a peer that finds a history among its neighbours waits for no note;
- with a partner that plans nothing, all rounds run as without a plan.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

import trio

from daemon.job.exchange.gossip.gathering import CHECK_S, Gathering
from daemon.job.exchange.interface import Setup
from daemon.job.exchange.measurements.line_rates import LineRates
from daemon.job.exchange.measurements.own_times import OwnTimes
from daemon.job.exchange.plans.partners import Partners
from daemon.job.exchange.plans.planner import Kernels, Planner, Reference
from daemon.job.exchange.sliced.exchange import SlicedExchange
from daemon.job.life import State
from daemon.job.state.messages import Conditions
from learner.job.group_plan import group_digest
from overlay.identity.ids import short


class ConditionsExchange:
    """Moves the notes of one run between the network and `Planner.notes`."""

    def __init__(
        self,
        setup: Setup,
        planner: Planner,
        *,
        partners: Partners,
        waits: Gathering,
        sliced: SlicedExchange,
        rates: LineRates,
        times: OwnTimes,
    ) -> None:
        """Begin with the notes that have arrived while this peer's learner started."""
        self._local = setup.local
        self._run = setup.run
        self._planner = planner
        self._notes = planner.notes
        self._partners = partners
        self._waits = waits
        self._sliced = sliced
        self._rates = rates
        self._times = times
        self._informed: set[str] = set()  # the neighbours to which the own note was sent
        self._add_missed(setup.local.view.states())

    def on_note(self, peer: str, note: Conditions) -> None:
        """Keep a neighbour's newest conditions."""
        if not self._notes.has_heard(peer):  # it may not have been listening before
            self.send([peer])
        self._notes.add(peer, note, completed=self._local.view.round_of(peer))

    def forget(self, peer: str) -> None:
        """Forget the conditions of a neighbour that is gone or has restarted."""
        self._notes.forget(peer)
        state = self._local.view.state(peer)
        if state is not None and state.life is State.STARTING:
            self._notes.with_plan.discard(peer)
            self.send([peer])  # so that its first turn is in step

    def publish(self, reference: Reference) -> None:
        """Describe this turn to the neighbours."""
        planner = self._planner
        overlay = self._local.overlay
        partners = self._partners.near()
        # `witness` has the longest time and the lowest rate of this peer's recent turns. Partners
        # do not believe measurements beyond these limits, so times and rates are clipped to them.
        witness = self._times.witness_at(trio.current_time())
        times = self._times.within(witness)
        rates = self._rates.of(partners)
        self._notes.own = Conditions(
            run=self._run,
            round=planner.exchange_round,
            span=planner.turn.span,
            overlap=planner.turn.overlap,
            base=reference.digest,
            group=group_digest([overlay.my_id, *self._partners.training()]),
            steps_s=times.steps_s,
            work_s=times.work_s,
            rates={short(peer): max(rate, witness.min_rate) for peer, rate in rates.items()},
            follows_plan=self._times.follows_plan,
            copies={short(peer): name for peer, name in reference.copy_names.items()},
            wants_copies=planner.decision.wants_copies,
            whole_work_s=times.whole_work_s,
            lacks_kernels=planner.kernels is Kernels.MISSING,
            partners=tuple(map(short, partners)),
            unlinked=tuple(map(short, self._partners.unlinked())),
            max_s=witness.max_s,
            min_rate=witness.min_rate,
            wants_whole=self._partners.is_any_blocked(),
            latency_s=self._sliced.latency_s(),
            max_partners=self._times.max_partners,
            training=self._local.progress.position.training,
        )
        self._informed.clear()
        self.send(overlay.links)

    def send(self, peers: Collection[str]) -> None:
        """Send the conditions to those of `peers` that may train with this peer."""
        local = self._local
        if not peers or self._notes.own is None:
            return
        # The graph may be stale.
        learners = {*local.overlay.graph.learners(), *self._partners.near()}
        for peer in peers:
            if peer in learners and peer in local.overlay.links and not local.ignores(peer):
                local.send(peer, self._notes.own)
                self._informed.add(peer)
            else:
                # Its link may be new, so send them again once it has become a partner.
                self._informed.discard(peer)

    async def gather(self) -> dict[str, Conditions]:
        """Wait for the partners' conditions, and return those to plan with. If a partner works
        without a plan or has a history, return only those of partners that are ahead."""
        local = self._local
        notes = self._notes
        began = trio.current_time()
        try:
            while True:
                number = self._planner.exchange_round
                self._sliced.refresh()
                partners = self._partners.near()
                self._add_missed(partners)
                # A member that has become a partner during this turn may wait for this peer's note.
                # The note ends that wait, but does not name the member, who enters a turn later.
                self.send([peer for peer in partners if peer not in self._informed])
                # A partner that is ahead always counts, because this peer may have to catch up.
                notes_ahead = {
                    peer: notes.newest[peer]
                    for peer in partners
                    if notes.exchange_of(peer) > number
                }
                # A partner with a plan sends conditions before it announces a message.
                is_unplanned = any(
                    local.view.has_announced(peer) and peer not in notes.with_plan
                    for peer in partners
                )
                if is_unplanned or self._sliced.sees_history:
                    return notes_ahead
                awaited = [peer for peer in partners if self._may_send(peer, number, began)]
                local.progress.waits.wait_for(awaited, trio.current_time())  # only for the status
                if not awaited:
                    of_exchange = notes.of_exchange(number)
                    return notes_ahead | {
                        peer: of_exchange[peer]
                        for peer in partners
                        if peer in of_exchange and not local.ignores(peer)
                    }
                with trio.move_on_after(CHECK_S):
                    await local.changed()
        finally:
            local.progress.waits.wait_for((), trio.current_time())  # clears the status

    def _may_send(self, peer: str, number: int, began: float) -> bool:
        """Whether a partner's conditions for exchange `number` may still come. One that misleads
        sends none: it stays in its history until this peer has gone on without it."""
        if peer in self._notes.impossible or self._sliced.misleads(peer):
            return False
        is_missing = self._notes.exchange_of(peer) < number
        return is_missing and self._waits.may_announce(peer, number, began)

    def _add_missed(self, peers: Iterable[str]) -> None:
        """Take the notes that only the view has got, as while their senders were blocked."""
        view = self._local.view
        for peer in peers:
            note = view.conditions(peer)
            if note and note.run == self._run:
                self._notes.add_missed(peer, note, completed=view.round_of(peer))
