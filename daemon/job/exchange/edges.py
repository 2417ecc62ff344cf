"""Swaps messages with neighbours in the background, so that no round waits for the transfers.

Async jobs use this for all neighbours, and sync jobs for slow connections.

Theory of operation. A pair of neighbours is an *edge*, which is *free* if it has no exchange in
progress. After a round, a peer asks its free neighbours for their newest messages x_j, and they
fetch its own newest message x_i. Both sides continue to train. When both messages have arrived, the
sides add the deltas w (x_j − x_i) and w (x_i − x_j) to what they have learnt meanwhile. The two
deltas cancel, so the sum of the models does not change.

One exchange, which A opens:
1. A requests the stream ASK from B. B accepts, and sends x_B.
2. B requests the stream ANSWER from A, and A sends x_A.
3. Each side sends `Have` when its download is complete. The note has the weight that it proposes.
4. A side that has both the other's message and the other's `Have` has *completed* the exchange. It
   adds the delta between two rounds (`take_completed`).

Rules kept here:
- an edge is free again when this peer has a message that contains the last delta over it. Otherwise
  the same difference would be added twice;
- at most `at_once` exchanges are open, so that not too many share a slow line. The neighbours then
  queue: those with which this peer has not exchanged for the longest time come first;
- w is the smaller of the two proposed weights. If peers are weighted by their records, each side
  has its own w, and w times the side's records is the same at both (`learner.job.sizes`);
- a round adds deltas whose weights sum to 1 at most, or it would overshoot the average. When the
  number of neighbours has changed, more exchanges may be complete: the rest is added in the next
  round;
- after a lost link, the exchange goes on over the next link. If a neighbour ends before the last
  `Have` has arrived, only one side adds its delta. This is rare and harmless;
- some neighbours only give their message, and take nothing: neighbours on a one-way edge of the
  graph. Then this peer alone adds its delta.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

import trio

from daemon.job.exchange.inbox import NEWEST, STREAM, Unfit, check_fit
from daemon.job.exchange.outbox import UNFORGED
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import HALF, Have
from daemon.job.state.waiting import STALL_S, Transfer
from learner.protocol.channel import Buffer
from learner.protocol.messages import Configured
from learner.protocol.shared_memory import Payload
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob, DataLink, FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

# The two streams. A request for ANSWER never opens or ends an exchange; otherwise two peers could
# answer each other with new requests for ever.
ASK = "slow"
ANSWER = "slow answer"
# How often an open exchange is checked if nothing else happens.
CHECK_S = 1.0
MAX_WEIGHT = 1 + 1e-9  # the limit for the sum of the weights of the deltas that one round adds
NO_PEERS: Mapping[str, float] = MappingProxyType({})


@dataclass(slots=True)
class Edge:
    """An exchange that is not complete.

    - `own_message`: this peer's message when the exchange was opened.
    - `sent`: what the neighbour gets. It differs from `own_message` only at a peer that forges its
      messages, for tests of robustness.
    - `proposed_weight`: the largest weight that this peer gives to the difference of the messages.
    - `transfer`: the progress of the download of the neighbour's message.
    - `offer`, `peer_message`: the description and the bytes of that message; None until it has
      arrived.
    """

    peer: str
    own_message: Blob
    sent: Blob
    proposed_weight: float
    transfer: Transfer
    offer: Offer | None = None
    peer_message: Buffer | None = None
    is_requested: bool = False  # whether the neighbour has requested `own_message`
    data_link: DataLink | None = None  # the connection that carried that request
    # The agreed weight; None until the neighbour's `Have`, except on a one-way edge.
    weight: float | None = None
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


@dataclass(frozen=True, slots=True)
class Exchanged:
    """A completed exchange.

    - `own_message`, `peer_message`: both messages as bytes, float32 [values].
    - `weight`: the agreed weight of their difference.
    - `duration_s`: how long the download of the neighbour's message took.
    - `sent`: the round of `own_message`.
    """

    peer: str
    own_message: Payload
    peer_message: Buffer
    weight: float
    duration_s: float
    offer: Offer
    sent: int


class Edges:
    """The exchanges of one run that no round waits for."""

    def __init__(
        self,
        local: LocalPeer,
        nursery: trio.Nursery,
        *,
        run: str,
        configured: Configured,
        newest: Callable[[str], Blob | None],
        accepts: Callable[[str], bool],
        proposed_weight: Callable[[str], float] = lambda peer: HALF,
        ratio: Callable[[str], float] = lambda peer: 1.0,
        at_once: Callable[[], int] = lambda: 1,
        check: Callable[[Offer], None] | None = None,
    ) -> None:
        """Four callbacks take a neighbour's id:
        - `newest` returns this peer's last message for that neighbour. For UNFORGED, it returns the
          true message, even at a peer that forges its messages.
        - `accepts` returns whether to exchange with the neighbour when it asks.
        - `proposed_weight` returns the largest weight that this peer gives to the difference of
          their messages.
        - `ratio` returns the neighbour's weight by records, divided by this peer's.

        `at_once` returns how many exchanges may be open. `check` replaces the comparison of an
        offer with the layout and size in `configured`.
        """
        self._local = local
        self._nursery = nursery
        self._run = run
        self._check = check or (
            lambda offer: check_fit(offer, configured.layout, configured.message_bytes)
        )
        self._newest = newest
        self._accepts = accepts
        self._proposed_weight = proposed_weight
        self._ratio = ratio
        self._at_once = at_once
        # An exchange with a neighbour moves from `_open` to `_completed` to `_added`. After that
        # the neighbour is free again.
        self._open: dict[str, Edge] = {}
        self._completed: dict[str, Exchanged] = {}
        # The neighbours whose delta has been added, but is in no message of this peer yet.
        self._added: set[str] = set()
        self._last_exchange: dict[str, int] = {}  # by peer; a higher number is more recent
        self._queue: list[str] = []  # neighbours in the order in which they are asked
        # The duration of the last exchange with each neighbour.
        self._durations_s: dict[str, float] = {}
        # An estimate of that duration if no other exchange had been open.
        self._alone_s: dict[str, float] = {}
        # The download in the last exchange with each neighbour.
        self._transfers: dict[str, Transfer] = {}

    @property
    def is_busy(self) -> bool:
        """Whether no further exchange may begin."""
        return len(self._open) + len(self._completed) >= self._at_once()

    @property
    def has_completed(self) -> bool:
        """Whether `take_completed` would return an exchange."""
        return bool(self._completed)

    def _is_free(self, peer: str) -> bool:
        return not any(peer in taken for taken in (self._open, self._completed, self._added))

    # Between two rounds.

    def take_completed(self) -> tuple[Exchanged, ...]:
        """Remove and return the oldest completed exchanges, up to a total weight of 1.

        The caller must add their deltas to the model, and publish the resulting message, before it
        calls `begin`.
        """
        taken = []
        weight = 0.0
        for peer, exchanged in list(self._completed.items()):
            weight += exchanged.weight
            if weight > MAX_WEIGHT:
                break
            taken.append(self._completed.pop(peer))
            self._added.add(peer)
        return tuple(taken)

    def begin(self, peers: Collection[str], *, one_way: Mapping[str, float] = NO_PEERS) -> None:
        """Open exchanges with the free neighbours among `peers`. Call this after a new message was
        published.

        The neighbours in `one_way` only give their message. The mapping has the weight of each.
        """
        self._added.clear()
        # Give up the exchanges that lack only an overdue `Have`.
        for edge in list(self._open.values()):
            if edge.peer_message and self._has_stalled(edge):
                self._give_up(edge)
        self._queue = sorted(
            filter(self._is_free, {*peers, *one_way}),
            key=lambda peer: (self._last_exchange.get(peer, 0), peer),
        )
        # The tasks share one iterator, so no neighbour is asked twice.
        peers_to_ask = iter(list(self._queue))
        for _ in range(min(len(self._queue), self._at_once() - len(self._open))):
            self._nursery.start_soon(self._ask_in_order, peers_to_ask, one_way)

    def on_linked(self, peer: str) -> None:
        """Continue an exchange over a new link: expect the neighbour's request again, and repeat
        the `Have` that it may have missed.
        """
        if (edge := self._open.get(peer)) is not None:
            edge.is_requested = False
            if edge.offer is not None:
                self._confirm(edge, edge.offer)

    def forget(self, peer: str) -> None:
        """End the exchange with a neighbour that is gone, or whose learner has restarted."""
        if peer in self._open:
            self._end(self._open[peer])

    def on_model_replaced(self) -> None:
        """Discard all exchanges, because the earlier messages do not belong to the new model."""
        self._completed.clear()
        for edge in list(self._open.values()):
            self._give_up(edge)

    def duration_s(self) -> float:
        """Estimate how long an exchange takes with the slowest neighbour that has one open, or with
        the slowest of all if none is open. Returns 0 before the first exchange.
        """
        now = trio.current_time()
        for edge in self._open.values():
            duration_s = max(self._durations_s.get(edge.peer, 0.0), edge.transfer.duration_s(now))
            self._durations_s[edge.peer] = duration_s
        chosen = self._open or self._durations_s
        return max((self._durations_s[peer] for peer in chosen), default=0.0)

    def last_transfer(self, peer: str) -> Transfer | None:
        """Return the transfer of a neighbour's message in the last completed exchange."""
        return self._transfers.get(peer)

    def shortest_s(self) -> float:
        """Return how long a single exchange takes over the fastest connection; 0 before the
        first."""
        return min(self._alone_s.values(), default=0.0)

    async def finish(self) -> tuple[Exchanged, ...]:
        """At the end of training, wait for the open exchanges while they make progress, and return
        the completed ones. Otherwise what slow neighbours have learnt lately would be lost."""
        while any(not self._has_stalled(edge) for edge in self._open.values()):
            with trio.move_on_after(CHECK_S):
                await self._local.changed()
        return self.take_completed()

    def _has_stalled(self, edge: Edge) -> bool:
        """Whether this peer's download has stalled, or the neighbour's `Have` is overdue."""
        now = trio.current_time()
        if edge.peer_message is None:
            return now > edge.transfer.stalls_at()
        # The neighbour's download should take no longer than this peer's. `progress_s` is the time
        # at which this peer's last chunk arrived.
        return now > edge.transfer.progress_s + max(STALL_S, self.duration_s())

    # Messages and requests from neighbours.

    def provide(self, peer: str, stream: str) -> Blob:
        """Return this peer's message to a neighbour that opens an exchange (ASK), or that answers
        this peer's request (ANSWER). Raises FetchFailed.
        """
        edge = self._open.get(peer)
        asks = stream == ASK
        link = self._local.overlay.links.get(peer)
        data_link = None if link is None else link.data
        # A second request means that the neighbour has given up the last exchange. The exception is
        # a request over a new connection, which asks for the rest of the message.
        if asks and edge is not None and edge.is_requested and edge.data_link is data_link:
            self._end(edge)
            edge = None
        # For fairness, a queued neighbour may open an exchange only if it is among the next that
        # this peer would ask itself.
        next_in_queue = self._queue[: max(1, self._at_once() - len(self._open))]
        is_next = peer in next_in_queue or peer not in self._queue
        if asks and not self.is_busy and self._is_free(peer) and is_next and self._accepts(peer):
            edge = self._open_with(peer)
            if edge is not None:
                self._nursery.start_soon(self._fetch, edge, ANSWER)
        if edge is None:
            raise FetchFailed("this peer exchanges with another neighbour now, or has nothing new")
        edge.is_requested = True
        edge.data_link = data_link
        return edge.sent

    def on_have(self, peer: str, note: Have) -> None:
        """Handle a neighbour's note that it has received this peer's message, or has given up the
        exchange.
        """
        edge = self._open.get(peer)
        if edge is None:
            return
        if note.over:
            self._end(edge)
        elif note.round == edge.own_message.version:
            # `note.share` is the neighbour's proposal, which `_ratio` converts to this peer's side.
            edge.weight = min(edge.proposed_weight, note.share * self._ratio(peer))
            self._complete(edge)

    # Internals.

    async def _ask_in_order(self, peers: Iterator[str], one_way: Mapping[str, float]) -> None:
        """Open an exchange with one free neighbour after the other, until this peer is busy."""
        for peer in peers:
            if self.is_busy:
                return
            if self._is_free(peer) and (edge := self._open_with(peer)):
                # A one-way neighbour sends no `Have`, so its weight is set now.
                edge.weight = one_way.get(peer)
                await self._fetch(edge, STREAM if peer in one_way else ASK)
        self._queue = []  # all queued neighbours were busy

    def _open_with(self, peer: str) -> Edge | None:
        """Open an exchange with this peer's newest message; None if there is no message yet."""
        own_message = self._newest(UNFORGED)
        sent = self._newest(peer)
        if own_message is None or sent is None:
            return None
        self._open[peer] = Edge(
            peer, own_message, sent, self._proposed_weight(peer), Transfer(trio.current_time())
        )
        return self._open[peer]

    async def _fetch(self, edge: Edge, stream: str) -> None:
        def progress(received: int, size: int) -> None:
            edge.transfer.on_progress(received, size, trio.current_time())

        peer = edge.peer
        with edge.scope:
            try:
                offer, peer_message = await self._local.overlay.fetch(
                    peer, self._run, stream, NEWEST, check=self._check, progress=progress
                )
            except FetchFailed as error:
                log.debug("no exchange with %s: %s", short(peer), error)
                if isinstance(error, Unfit):
                    self._local.trust.refuse(peer, error.cause, str(error))
                self._give_up(edge)
                return
            edge.offer = offer
            edge.peer_message = peer_message
            self._local.bytes_received += len(peer_message)
            edge.transfer.ended_s = trio.current_time()
            if stream != STREAM:  # a one-way neighbour expects no confirmation
                self._confirm(edge, offer)
            self._complete(edge)

    def _confirm(self, edge: Edge, offer: Offer) -> None:
        self._local.send(edge.peer, Have(self._run, offer.version, share=edge.proposed_weight))

    def _complete(self, edge: Edge) -> None:
        offer = edge.offer
        peer_message = edge.peer_message
        peer = edge.peer
        if offer is None or peer_message is None or edge.weight is None:
            return
        duration_s = edge.transfer.duration_s(trio.current_time())
        self._durations_s[peer] = duration_s
        # The open exchanges have shared this peer's line, so one alone would be that much faster.
        self._alone_s[peer] = duration_s / len(self._open)
        self._transfers[peer] = edge.transfer
        self._completed[peer] = Exchanged(
            peer,
            own_message=edge.own_message.data,
            peer_message=peer_message,
            weight=edge.weight,
            duration_s=duration_s,
            offer=offer,
            sent=edge.own_message.version,
        )
        self._last_exchange[peer] = 1 + max(self._last_exchange.values(), default=0)
        del self._open[peer]
        self._queue = sorted(self._queue, key=lambda peer: self._last_exchange.get(peer, 0))
        self._local.touch()

    def _give_up(self, edge: Edge) -> None:
        """End an exchange, and tell the neighbour if it takes part."""
        # The neighbour has this exchange open if it has requested this peer's message, or if it has
        # begun to send its own message in a two-way exchange (whose weight is still None).
        has_begun_to_send = edge.transfer.fraction > 0
        if edge.is_requested or (has_begun_to_send and edge.weight is None):
            self._local.send(edge.peer, Have(self._run, round=0, over=True))
        self._end(edge)

    def _end(self, edge: Edge) -> None:
        if self._open.get(edge.peer) is edge:
            del self._open[edge.peer]
        edge.scope.cancel()
