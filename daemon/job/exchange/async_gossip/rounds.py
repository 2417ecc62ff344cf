"""Exchanges models in an async job, in which no peer waits for another.

Theory of operation. Two neighbours swap their newest messages in the background (`edges`), while
both go on training. After each round's steps, a peer adds the deltas of its completed exchanges,
and the result becomes its next message. So a slow peer has few exchanges, and delays no other peer.
If all peers are equally fast, this equals gossip with a mixing matrix, W @ X, delayed by one round.
Idle peers get other weights (`idle_peers`).

Rules kept here:
- as many exchanges are open at a time as fit into a round, but at least two. With one at a time,
  equally fast peers would stay in the same pairs;
- a peer that has n exchanges open at a time proposes the weight 1 / (1 + n), and a pair uses the
  smaller proposal. So the deltas of a round never overshoot the average. Some jobs weight by
  records instead (`_weight`);
- before its last round is complete, a peer waits for the exchanges that are open, and begins no new
  exchange. It goes on giving its last message, which slower peers mix in each of their rounds.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from daemon.job.exchange.async_gossip.idle_peers import AsyncLags
from daemon.job.exchange.edges import ANSWER, ASK, Edges
from daemon.job.exchange.gossip.rounds import MERGING
from daemon.job.exchange.inbox import MODEL, STREAM, Gathered, Received
from daemon.job.exchange.interface import Averaged, Exchange, Setup, Trained
from daemon.job.exchange.mixing_graph import participants, row_and_receivers
from daemon.job.exchange.outbox import UNFORGED, Outbox, Outgoing
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.messages import MIX, NOTHING, Announce, Have, Note
from daemon.job.state.neighbours import tolerated_lead
from learner.job.forms import MixingRow
from learner.job.sizes import weighs_records
from overlay.topology.mixing_graph import Row
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want

# Limits for the number of exchanges that are open at a time.
MIN_OPEN = 2
MAX_OPEN = 64


class AsyncExchange(Exchange):
    """The `Exchange` of async jobs."""

    lockstep = False
    allowed_messages = AllowedMessages((STREAM, MODEL, ASK), (Announce, Have)) + MERGING

    def __init__(self, setup: Setup) -> None:
        local = setup.local
        nursery = setup.nursery
        run = setup.run
        configured = setup.configured
        self._local = local
        self._run = run
        self._job = setup.job
        self._outbox = Outbox(
            layout=configured.layout,
            samples=configured.samples,
            take_model=setup.take_model,
            rounds=lambda: 1,
        )
        self._edges = Edges(
            local,
            nursery,
            run=run,
            configured=configured,
            newest=self._outbox.newest,
            accepts=self._accepts,
            proposed_weight=self._proposed_weight,
            ratio=lambda peer: local.sizes.ratio(peer) if weighs_records(setup.job) else 1.0,
            at_once=self._at_once,
        )
        self._lags = AsyncLags(local, setup.job)  # tracks which peers are idle
        # This peer's row of the mixing matrix, in the round of its newest message.
        self._row: Row = {}
        self._partners: tuple[str, ...] = ()  # the neighbours whose messages this peer mixes
        # The partners that have done their rounds, and only give their last message.
        self._finished: tuple[str, ...] = ()
        self._receivers: Collection[str] = ()  # the neighbours that mix this peer's message
        self._round_s = 0.0  # the duration of the last round's training, or of its idle wait
        self._is_ending = False  # true from the last round on: no new exchange begins

    @property
    def lead(self) -> int:
        """How many rounds a peer that was cut off may be behind before it jumps ahead."""
        return tolerated_lead(self._local.overlay.graph.topology.period)

    # Messages and requests from neighbours.

    def on_note(self, peer: str, note: Note) -> None:
        """Handle a neighbour's note about an exchange. Announcements of rounds are ignored, because
        no round waits for them.
        """
        if isinstance(note, Have):
            self._edges.on_have(peer, note)

    def on_linked(self, peer: str) -> None:
        """Continue an open exchange over a new link."""
        self._edges.on_linked(peer)

    def on_lost(self, peer: str) -> None:
        """End the exchange with a peer that has left, or is no longer a neighbour."""
        self._edges.forget(peer)

    on_restarted = on_lost

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the message or model that a neighbour requests. Raises FetchFailed."""
        if want.stream in (ASK, ANSWER):
            return self._edges.provide(peer, want.stream)
        progress = self._local.progress
        has_ended = progress.state.is_finished
        return await self._outbox.find(
            peer, want, completed=progress.position.round, has_ended=has_ended
        )

    # The steps of a round.

    async def before_training(self, number: int) -> bool:
        """Update `epoch`, and return whether it has changed since the last round."""
        previous = self.epoch
        self.epoch = participants(self._local.overlay)
        return previous not in (0, self.epoch)

    def on_model_replaced(self) -> None:
        """Discard the earlier messages and the open exchanges."""
        self._outbox.on_model_replaced()
        self._edges.on_model_replaced()
        self._lags.on_model_replaced()

    def on_rounds_skipped(self, rounds: int) -> None:
        """Discard the earlier messages, because their round numbers are outdated."""
        self.on_model_replaced()

    @asynccontextmanager
    async def gathering(self, trained: Trained) -> AsyncIterator[Gathered]:
        """Collect the deltas of the completed exchanges. A peer that is cut off adds nothing, and
        its round does not count.
        """
        if trained.is_cut_off:
            self.on_model_replaced()  # no neighbour gets the message of this round
            yield Gathered(counts=False)
        else:
            yield await self._gather(trained)

    def on_mixed(self, trained: Trained, averaged: Averaged) -> None:
        """Offer the mixed model as the next message."""
        if averaged.gathered.counts and averaged.message is not None:
            self._offer(trained.round, averaged.message)

    async def finish_run(self) -> bool:
        """Accept no further exchange. Returns False (the model has not changed), because the job's
        last round has already waited for the open exchanges.
        """
        self._is_ending = True
        return False

    # Internals.

    async def _gather(self, trained: Trained) -> Gathered:
        """Collect the exchanges that have completed since the last round, with their weights."""
        number = trained.round
        self._row, self._receivers = row_and_receivers(self._local.overlay.graph, number)
        linked = self._row.keys() & self._local.overlay.links.keys()
        own_state = self._local.train_state()
        view = self._local.view
        finished = view.finished(own_state, linked)
        # With `lead=math.inf`, a neighbour is a partner however many rounds it is ahead or behind.
        active = view.partners(own_state, linked - {*finished}, lead=math.inf)
        # A neighbour that has done its rounds still reports an active state while it waits for the
        # merge. Count it as finished.
        training = [peer for peer in active if view.round_of(peer) < self._job.training.rounds]
        self._finished = (*finished, *(peer for peer in active if peer not in training))
        self._partners = (*training, *self._finished)
        # An idle peer's rounds take no time, so it waits here to keep pace with the others.
        began = trio.current_time()
        self._round_s = trained.local_s
        self._lags.on_trained(trained, self._partners, self._finished)
        if self._lags.is_idle:
            await self._lags.keep_pace(trained)
            self._round_s += trio.current_time() - began
        self._is_ending = number >= self._job.training.rounds
        completed = await self._edges.finish() if self._is_ending else self._edges.take_completed()
        received = {
            edge.peer: Received(edge.offer.version, edge.peer_message, edge.offer.layout)
            for edge in completed
        }
        weights = {exchanged.peer: exchanged.weight for exchanged in completed}
        # Each delta subtracts the own message that was swapped in its exchange, not the newest one.
        earlier = {exchanged.peer: exchanged.own_message for exchanged in completed}
        return Gathered(
            received,
            self._adjusted_for_idle(
                MixingRow(1.0 - math.fsum(weights.values()), weights, earlier=earlier)
            ),
            self._partners,
            waited_s=trio.current_time() - began,
            exchange_s=max(self._edges.duration_s(), *map(view.work_s, training), 0.0),
            ages={exchanged.peer: number - 1 - exchanged.sent for exchanged in completed},
        )

    def _adjusted_for_idle(self, row: MixingRow) -> MixingRow:
        """Change the weights where this peer or a sender is idle."""
        if self._lags.is_idle and (newest := self._outbox.newest(UNFORGED)) is not None:
            # If a sender has a smaller lag, `follow` returns a row that replaces this idle peer's
            # model by the mean of the senders' messages. It gets this peer's own weights: the
            # agreed ones may be 0, because an active peer may propose that for an idle partner.
            weights = {peer: self._weight(peer) for peer in row.weights}
            if followed := self._lags.follow(replace(row, weights=weights), newest.data):
                return followed
        # Otherwise only the deltas towards idle senders change, so that they undo no training.
        return self._lags.weigh(row, self._round_s)

    def _offer(self, number: int, outgoing: Outgoing) -> None:
        """Publish this peer's new message, and open exchanges with the free neighbours."""
        self._outbox.put(number, outgoing)
        for peer in self._local.overlay.links:
            pair = MIX if peer in self._partners else NOTHING
            announced = Announce(
                self._run,
                number,
                pair,
                degree=len(self._partners),
                epoch=self.epoch,
                lag=self._lags.own,
            )
            self._local.send(peer, announced)
        if self._is_ending:
            return
        # Two kinds of partner only give their message, and do not mix this peer's message in
        # return: partners on a one-way edge of the graph, and partners that have finished.
        one_way = {
            peer: self._proposed_weight(peer)
            for peer in self._partners
            if peer not in self._receivers or peer in self._finished
        }
        mutual = set(self._partners) - one_way.keys()
        self._edges.begin(mutual, one_way=one_way)

    def _accepts(self, peer: str) -> bool:
        """Whether to accept a neighbour's request for an exchange."""
        local = self._local
        graph = self._local.overlay.graph
        if self._is_ending or peer not in graph.topology.links(graph.me):
            return False
        return bool(local.view.partners(local.train_state(), {peer}, lead=math.inf))

    def _at_once(self) -> int:
        """Return how many exchanges may be open: as many of the fastest as fit into a round."""
        alone_s = self._edges.shortest_s()
        exchanges_per_round = self._round_s / alone_s if alone_s else MAX_OPEN
        return int(min(MAX_OPEN, max(MIN_OPEN, exchanges_per_round)))

    def _proposed_weight(self, peer: str) -> float:
        """Return the largest weight that this peer gives to the difference from a neighbour's
        model."""
        return 0.0 if peer in self._lags.ignored else self._weight(peer)

    def _weight(self, peer: str) -> float:
        # This is None unless the mixing graph itself prescribes the edge's weight.
        graph_weight = self._row.get(peer)
        sizes = self._local.sizes
        partners = {*self._partners}.difference(self._lags.ignored)
        if weighs_records(self._job):
            # The weight is the neighbour's fraction of the records that one round could mix: this
            # peer's, the neighbour's, and those of the largest partners that could have an exchange
            # open too. So a round's weights sum to less than 1. If the graph prescribes weights,
            # all partners count.
            others = sorted(partners - {peer}, key=sizes.of, reverse=True)
            weighted_peers = [
                peer,
                *(others[: self._at_once() - 1] if graph_weight is None else others),
            ]
            # The 0 stands for the total records of the neighbour and its partners. They need not
            # count here, because the neighbour proposes a weight too, and the smaller one wins.
            _, weights = sizes.weights(weighted_peers, self._row, {peer: 0.0})
            return min(1.0, weights[peer])
        return (
            1 / (1 + min(len(partners), self._at_once())) if graph_weight is None else graph_weight
        )
