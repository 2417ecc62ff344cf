"""Runs exchanges in the background, so that no round waits for them. Async jobs use them for all
neighbours, and sync jobs for connections that are too slow for a round.

Theory of operation. The unit is an edge. After a round, a peer asks its free neighbours for their
newest messages x_j. It keeps its own newest message x_i, and the neighbour fetches that. Both
continue to train. When each side has told the other that the message arrived (`Have`), each adds
its share of the difference, w (x_j − x_i) and w (x_i − x_j), to what it has learnt meanwhile. The
two steps cancel, so the sum of the models does not change.

Rules kept here:
- an edge is free again when this peer has a message that contains the last step over it. Otherwise
  the same difference would be added twice;
- `at_once` exchanges are open at a time, so that they do not share a slow connection. Then the
  neighbours take turns: one is refused until this peer has asked all those with which it has
  exchanged less recently;
- w is the smaller of the shares that both sides name, so it is the same at both. If records are
  weighted, w times a side's records is the same at both (`learner.job.sizes`);
- a round adds steps whose weights sum to 1 at most, or it would overshoot the average. When the
  number of neighbours has changed, more may be complete: they are added in the next round;
- after a lost link, the exchange goes on over the next one. If a neighbour ends before the last
  `Have` has arrived, only one side adds its step. This is rare and harmless;
- some neighbours only give their message: those that mix it along a one-way edge, and in async jobs
  those that speak an earlier protocol version. Then this peer alone adds its step.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

import trio

from daemon.job.exchange.inbox import NEWEST, STREAM, Unfit, check_fit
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

# The names of the streams: the message of an exchange that this peer opens, and of one that the
# neighbour has opened. A request for ANSWER never opens or ends an exchange; otherwise two peers
# could answer each other with new requests for ever.
ASK = "slow"
ANSWER = "slow answer"
# How often an open exchange is checked if nothing else happens.
CHECK_S = 1.0
MAX_WEIGHT = 1 + 1e-9  # of the steps that are added together
NO_PEERS: Mapping[str, float] = MappingProxyType({})


@dataclass(slots=True)
class Edge:
    """An exchange that is not complete. `own_message` is this peer's message, `peer_message` the
    neighbour's, `share` the largest weight that this peer gives to their difference. Only an
    attacker (for tests) sends another message than `own_message`."""

    peer: str
    own_message: Blob
    sent: Blob
    share: float
    transfer: Transfer
    offer: Offer | None = None
    peer_message: Buffer | None = None
    is_requested: bool = False  # whether the neighbour has requested `own_message`
    data_link: DataLink | None = None  # that carried this request
    weight: float | None = None  # known when the neighbour has received `own_message`
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


@dataclass(frozen=True, slots=True)
class Exchanged:
    """A completed exchange. Both messages are float32 [values] as bytes, and `weight` is that of
    their difference. `offer` describes the neighbour's message, and `sent` is the round of
    `own_message`."""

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
        share: Callable[[str], float] = lambda peer: HALF,
        ratio: Callable[[str], float] = lambda peer: 1.0,
        at_once: Callable[[], int] = lambda: 1,
        check: Callable[[Offer], None] | None = None,
    ) -> None:
        """The callbacks take a neighbour's id:

        `newest` returns this peer's last message for it; for '' it returns the true message, also
        at an attacker. `accepts` says whether to exchange with it when it asks. `share` returns the
        largest weight that this peer gives to their difference. `ratio` returns how many times as
        much as this peer it counts.

        `at_once` returns how many exchanges may be open. `check` replaces the comparison of an
        offer with the layout and size in `configured`."""
        self._local = local
        self._nursery = nursery
        self._run = run
        self._check = check or (
            lambda offer: check_fit(offer, configured.layout, configured.message_bytes)
        )
        self._newest = newest
        self._accepts = accepts
        self._share = share
        self._ratio = ratio
        self._at_once = at_once
        self._open: dict[str, Edge] = {}
        self._completed: dict[str, Exchanged] = {}
        self._added: set[str] = set()  # whose step is in no message of this peer yet
        self._last_exchange: dict[str, int] = {}  # by peer; a higher number is more recent
        self._queue: list[str] = []  # neighbours in the order in which they are asked
        self._durations_s: dict[str, float] = {}  # of the last exchange with each neighbour
        self._alone_s: dict[str, float] = {}  # what it would have taken by itself
        self._transfers: dict[str, Transfer] = {}  # of the last exchange with each neighbour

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
        """The oldest completed exchanges, each returned once. Their steps must be in the message
        after which `begin` is called."""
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
        """After a message was made available: open exchanges with these neighbours, as far as they
        are free. Those of `one_way` only give their message, which gets this weight."""
        self._added.clear()
        for edge in list(self._open.values()):
            if edge.peer_message and self._has_stalled(edge):
                self._give_up(edge)
        self._queue = sorted(
            filter(self._is_free, {*peers, *one_way}),
            key=lambda peer: (self._last_exchange.get(peer, 0), peer),
        )
        asked = iter(list(self._queue))
        for _ in range(min(len(self._queue), self._at_once() - len(self._open))):
            self._nursery.start_soon(self._ask_in_order, asked, one_way)

    def on_linked(self, peer: str) -> None:
        """A new link. Both sides request the other's message again, and get what is missing."""
        if (edge := self._open.get(peer)) is not None:
            edge.is_requested = False
            if edge.offer is not None:
                self._confirm(edge, edge.offer)

    def forget(self, peer: str) -> None:
        """A neighbour has left or is no longer one, or its learner has restarted."""
        if peer in self._open:
            self._end(self._open[peer])

    def on_model_replaced(self) -> None:
        """This peer's earlier messages no longer belong to its model."""
        self._completed.clear()
        for edge in list(self._open.values()):
            self._give_up(edge)

    def duration_s(self) -> float:
        """The longest duration of the open exchanges, or else of the last ones; 0 if there were
        none."""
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
        """At the end of training, wait for the open exchanges while they make progress. Otherwise
        what slow neighbours have learnt since the last exchange would be lost."""
        while any(not self._has_stalled(edge) for edge in self._open.values()):
            with trio.move_on_after(CHECK_S):
                await self._local.changed()
        return self.take_completed()

    def _has_stalled(self, edge: Edge) -> bool:
        now = trio.current_time()
        if edge.peer_message is None:
            return now > edge.transfer.stalls_at()
        # The neighbour's transfer should take no longer than this peer's.
        return now > edge.transfer.progress_s + max(STALL_S, self.duration_s())

    # Messages and requests from neighbours.

    def provide(self, peer: str, stream: str) -> Blob:
        """This peer's message, for a neighbour that opens an exchange (ASK) or answers this peer's
        request (ANSWER). Raises FetchFailed."""
        edge = self._open.get(peer)
        asks = stream == ASK
        link = self._local.overlay.links.get(peer)
        data_link = None if link is None else link.data
        # A second request: the neighbour has given up the last exchange, unless it asks over a new
        # data link for the rest of the message.
        if asks and edge is not None and edge.is_requested and edge.data_link is data_link:
            self._end(edge)
            edge = None
        first = self._queue[: max(1, self._at_once() - len(self._open))]
        is_next = peer in first or peer not in self._queue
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
        """A neighbour has received this peer's message, or has given up the exchange."""
        edge = self._open.get(peer)
        if edge is None:
            return
        if note.over:
            self._end(edge)
        elif note.round == edge.own_message.version:
            edge.weight = min(edge.share, note.share * self._ratio(peer))
            self._complete(edge)

    # Internals.

    async def _ask_in_order(self, peers: Iterator[str], one_way: Mapping[str, float]) -> None:
        """Open an exchange with one free neighbour after the other, until this peer is busy."""
        for peer in peers:
            if self.is_busy:
                return
            if self._is_free(peer) and (edge := self._open_with(peer)):
                edge.weight = one_way.get(peer)
                await self._fetch(edge, ASK if edge.weight is None else STREAM)
        self._queue = []  # all of them were busy

    def _open_with(self, peer: str) -> Edge | None:
        own_message = self._newest("")
        sent = self._newest(peer)
        if own_message is None or sent is None:
            return None
        self._open[peer] = Edge(
            peer, own_message, sent, self._share(peer), Transfer(trio.current_time())
        )
        return self._open[peer]

    async def _fetch(self, edge: Edge, stream: str) -> None:
        """Fetch the neighbour's message, and confirm it."""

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
            if stream != STREAM:
                self._confirm(edge, offer)
            self._complete(edge)

    def _confirm(self, edge: Edge, offer: Offer) -> None:
        self._local.send(edge.peer, Have(self._run, offer.version, share=edge.share))

    def _complete(self, edge: Edge) -> None:
        """Complete an exchange, if the neighbour's message has arrived and the weight is known."""
        offer = edge.offer
        peer_message = edge.peer_message
        peer = edge.peer
        if offer is None or peer_message is None or edge.weight is None:
            return
        duration_s = edge.transfer.duration_s(trio.current_time())
        self._durations_s[peer] = duration_s
        self._alone_s[peer] = duration_s / len(self._open)
        self._transfers[peer] = edge.transfer
        self._completed[peer] = Exchanged(
            peer,
            edge.own_message.data,
            peer_message,
            edge.weight,
            duration_s,
            offer,
            edge.own_message.version,
        )
        self._last_exchange[peer] = 1 + max(self._last_exchange.values(), default=0)
        del self._open[peer]
        self._queue = sorted(self._queue, key=lambda peer: self._last_exchange.get(peer, 0))
        self._local.touch()

    def _give_up(self, edge: Edge) -> None:
        """End an exchange, and tell the neighbour if it takes part."""
        if edge.is_requested or (edge.transfer.fraction and edge.weight is None):
            self._local.send(edge.peer, Have(self._run, 0, over=True))
        self._end(edge)

    def _end(self, edge: Edge) -> None:
        if self._open.get(edge.peer) is edge:
            del self._open[edge.peer]
        edge.scope.cancel()
