"""Exchanges models in the background with partners that are too slow to reach in a sync round.

`edges` has the protocol; this module chooses the partners and the weights. The usual weight of a
delta is 1/2. A job that sends only changes (`copies`) sends the whole copy here.

All connections of a peer share its line. `LineSpeeds` decides whether a line is slow.

Rules kept here:
- if this peer's line and at least one of its connections are slow, it exchanges with all partners
  in the background, one after the other. Until then, it mixes in every round;
- if a partner's line is slow too, this peer makes its rounds longer, so that an exchange takes
  about `EXCHANGE_ROUNDS` rounds at most. Otherwise a few fast peers could end the job before the
  slow ones have mixed;
- where several lines are slow, a peer on a fast line has two exchanges open. The weight is then
  1/3, so that two deltas give the mean of three models.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

import trio

from daemon.job.exchange.edges import Edges, Exchanged
from daemon.job.exchange.gossip.copies import Copies
from daemon.job.exchange.gossip.gathering import Gathering
from daemon.job.exchange.gossip.idle_peers import is_complete, newest_lag
from daemon.job.exchange.gossip.line_speeds import LineSpeeds
from daemon.job.exchange.gossip.slow_connections import SlowConnections
from daemon.job.exchange.gossip.whole_messages import WholeMessages
from daemon.job.exchange.inbox import Inbox
from daemon.job.exchange.interface import Setup
from daemon.job.state.trust import NOT_FINITE
from learner.job.lags import heeds_lags
from learner.job.references import is_code_reference
from learner.job.sizes import weighs_records
from learner.protocol.messages import Meet, Met
from overlay.transfer.data_link import Blob, FetchFailed

# The number of rounds that an exchange between two slow lines should take. With more, slow peers
# drift further apart between two exchanges. With 1, all peers would wait for them.
EXCHANGE_ROUNDS = 2
# The maximum number of open exchanges. Each holds two messages in memory.
AT_ONCE = 2


class SlowExchanges:
    """Opens the background exchanges, and adds their deltas to the model."""

    def __init__(
        self,
        setup: Setup,
        *,
        inbox: Inbox,
        slow: SlowConnections,
        gathering: Gathering,
        messages: WholeMessages | Copies,
        newest: Callable[[str], Blob | None],
    ) -> None:
        """`newest(peer)` returns this peer's last message for a neighbour, as a whole model."""
        self._local = setup.local
        self._job = setup.job
        self._learner = setup.learner
        self._inbox = inbox
        self._slow = slow  # the connections that this peer has found too slow
        self._gathering = gathering
        self._messages = messages
        self._partners: Sequence[str] = ()  # empty in a job without background exchanges
        self.is_idle = False  # whether this peer's last round has taken no step
        self.speeds = LineSpeeds(setup.local.view.is_blocked)
        self.edges = Edges(
            setup.local,
            setup.nursery,
            run=setup.run,
            configured=setup.configured,
            newest=newest,
            # A peer that was away may ask before it has announced that the connection is slow.
            accepts=lambda peer: gathering.is_slow(peer) or bool(self.speeds.count_slow([peer])),
            proposed_weight=self._proposed_weight,
            ratio=self._ratio,
            at_once=lambda: AT_ONCE if self._are_several_slow and not slow.is_own_slow else 1,
            check=messages.check_whole,
        )

    async def provide(self, peer: str, stream: str) -> Blob:
        """Return this peer's message to a neighbour that requests it. Raises FetchFailed."""
        if not self._job.exchanges_over_rounds:
            raise FetchFailed("this job has no exchanges over several rounds")
        if not self.edges.is_busy:
            await self._messages.take()  # with copies, gets the whole copy from the learner
        return self.edges.provide(peer, stream)

    # The steps of a round.

    def judge_own_line(self, number: int) -> None:
        """Decide whether this peer's own line makes all connections slow in round `number`."""
        is_any_connection_slow = self._slow.is_own_slow or any(
            map(self._gathering.is_slow, self._partners)
        )
        self._slow.is_own_slow = is_any_connection_slow and self.speeds.is_slow(self.speeds.own_s)
        # This round will wait for no partner, so do not use the line for the round's messages.
        if self._slow.is_own_slow:
            for peer in self._inbox.peers():
                self._inbox.cancel(peer, number)

    async def begin(self, partners: Sequence[str]) -> None:
        """Open exchanges with the partners on slow connections. Call this after the round's message
        was made available.
        """
        if not self._job.exchanges_over_rounds:
            return
        self._partners = partners
        slow_partners = [peer for peer in partners if self._gathering.is_slow(peer)]
        if slow_partners and not self.edges.is_busy:
            with suppress(FetchFailed):
                await self._messages.take()
        self.edges.begin(slow_partners)

    async def keep_pace(self, began_s: float) -> None:
        """Prolong the round if this peer's line and a partner's are slow. `began_s` is when the
        round's training began.
        """
        # Wait even if no exchange is open because all partners are busy. Otherwise this peer could
        # finish all rounds without any exchange.
        if self._slow.is_own_slow and self._are_several_slow:
            with trio.move_on_at(began_s + self.speeds.own_s / EXCHANGE_ROUNDS):
                while not self.edges.has_completed:
                    await self._local.changed()

    def measure(self, local_s: float) -> None:
        """Measure this peer's line by the last transfer from each partner."""
        # In three cases the line is not measured, so that it never counts as slow:
        # - with copies, because their messages differ in size;
        # - with a user's own algorithm, which may support only the weight 1/2;
        # - on a graph that changes each round, where partners change before an exchange ends.
        is_plain = not self._job.gossip.sends_changes and not is_code_reference(
            self._job.algorithm.name
        )
        if not is_plain or not self._partners or self._local.overlay.graph.topology.period > 1:
            return
        # A partner's last transfer was either in a round or in the background.
        transfers = []
        for peer in self._partners:
            both = self._inbox.transfer(peer), self.edges.last_transfer(peer)
            transfers += sorted(filter(None, both), key=lambda transfer: transfer.began_s)[-1:]
        self.speeds.measure(transfers, work_s=local_s / len(self._partners))

    async def add(self, completed: Sequence[Exchanged]) -> tuple[str, ...]:
        """Add completed exchanges to the model. Returns the peers whose messages were accepted."""
        for exchanged in completed:
            self._on_completed(exchanged)
        added = []
        for exchanged in completed:
            command = Meet(exchanged.peer, exchanged.offer.version, self._weight(exchanged))
            reply, _ = await self._learner.call(
                command, Met, [exchanged.own_message, exchanged.peer_message]
            )
            if reply.rejected:
                detail = "in an exchange over several rounds"
                self._local.trust.refuse(exchanged.peer, NOT_FINITE, detail)
            else:
                added.append(exchanged.peer)
        return tuple(added)

    # Internals.

    def _weight(self, exchanged: Exchanged) -> float:
        """Return the weight of an exchange's delta: usually the one that both peers agreed on.

        The exception is a complete graph on which one of the two peers is idle
        (`learner.job.lags`). The other peer then uses 0, so that it loses no progress, and the idle
        peer takes the other's model.
        """
        local = self._local
        number = max(1, local.progress.position.round)
        is_partner_idle = newest_lag(local, exchanged.peer) > 0
        if is_partner_idle == self.is_idle or not heeds_lags(self._job, number):
            return exchanged.weight
        if not is_complete(local, number):
            return exchanged.weight
        if is_partner_idle:
            return 0.0
        # With several partners, adding each difference with the weight 1 would overshoot.
        return 1.0 if len(self._partners) == 1 else exchanged.weight

    def _on_completed(self, exchanged: Exchanged) -> None:
        """A connection stops being slow if, at this exchange's speed, a round's message would
        arrive in time.
        """
        round = self._local.progress.position.round + 1
        duration_s = self._messages.on_exchanged(exchanged, round, len(self._local.view.states()))
        if exchanged.peer not in self._local.overlay.links:
            self._messages.forget(exchanged.peer)
        if duration_s <= self._gathering.max_duration_s:
            self._slow.forget(exchanged.peer)

    @property
    def _are_several_slow(self) -> bool:
        """Whether at least two lines are slow, among this peer's and its partners'."""
        slow_count = self.speeds.count_slow(self._partners)
        if self._slow.is_own_slow:
            slow_count += 1
        return slow_count > 1

    def _proposed_weight(self, peer: str) -> float:
        """Return the largest weight that this peer gives to the difference from a neighbour's
        model. A neighbour that has announced no speed of its line yet gets the full weight."""
        # The neighbour's fraction of the pair's records; 1/2 if both count equally.
        pair_weight = self._ratio(peer) / (1 + self._ratio(peer))
        is_reduced = self._are_several_slow and self.speeds.of(peer)
        return pair_weight * 2 / (1 + AT_ONCE) if is_reduced else pair_weight

    def _ratio(self, peer: str) -> float:
        """Return a neighbour's number of training records divided by this peer's; 1 if the job does
        not weight peers by records.
        """
        return self._local.sizes.ratio(peer) if weighs_records(self._job) else 1.0
