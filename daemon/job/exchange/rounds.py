"""Exchanges models in a lockstep (sync) round. After its local training, a peer offers its message,
announces it to the neighbours, waits for their messages, and computes the mixing weights.
`interface` describes the methods that a round calls.

Rules kept here:
- messages are requested before they exist, and sent when their sender announces the receiver as a
  partner. So a round waits for one way of the network, not for a round trip, and at most as long
  as `gathering` allows;
- a round does not wait for a partner on a slow connection, but the two still announce their rounds,
  so that neither runs ahead. If the algorithm allows it, they exchange over several rounds
  (`slow_exchanges`);
- partners confirm a large message with a `Receipt`. When all have, the next message gets its
  memory. A late or older partner confirms nothing, and can fetch it as long as `outbox` says. One
  that crashes after its receipt repeats the round without this message;
- some algorithms keep a sum over all peers (trackers, masses). When a peer joins or leaves, all
  peers restart this sum. Peers that have restarted do not mix with peers that have not: each
  announcement contains the `epoch`, a digest of the participating peers, and messages of another
  epoch are ignored.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import ClassVar

import trio

from daemon.job.exchange.copies import CHANGES, Copies
from daemon.job.exchange.edges import ANSWER, ASK
from daemon.job.exchange.gathering import Gathering
from daemon.job.exchange.idle_peers import LockstepLags
from daemon.job.exchange.inbox import MODEL, STREAM, Gathered, Inbox, check_fit
from daemon.job.exchange.interface import Averaged, Mixer, Setup, Trained
from daemon.job.exchange.mixing_graph import mixing_row, participants, row_and_receivers
from daemon.job.exchange.outbox import Outbox, Receivers
from daemon.job.exchange.slow_connections import SlowConnections
from daemon.job.exchange.slow_exchanges import SlowExchanges
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.messages import (
    MIX,
    NOTHING,
    RECEIPTS_SINCE,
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
from learner.job.sizes import weighs_records
from overlay.topology.mixing_graph import Row
from overlay.transfer.data_link import Blob
from overlay.wire.messages import AT_ONCE_SINCE, CHUNK_BYTES, Offer, Want

# Messages up to this size are requested a round earlier, so that the request has arrived even if
# training takes no time. This costs the memory of a second message from each partner. Larger ones
# are requested when their round begins.
EARLY_BYTES = CHUNK_BYTES
# Messages from this size on are confirmed. A second smaller one hardly adds to a peer's memory.
RECEIPT_BYTES = 4 << 20
# The merge after the last round (`daemon.job.merging`), with its sketches and its order.
MERGING = AllowedMessages(streams=("merge",), notes=(MergeStep, Fetched), topics=(MERGE.name,))


class RoundExchange:
    """The `Exchange` of sync jobs."""

    lockstep: ClassVar[bool] = True
    is_joint: ClassVar[bool] = False
    allowed_messages: ClassVar[AllowedMessages] = (
        AllowedMessages((STREAM, MODEL, CHANGES, ASK), (Announce, Passed, Receipt, Have)) + MERGING
    )

    def __init__(self, setup: Setup) -> None:
        local = setup.local
        nursery = setup.nursery
        run = setup.run
        job = setup.job
        configured = setup.configured
        take_model = setup.take_model
        self._local = local
        self._run = run
        self._job = job
        self._configured = configured
        self._slow = SlowConnections()
        self._exchanged: tuple[str, ...] = ()  # see Gathered
        self.epoch = 0  # a digest of the participating peers
        # By neighbour and kind, to be repeated on a new link.
        self._last_notes: defaultdict[str, dict[type, Announce | Passed]] = defaultdict(dict)
        # The last announcement for those that are no partners, and who has had one of that round.
        self._announced: Announce | None = None
        self._announced_to: set[str] = set()
        self._receivers = Receivers()
        self._lags = LockstepLags(local, job)
        # With gossip.wire topk, messages are changes of copies.
        self._copies = Copies(configured, take_model) if job.gossip.sends_changes else None
        self._inbox = Inbox(
            local.overlay,
            nursery,
            run=run,
            layout=configured.layout,
            size_bytes=configured.message_bytes,
            changed=local.touch_round,
            refuse=local.trust.refuse,
            check=self._check_offer,
        )
        self._gathering = Gathering(
            local,
            self._inbox,
            self._slow,
            run=run,
            max_byzantine=job.robust.liars if job.robust.active else 0,
            is_of_another_epoch=self._is_of_another_epoch,
            send_note=self._send_note,
        )
        self._outbox = Outbox(
            layout=configured.layout,
            samples=configured.samples,
            take_model=take_model,
            rounds=lambda: self.lead + 1,
        )
        self._background = SlowExchanges(
            setup,
            inbox=self._inbox,
            slow=self._slow,
            gathering=self._gathering,
            copies=self._copies,
            newest=self._newest,
        )
        self._edges = self._background.edges

    @property
    def lead(self) -> int:
        """How many rounds neighbours may be apart."""
        return tolerated_lead(self._local.overlay.graph.topology.period)

    def leaders(self) -> tuple[str, ...]:
        """Return no peers: in gossip, the round numbers alone show who is ahead."""
        return ()

    def on_not_given(self, peer: str) -> None:
        """No-op: there are no `leaders`."""

    # Messages and requests from neighbours.

    def on_note(self, peer: str, note: Note) -> None:
        """A neighbour's message about a round."""
        completed = self._local.progress.position.round
        match note:
            case Announce():
                self._background.speeds.on_announced(peer, note.line_s)
                if note.round == self._next_number:
                    self._pull(peer, note)
            case Passed():  # the neighbour did not mix this peer's message
                if completed < note.round <= completed + self.lead + 1:
                    self._inbox.give_up(peer, note.round)
            case Receipt():
                self._on_receipt(peer, note.round)
            case Have():
                self._edges.on_have(peer, note)

    def on_linked(self, peer: str) -> None:
        """A new link: repeat what the neighbour may have missed while there was none."""
        for note in self._last_notes[peer].values():
            self._local.send(peer, note)
        if self._announced is not None and peer not in self._announced_to:
            # Or it would wait for this announcement until the next one.
            self._announced_to.add(peer)
            self._send_note(peer, self._announced)
        self._edges.on_linked(peer)

    def on_lost(self, peer: str) -> None:
        """A neighbour has left, or is no longer one. It may return over a faster connection."""
        self._last_notes.pop(peer, None)
        self._gathering.forget(peer)
        self._inbox.forget(peer)
        self._edges.forget(peer)
        if self._copies is not None:
            self._copies.forget(peer)

    def on_restarted(self, peer: str) -> None:
        """A neighbour's learner has restarted: it repeats its round, and its message is another
        one. It has lost an open exchange."""
        self._inbox.forget(peer)
        self._edges.forget(peer)
        if self._copies is not None:
            self._copies.on_restarted(peer)

    async def provide(self, peer: str, want: Want) -> Blob:
        """The blob that a neighbour requests. Raises FetchFailed."""
        if want.stream in (ASK, ANSWER):
            return await self._background.provide(peer, want.stream)
        if want.ahead:
            await self._receivers.wait_for(peer, want.version)
        if want.stream.startswith(CHANGES) and self._copies is not None:
            return await self._copies.find(peer, want)
        progress = self._local.progress
        has_ended = progress.state.is_finished
        return await self._outbox.find(
            peer, want, completed=progress.position.round, has_ended=has_ended
        )

    # The steps of a round.

    async def take_up_model(self) -> None:
        """No-op: each peer has its own model."""

    async def before_training(self, number: int) -> bool:
        """Begin round `number`. Returns whether the participating peers have changed since the last
        round. The messages of faster neighbours are fetched while this peer trains."""
        self._exchanged = await self.add_completed()
        self._slow.retry(number)
        self._background.judge_own_line(number)
        view = self._local.view
        for peer in self._inbox.peers() - self._local.overlay.links.keys():
            if view.state(peer) is None:  # its link was lost and did not come back
                self.on_lost(peer)
        self._local.bytes_received += self._inbox.finish(number - 1)  # if rounds were skipped
        for peer in self._local.overlay.links:
            if (note := view.announced(peer, number)) is not None:
                self._pull(peer, note)
        self._ask(number)
        oldest = number - self.lead - 1  # this round's message would displace it
        if all(view.round_of(peer) >= oldest for peer in self._receivers.of(oldest)):
            self._outbox.release(oldest)
        previous = self.epoch
        self.epoch = participants(self._local.overlay)
        return previous not in (0, self.epoch)

    def on_model_replaced(self) -> None:
        """This peer's model was replaced by another one."""
        self._outbox.on_model_replaced()
        if self._copies is not None:
            self._copies.on_model_replaced()
        self._edges.on_model_replaced()
        self._lags.forget_messages()

    def on_rounds_skipped(self, rounds: int) -> None:
        """Skipped rounds do not bring the next try of a slow connection nearer."""
        self._withdraw_messages()
        self._slow.postpone(rounds)

    async def average(self, trained: Trained, mix: Mixer) -> Averaged:
        """Offer this peer's message, wait for the partners' messages, and mix them."""
        number = trained.round
        copies = self._copies
        self._lags.on_trained(trained)
        self._background.is_idle = trained.is_idle
        if trained.is_cut_off:
            self._withdraw_messages()  # no neighbour gets the message of this round
            gathered = Gathered()
        else:
            if trained.message is not None and copies is not None:
                copies.put(number, trained.message.message)
            elif trained.message is not None:
                self._outbox.put(number, trained.message)
            await self._lags.keep_pace(trained, self.lead)
            gathered = await self._exchange(number, trained.local_s)
            gathered = self._weigh(trained, gathered)
        held = () if copies is None else copies.held
        gathered = replace(gathered, copies=held, exchanged=self._exchanged)
        averaged = await mix(gathered, counts=not trained.is_cut_off)
        if copies is not None:  # record which copies the learner holds now
            copies.on_mixed(gathered.received, self._local.overlay.links)
            for index in averaged.mixed.rejected:
                copies.forget(tuple(gathered.received)[index])
        if averaged.counts:
            self._local.bytes_received += self._inbox.finish(number)
        return averaged

    async def add_completed(self) -> tuple[str, ...]:
        """See `SpansRounds`."""
        return await self._background.add(self._edges.take_completed())

    async def finish_run(self) -> bool:
        """Wait for the open exchange over several rounds. Returns whether one was added."""
        self._inbox.close()
        completed = self._local.progress.position.round
        if completed < self._job.training.rounds:  # neighbours may have begun another round
            for peer in self._local.overlay.links:
                self._send_note(peer, Passed(self._run, completed + 1, slow=False))
        return bool(await self._background.add(await self._edges.finish()))

    # Internals.

    def _on_receipt(self, peer: str, number: int) -> None:
        """Free a message that all its receivers have, unless a neighbour on a slow connection may
        ask for it."""
        is_delivered = self._receivers.confirm(peer, number)
        if is_delivered and not any(map(self._gathering.is_slow, self._local.overlay.links)):
            self._outbox.on_delivered(number)

    def _withdraw_messages(self) -> None:
        """The model stays, but its last message is outdated. Open exchanges go on, except those of
        copies, which need the changes of all later rounds."""
        if self._copies is None:
            self._outbox.on_model_replaced()
            self._lags.forget_messages()
        else:
            self.on_model_replaced()

    async def _exchange(self, number: int, local_s: float) -> Gathered:
        """Announce this peer's message and gather the others'. `local_s` is the duration of the
        local training before."""
        row, partners, receivers = self._find_partners(number)
        sizes = self._local.sizes  # as they were announced, also if others arrive meanwhile
        weighs = weighs_records(self._job)
        self._announce(number, receivers, sizes.around(partners, row) if weighs else 0.0)
        self._ask_early(number, partners)
        began = trio.current_time()
        view = self._local.view
        early_s = view.early_s(partners, number, began)
        if self._copies is not None:
            await self._copies.prepare(
                [peer for peer in receivers if not self._gathering.is_slow(peer)]
            )
        await self._background.begin(partners)
        received = await self._gathering.gather(number, partners, local_s)
        if self._copies is None and self._configured.message_bytes >= RECEIPT_BYTES:
            for peer in received:
                if self._local.overlay.version_of(peer) >= RECEIPTS_SINCE:
                    self._local.send(peer, Receipt(self._run, number))
        await self._background.keep_pace(began - local_s)
        # Along one-way edges, senders do not hear that a line is slow. A plan waits for each line.
        if partners == receivers and self._gathering.waits_for_all is None:
            self._background.measure(local_s)
        slow = tuple(
            peer for peer in partners if self._gathering.is_slow(peer) and peer not in received
        )
        notes = {peer: view.announced(peer, number) for peer in received}
        if weighs:
            around = {peer: note.around if note else 0.0 for peer, note in notes.items()}
            own_weight, weights = sizes.weights(partners, row, around)
        else:
            degrees = {peer: note.degree if note else len(partners) for peer, note in notes.items()}
            own = len(receivers) if self._rule == "push" else len(partners)
            own_weight, weights = mixing_row(self._rule, own, degrees, row)
        return Gathered(
            received,
            weights,
            own_weight,
            partners,
            missing=len(partners) - len(received) - len(slow),
            waited_s=trio.current_time() - began,
            slow=slow,
            early_s=early_s,
            exchange_s=self._edges.duration_s(),
        )

    def _newest(self, peer: str) -> Blob | None:
        """The last message for a neighbour, whole."""
        return self._outbox.newest(peer) if self._copies is None else self._copies.taken()

    # What a plan changes (`planned`).

    @property
    def _next_number(self) -> int:
        """The round whose messages this peer mixes next."""
        return self._local.progress.position.round + 1

    @property
    def _form(self) -> str:
        """See `Announce.form`."""
        return ""

    def _check_offer(self, stream: str, offer: Offer) -> None:
        """Raises Unfit for a message that cannot be used."""
        if self._copies is not None:
            self._copies.check(stream, offer)
        else:
            check_fit(offer, self._configured.layout, self._configured.message_bytes)

    def _expected_senders(self, number: int) -> Collection[str]:
        graph = self._local.overlay.graph
        return graph.mixing(graph.me, number - 1).keys()

    def _ask_early(self, number: int, partners: Sequence[str]) -> None:
        """Request the small messages of the round after `number`."""
        if self._configured.message_bytes <= EARLY_BYTES and number < self._job.training.rounds:
            self._ask(number + 1, mixing=partners)

    def _weigh(self, trained: Trained, gathered: Gathered) -> Gathered:
        return self._lags.weigh(trained, gathered)

    # The partners of a round.

    @property
    def _rule(self) -> str:
        """The mixing rule; `push` if the sender determines the weights."""
        return "push" if self._job.traits.pushes else self._job.gossip.mixing

    def _find_partners(self, number: int) -> tuple[Row, tuple[str, ...], tuple[str, ...]]:
        """This peer's row of the mixing matrix, the partners whose messages it mixes, and those
        that mix its message (the same partners unless the graph is directed)."""
        overlay = self._local.overlay
        view = self._local.view
        own_state = self._local.train_state()
        row, receivers = row_and_receivers(overlay.graph, number)
        linked = overlay.links.keys()
        left_out = [
            peer
            for peer, notes in self._last_notes.items()
            if isinstance(note := notes.get(Announce), Announce) and note.pair == NOTHING
        ]
        return (
            row,
            view.partners(own_state, row.keys() & linked, lead=self.lead, left_out=left_out),
            view.partners(own_state, receivers & linked, lead=self.lead, left_out=left_out),
        )

    def _announce(self, number: int, receivers: tuple[str, ...], around: float) -> None:
        """Announce a round to all neighbours. Those that are no partners also need its number."""
        line_s = self._background.speeds.own_s
        lag = self._lags.own(number)

        def note_of(pair: str) -> Announce:
            degree = len(receivers)
            return Announce(
                self._run, number, pair, degree, self.epoch, around, line_s, lag, self._form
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
        """Send a note, and keep it so that it can be repeated on a new link."""
        self._last_notes[peer][type(note)] = note
        self._local.send(peer, note)

    def _pull(self, peer: str, note: Announce) -> None:
        """Fetch a neighbour's message unless one side finds the connection too slow."""
        if note.pair == MIX and peer not in self._slow:
            self._inbox.pull(peer, note.round, self._stream(peer))

    def _ask(self, number: int, mixing: Sequence[str] = ()) -> None:
        """Request the messages of round `number` from those who will probably be partners in it.
        `mixing`: the partners of the round before, if that is not complete."""
        overlay = self._local.overlay
        view = self._local.view
        copies = self._copies
        for peer in self._expected_senders(number):
            stream: str | None = self._stream(peer)
            if copies is not None and peer in mixing:
                stream = copies.stream_after(peer, number - 1)
            if stream is None or self._inbox.has_asked(peer, number, stream):
                continue
            if overlay.version_of(peer) < AT_ONCE_SINCE or self._gathering.is_slow(peer):
                continue
            if view.may_announce(peer, self._run, number) or view.offers(peer, number):
                self._inbox.ask(peer, number, stream)

    def _stream(self, peer: str) -> str:
        return STREAM if self._copies is None else self._copies.stream(peer)

    def _is_of_another_epoch(self, peer: str, number: int) -> bool:
        epoch = self._local.view.epoch(peer, number)
        return self._configured.keeps_sum and epoch not in (None, self.epoch)
