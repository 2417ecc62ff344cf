"""Exchanges models in a round of a sync job, in which neighbours wait for each other.

After its steps, a peer makes its message available, and announces it to the neighbours. It then
waits for the messages of its partners, and computes the mixing weights.

Rules kept here:
- messages are requested ahead, and sent when their sender announces the receiver as a partner. So a
  round waits for the one-way latency, not for a round trip, and at most as long as `gathering`
  allows;
- a round does not wait for a partner on a slow connection, but the two still announce their rounds,
  so that neither runs ahead. If the algorithm allows it, they exchange in the background
  (`slow_exchanges`);
- partners confirm a large message with a `Receipt`. When all partners have confirmed, the message's
  memory is freed. A late partner confirms nothing, and can fetch the message as long as
  `outbox` keeps it. A partner that crashes after its receipt repeats the round without this
  message;
- some algorithms keep a sum over all peers (as in gradient tracking and push-sum). When a peer
  joins or leaves, all peers restart this sum. Peers that have restarted do not mix with peers that
  have not: each announcement contains the `epoch`, a digest of the participating peers, and
  messages of another epoch are ignored.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from daemon.job.exchange.edges import ANSWER, ASK
from daemon.job.exchange.gossip.copies import CHANGES, Copies
from daemon.job.exchange.gossip.gathering import Gathering
from daemon.job.exchange.gossip.idle_peers import is_complete, keep_pace
from daemon.job.exchange.gossip.plan import NO_PLAN, GossipPlan
from daemon.job.exchange.gossip.slow_connections import SlowConnections
from daemon.job.exchange.gossip.slow_exchanges import SlowExchanges
from daemon.job.exchange.gossip.whole_messages import WholeMessages
from daemon.job.exchange.inbox import MODEL, STREAM, Gathered, Inbox, check_fit
from daemon.job.exchange.interface import Averaged, Exchange, Setup, Trained
from daemon.job.exchange.mixing_graph import participants, row_and_receivers
from daemon.job.exchange.outbox import Outbox, Receivers
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.messages import (
    MIX,
    NOTHING,
    SLOW,
    Announce,
    Fetched,
    Have,
    MergeStep,
    Note,
    Passed,
    Receipt,
)
from daemon.job.state.neighbours import tolerated_lead
from daemon.job.state.topics import MERGE
from learner.job import damping
from learner.job.forms import ChangesOfCopy, MixingRow, form_in, text_of
from learner.job.lags import Lags
from learner.job.sizes import weighs_records
from learner.protocol.channel import Buffer
from overlay.topology.mixing_graph import Row
from overlay.topology.mixing_matrix import mixing_row
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import CHUNK_BYTES, Offer, Want

# Messages up to this size are requested a round earlier, so that the request has arrived even if
# training takes no time. This costs the memory of a second message from each partner. Larger
# messages are requested when their round begins.
EARLY_BYTES = CHUNK_BYTES
# Messages of at least this size are confirmed. Keeping a smaller message for longer hardly adds to
# a peer's memory.
RECEIPT_BYTES = 4 << 20
# Compressed changes are smaller than a whole message, unless a tiny model has many tensors. They
# may exceed its size by this much.
MAX_EXTRA_BYTES = 1 << 16
# What the merge sends (`daemon.job.merging`).
MERGING = AllowedMessages(streams=("merge",), notes=(MergeStep, Fetched), topics=(MERGE.name,))


class RoundExchange(Exchange):
    """The `Exchange` of sync jobs, in each turn that is not sliced."""

    lockstep = True
    allowed_messages = (
        AllowedMessages((STREAM, MODEL, CHANGES, ASK), (Announce, Passed, Receipt, Have)) + MERGING
    )

    def __init__(self, setup: Setup, plan: GossipPlan = NO_PLAN) -> None:
        local = setup.local
        run = setup.run
        job = setup.job
        configured = setup.configured
        self._local = local
        self._run = run
        self._job = job
        self._configured = configured
        self._slow = SlowConnections()
        # The peers whose background exchanges were added before this round.
        self._exchanged: tuple[str, ...] = ()
        self._plan = plan
        # The last note of each kind that was sent to each neighbour, to be repeated on a new link.
        self._last_notes: defaultdict[str, dict[type, Announce | Passed]] = defaultdict(dict)
        # The last announcement, in its form for neighbours that are not partners, and the
        # neighbours that have got any announcement of that round.
        self._announced: Announce | None = None
        self._announced_to: set[str] = set()
        self._receivers = Receivers()
        self._lags = Lags(job)  # tracks this peer's lag, and changes the weights beside idle peers
        self._damping = damping.UNKNOWN  # what this peer announces in this round
        self._inbox = Inbox(
            local.overlay,
            setup.nursery,
            run=run,
            changed=local.touch_round,
            refuse=local.trust.refuse,
            check=self._check_offer,
        )
        self.waits = Gathering(
            local,
            self._inbox,
            self._slow,
            run=run,
            max_byzantine=job.robust.liars if job.robust.active else 0,
            must_ignore=self._must_ignore,
            send_note=self._send_note,
        )
        self._outbox = Outbox(
            layout=configured.layout,
            samples=configured.samples,
            take_model=setup.take_model,
            rounds=lambda: self.lead + 1,
        )
        self._messages: WholeMessages | Copies = (
            Copies(configured, setup.take_model, self._outbox)
            if job.gossip.sends_changes
            else WholeMessages(configured, self._outbox)
        )
        self._background = SlowExchanges(
            setup,
            inbox=self._inbox,
            slow=self._slow,
            gathering=self.waits,
            messages=self._messages,
            newest=self._newest,
        )
        self._edges = self._background.edges

    @property
    def lead(self) -> int:
        """How many rounds neighbours may be apart. That is more than 1 if the graph changes from
        round to round, and if round numbers jump by a span."""
        return max(tolerated_lead(self._local.overlay.graph.topology.period), self._plan.lead)

    # Messages and requests from neighbours.

    def on_note(self, peer: str, note: Note) -> None:
        """Handle a neighbour's note about a round."""
        completed = self._local.progress.position.round
        match note:
            case Announce():
                self._background.speeds.on_announced(peer, note.line_s)
                # Fetch only the message for this peer's next exchange. With a plan, that may be
                # several rounds ahead.
                if note.round == max(completed + 1, self._plan.exchange_round):
                    self._pull(peer, note)
            case Passed():  # the neighbour did not mix this peer's message
                # Mixing must be mutual, so do not mix its message either. Ignore notes about rounds
                # that are over, or further ahead than a neighbour can be.
                if completed < note.round <= completed + self.lead + 1:
                    self._inbox.give_up(peer, note.round)
            case Receipt():
                self._on_receipt(peer, note.round)
            case Have():
                self._edges.on_have(peer, note)

    def on_linked(self, peer: str) -> None:
        """Repeat over a new link the notes that the neighbour may have missed."""
        for note in self._last_notes[peer].values():
            self._local.send(peer, note)
        if self._announced is not None and peer not in self._announced_to:
            # Otherwise the neighbour would wait for this announcement until the next round's.
            self._announced_to.add(peer)
            self._send_note(peer, self._announced)
        self._edges.on_linked(peer)

    def on_lost(self, peer: str) -> None:
        """Forget a peer that has left, or is no longer a neighbour. It may return over a faster
        connection.
        """
        self._last_notes.pop(peer, None)
        self.waits.forget(peer)
        self._messages.forget(peer)
        self.on_restarted(peer)

    def on_restarted(self, peer: str) -> None:
        """Discard the messages and the open exchange of a neighbour whose learner has restarted. It
        will repeat its round, with a different message.
        """
        self._inbox.forget(peer)
        self._edges.forget(peer)
        self._messages.on_restarted(peer)

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests. Raises FetchFailed."""
        if want.stream in (ASK, ANSWER):  # a background exchange
            self._check_partner(peer, self._local.overlay.graph.learners())
            return await self._background.provide(peer, want.stream)
        if want.ahead:
            await self._receivers.wait_for(peer, want.version)
        if want.stream == STREAM:
            self._check_partner(peer, self._receivers.of(want.version))
        progress = self._local.progress
        has_ended = progress.state.is_finished
        return await self._messages.find(
            peer, want, completed=progress.position.round, has_ended=has_ended
        )

    # The steps of a round.

    async def before_training(self, number: int) -> bool:
        return await self.begin(number, fetches=True, on_lost=self.on_lost)

    async def begin(self, number: int, *, fetches: bool, on_lost: Callable[[str], None]) -> bool:
        """Like `before_training`. If this peer `fetches`, the messages of faster neighbours travel
        while it trains. `on_lost` gets each neighbour whose link was lost and did not come back."""
        number += self._plan.turn.span - 1  # an exchange has the number of its turn's last round
        self._exchanged = await self.add_completed()
        self._slow.retry(number)
        self._background.judge_own_line(number)
        view = self._local.view
        for peer in self._inbox.peers() - self._local.overlay.links.keys():
            if view.state(peer) is None:
                on_lost(peer)
        # Delete the messages of rounds that were skipped.
        self._local.bytes_received += self._inbox.finish(number - 1)
        if fetches:
            for peer in self._local.overlay.links:
                if (note := view.announced(peer, number)) is not None:
                    self._pull(peer, note)
            self._ask(number)  # requests the other messages ahead
        # This round's message will displace that of round `oldest` in the outbox, so free that
        # memory now if no receiver needs it.
        oldest = number - self.lead - 1
        if all(view.round_of(peer) >= oldest for peer in self._receivers.of(oldest)):
            self._outbox.release(oldest)
        previous_epoch = self.epoch
        self.epoch = participants(self._local.overlay)
        return previous_epoch not in (0, self.epoch)  # it is 0 before the first round

    def on_model_replaced(self) -> None:
        """Discard the earlier messages and the open exchanges."""
        self._outbox.on_model_replaced()
        self._messages.on_model_replaced()
        self._edges.on_model_replaced()
        self._lags.forget_messages()

    def on_rounds_skipped(self, rounds: int) -> None:
        """Withdraw the outdated messages. Skipped rounds do not count towards the next try of a
        slow connection.
        """
        self.withdraw_messages()
        self._slow.postpone(rounds)

    @asynccontextmanager
    async def gathering(self, trained: Trained) -> AsyncIterator[Gathered]:
        """Exchange the round's messages."""
        yield await self._gather(trained)

    def on_mixed(self, trained: Trained, averaged: Averaged) -> None:
        """Keep what the next round needs of this one."""
        gathered = averaged.gathered
        self._messages.on_mixed(
            gathered.received, averaged.mixed.rejected, self._local.overlay.links
        )
        for peer in gathered.summed:
            if peer not in self._slow:  # its next try, if there was one, has succeeded
                self._slow.forget(peer)
        if gathered.counts:  # a round that is repeated keeps the received messages
            self._local.bytes_received += self._inbox.finish(averaged.mixed.round)

    async def _gather(self, trained: Trained) -> Gathered:
        number = trained.round
        assert trained.message is not None
        if not trained.is_idle:
            self._lags.on_steps(number)
        self._background.is_idle = trained.is_idle
        self._damping = trained.damping
        if trained.is_cut_off:
            gathered = Gathered(counts=False)
        else:
            self._messages.put(number, trained.message)
            if self._lags.own(number):  # an idle peer must not run ahead of its neighbours
                await keep_pace(self._local, trained, self.lead)
            gathered = await self._exchange(number, trained.local_s)
        row = self._weigh(number, gathered.row, trained.message.message)
        notes = (self._local.view.announced(peer, number) for peer in row.weights)
        dampings = [note.change_damping for note in notes if note is not None]
        gathered = replace(
            gathered,
            row=row,
            damping=damping.agreed([self._damping, *dampings]),
            copies=self._messages.held,
            exchanged=self._exchanged,
            sits_out=self._plan.decision.sits_out,
            plan=self._plan.metrics(),
        )
        if trained.is_cut_off:
            self.withdraw_messages()  # no neighbour gets the message of this round
        return gathered

    def transfer_s(self, peer: str) -> float | None:
        """Return how long a neighbour's newest message has travelled, if one has."""
        transfer = self._inbox.transfer(peer)
        return None if transfer is None else transfer.duration_s(trio.current_time())

    async def add_completed(self) -> tuple[str, ...]:
        """Add the completed background exchanges to the model, and return their peers."""
        return await self._background.add(self._edges.take_completed())

    async def finish_run(self) -> bool:
        """Wait for the open background exchanges. Returns whether any was added to the model."""
        self._inbox.close()
        completed = self._local.progress.position.round
        if completed < self._job.training.rounds:  # neighbours may have begun another round
            for peer in self._local.overlay.links:
                self._send_note(peer, Passed(self._run, completed + 1, slow=False))
        return bool(await self._background.add(await self._edges.finish()))

    def withdraw_messages(self) -> None:
        """Mark this peer's last message as outdated, although the model stays.

        Open background exchanges go on. With copies they end, because a copy needs the changes of
        all later rounds.
        """
        if not self._job.gossip.sends_changes:
            self._outbox.on_model_replaced()
            self._lags.forget_messages()
        else:
            self.on_model_replaced()

    # Internals.

    def _check_partner(self, peer: str, partners: Collection[str]) -> None:
        """Raise FetchFailed unless `peer` is among `partners`. A message may have more than the
        model, such as `scaffold`'s mean gradient."""
        if peer not in partners:
            raise FetchFailed("this message is only for its partners")

    def _on_receipt(self, peer: str, number: int) -> None:
        """Free a message that all its receivers have, unless a neighbour on a slow connection may
        ask for it."""
        is_delivered = self._receivers.confirm(peer, number)
        if is_delivered and not any(map(self.waits.is_slow, self._local.overlay.links)):
            self._outbox.on_delivered(number)

    async def _exchange(self, number: int, local_s: float) -> Gathered:
        """Announce this peer's message and gather the others'. `local_s` is the duration of the
        local training before."""
        row, partners, receivers = self._find_partners(number)
        # `local.sizes` may be replaced during the wait, and the weights must use the sizes that are
        # announced here.
        sizes = self._local.sizes
        weighs_by_records = weighs_records(self._job)
        self._announce(number, receivers, sizes.around(partners, row) if weighs_by_records else 0.0)
        self._ask_early(number, partners)
        began = trio.current_time()
        view = self._local.view
        early_s = view.early_s(partners, number, began)
        await self._messages.prepare([peer for peer in receivers if not self.waits.is_slow(peer)])
        await self._background.begin(partners)  # opens exchanges with the slow partners
        received = await self.waits.gather(number, partners, local_s)
        self._send_receipts(number, received)
        # If this peer's line is slow, `keep_pace` may prolong the round, so that the run does not
        # end before any background exchange is complete.
        await self._background.keep_pace(began - local_s)
        # Measure this peer's line only if rounds could then go on without waiting for it. They
        # cannot along one-way edges, whose senders do not hear that a line is slow. Nor can they in
        # a job with a plan, which waits for each line.
        is_two_way = partners == receivers
        has_plan = self.waits.waits_for_all is not None
        if is_two_way and not has_plan:
            self._background.measure(local_s)
        slow = tuple(peer for peer in partners if self.waits.is_slow(peer) and peer not in received)
        notes = {peer: view.announced(peer, number) for peer in received}
        if weighs_by_records:
            around = {peer: note.around if note else 0.0 for peer, note in notes.items()}
            own_weight, weights = sizes.weights(partners, row, around)
        else:
            # `degree` is a partner's number of partners.
            degrees = {peer: note.degree if note else len(partners) for peer, note in notes.items()}
            # In push-sum, a sender divides its message among its receivers, so their number counts.
            own_degree = len(receivers) if self._rule == "push" else len(partners)
            own_weight, weights = mixing_row(self._rule, own_degree, degrees, row)
        forms = {peer: form_in(note.form) for peer, note in notes.items() if note}
        return Gathered(
            received,
            MixingRow(own_weight, weights, forms=forms),
            partners,
            missing=len(partners) - len(received) - len(slow),
            waited_s=trio.current_time() - began,
            slow=slow,
            early_s=early_s,
            exchange_s=self._edges.duration_s(),
        )

    def _send_receipts(self, number: int, senders: Collection[str]) -> None:
        if not self._job.gossip.sends_changes and self._configured.message_bytes >= RECEIPT_BYTES:
            for peer in senders:
                self._local.send(peer, Receipt(self._run, number))

    def _newest(self, peer: str) -> Blob | None:
        """Return this peer's last message for a background exchange; None if it is compressed."""
        is_compressed = isinstance(self._plan.decision.form, ChangesOfCopy)
        return None if is_compressed else self._messages.newest(peer)

    def _check_offer(self, stream: str, offer: Offer) -> None:
        """Raise Unfit if an offered message cannot be used.

        An offer does not tell whether its message is compressed. So if it may be, any size up to a
        limit passes, and `_must_ignore` later checks the size of a whole message.
        """
        max_bytes = self._configured.message_bytes + MAX_EXTRA_BYTES
        if self._plan.may_compress and offer.size_bytes <= max_bytes:
            check_fit(offer, self._configured.layout, offer.size_bytes)
        else:
            self._messages.check(stream, offer)

    def _ask_early(self, number: int, partners: Sequence[str]) -> None:
        """Request the next round's messages already, if they are small (see EARLY_BYTES)."""
        # This needs a next turn of one round: a link serves two requests of one stream at a time
        # only if they are for successive rounds.
        is_next = number < self._job.training.rounds and self._plan.decision.next_turn.span == 1
        if is_next and self._configured.message_bytes <= EARLY_BYTES:
            self._ask(number + 1, mixing=partners)

    def _weigh(self, number: int, row: MixingRow, message: Buffer) -> MixingRow:
        """Adjust the graph's row to the plan, and to idle peers."""
        local = self._local
        notes = {peer: local.view.announced(peer, number) for peer in row.weights}
        return self._lags.weigh(
            number,
            self._plan.decision.row(self._job, row),
            {peer: note.lag if note else 0 for peer, note in notes.items()},
            message=message,
            period=local.overlay.graph.topology.period,
            is_complete=lambda: is_complete(local, number),
        )

    # The partners of a round.

    @property
    def _rule(self) -> str:
        """The mixing rule; `push` if the sender determines the weights."""
        return "push" if self._job.traits.pushes else self._job.gossip.mixing

    def _find_partners(self, number: int) -> tuple[Row, tuple[str, ...], tuple[str, ...]]:
        """Return this peer's row of the mixing matrix, the senders whose messages it mixes, and the
        receivers that mix its message. The two lists are equal unless the graph is directed.
        """
        overlay = self._local.overlay
        view = self._local.view
        own_state = self._local.train_state()
        row, receivers = row_and_receivers(overlay.graph, number)
        linked = overlay.links.keys()
        # `view.partners` takes back a neighbour that was `left_out` last time, if that neighbour
        # still chooses this peer. Otherwise the two could stay apart for ever: a neighbour that is
        # just one round too far behind does not notice that, and so does not catch up.
        left_out = [
            peer
            for peer, notes in self._last_notes.items()
            if isinstance(note := notes.get(Announce), Announce) and note.pair == NOTHING
        ]
        if self._plan.decision.sits_out:
            return {}, (), ()
        return (
            row,
            view.partners(own_state, row.keys() & linked, lead=self.lead, left_out=left_out),
            view.partners(own_state, receivers & linked, lead=self.lead, left_out=left_out),
        )

    def _announce(self, number: int, receivers: tuple[str, ...], around: float) -> None:
        """Announce round `number` to all neighbours.

        The field `pair` tells each neighbour what to do: MIX (fetch and mix the message), SLOW (we
        are partners, but do not wait for each other), or NOTHING (we are not partners in this
        round). Neighbours that are not partners still need the round's number. `around` is the
        number of training records of this peer and its partners; 0 if the job does not weigh by
        records.
        """
        line_s = self._background.speeds.own_s
        lag = self._lags.own(number)

        def note_of(pair: str) -> Announce:
            degree = len(receivers)
            return Announce(
                self._run,
                number,
                pair,
                degree=degree,
                epoch=self.epoch,
                around=around,
                line_s=line_s,
                lag=lag,
                form=text_of(self._plan.decision.form),
                change_damping=self._damping,
                training=self._local.progress.position.training,
            )

        self._announced = note_of(NOTHING)
        self._announced_to = set(self._local.overlay.links)
        for peer in self._local.overlay.links:
            if peer not in receivers:
                pair = NOTHING
            elif peer in self._slow:
                pair = SLOW
            else:
                pair = MIX
            self._send_note(peer, note_of(pair))
        mixing = [peer for peer in receivers if peer not in self._slow]
        self._receivers.add(number, mixing, kept=self.lead + 1)

    def _send_note(self, peer: str, note: Announce | Passed) -> None:
        self._last_notes[peer][type(note)] = note
        self._local.send(peer, note)

    def _pull(self, peer: str, note: Announce) -> None:
        """Fetch a neighbour's message unless one side finds the connection too slow."""
        if note.pair == MIX and peer not in self._slow:
            self._inbox.pull(peer, note.round, self._messages.stream(peer))

    def _ask(self, number: int, mixing: Sequence[str] = ()) -> None:
        """Request the messages of round `number` ahead, from the neighbours that will probably be
        partners in it.

        `mixing` lists the partners of the previous round, if that round is not complete yet.
        """
        overlay = self._local.overlay
        view = self._local.view
        messages = self._messages
        for peer in overlay.graph.mixing(overlay.my_id, number - 1):  # it counts rounds from 0
            stream = (
                messages.stream_after(peer, number - 1) if peer in mixing else messages.stream(peer)
            )
            if stream is None or self._inbox.has_asked(peer, number, stream):
                continue
            if peer not in overlay.links or self.waits.is_slow(peer):
                continue
            if view.may_announce(peer, self._run, number) or view.offers(peer, number):
                self._inbox.ask(peer, number, stream)

    def _must_ignore(self, peer: str, number: int) -> bool:
        """Whether a partner's message cannot be mixed in round `number`, or will not come."""
        view = self._local.view
        # The algorithm keeps a sum over all peers, and the partner's sum is of another epoch.
        if self._configured.keeps_sum and view.epoch(peer, number) not in (None, self.epoch):
            return True
        if (note := view.announced(peer, number)) is None:
            return self._plan.is_ahead(peer)
        form = form_in(note.form)
        if not self._plan.decision.can_mix(peer, form):
            return True
        # If a message may be compressed, `_check_offer` cannot check the size of a whole one.
        message = self._inbox.got(peer, number) if self._plan.may_compress else None
        if message is None or isinstance(form, ChangesOfCopy):
            return False
        return len(message.vectors) != self._configured.message_bytes
