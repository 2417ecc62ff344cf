"""Fetches the neighbours' messages (their models or updates) in the background while this peer
trains. `Inbox` keeps them until their round, and `Gathered` is what a round passes to the learner
to mix.

A neighbour *announces* each message with a small note, and then *offers* it with its size and
*layout* (a digest of the tensors' names and shapes). To request it *ahead* means before it exists.

Rules kept here:
- a message is requested ahead, so that it travels as soon as it exists. If that was not possible or
  has failed, it is requested when its sender announces it. Only an announced message is mixed;
- the announcement of a newer round cancels the transfer of an older one;
- a message with another layout, size or round than expected is refused before memory is allocated,
  and the refusal is counted against its sender.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

import trio

from daemon.job.state.group import Group
from daemon.job.state.trust import LAYOUT, SIZE, WRONG_ROUND
from daemon.job.state.waiting import Transfer
from gossipd.api.metrics import ExchangePlan
from learner.protocol.channel import Buffer
from learner.protocol.shared_memory import Payload
from overlay.identity.ids import short
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

STREAM = "round"
MODEL = "model"
NEWEST = -1
BYTES_PER_VALUE = 4  # float32


# refuse(peer, cause, detail) counts a refused message against its sender.
Refuse = Callable[[str, str, str], None]


class Unfit(FetchFailed):
    """An offered message cannot be used; `cause` is one of those in `state.trust`."""

    def __init__(self, cause: str, message: str) -> None:
        super().__init__(message)
        self.cause = cause


@dataclass(frozen=True, slots=True)
class Received:
    """One neighbour's message of round `version`, float32 [values] as bytes, with the offered
    `layout`."""

    version: int
    vectors: Buffer
    layout: str = ""


@dataclass(slots=True)
class Request:
    """A neighbour's message of round `version`, from its request until it is mixed."""

    version: int
    stream: str
    is_announced: bool = False
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    transfer: Transfer | None = None
    received: Received | None = None
    arrived_bytes: int = 0


@dataclass(slots=True)
class Incoming:
    """The requests and transfers of one neighbour's messages."""

    requests: dict[int, Request] = field(default_factory=dict)  # by round
    transfer: Transfer | None = None  # of the last announced message
    failed: set[int] = field(default_factory=set)  # rounds: refused, given up or failed
    deleted_bytes: int = 0

    def begin(self, request: Request) -> Transfer:
        """The transfer of a message. It begins with its offer or its announcement, whichever comes
        first: the time before is the neighbour's work."""
        if request.transfer is None:
            now = trio.current_time()
            last = self.transfer
            request.transfer = Transfer(now) if last is None else last.next(now)
        return request.transfer

    def cancel(self, version: int) -> None:
        """End a request, and delete its message."""
        if (request := self.requests.pop(version, None)) is not None:
            request.scope.cancel()
            self.deleted_bytes += request.arrived_bytes
            if request.transfer is not None:
                request.transfer.give_up(trio.current_time())


@dataclass(frozen=True, slots=True)
class Gathered:
    """The messages of a round and their weights, by peer, and the peer's own weight."""

    received: dict[str, Received] = field(default_factory=dict)
    weights: dict[str, float] = field(default_factory=dict)
    own_weight: float = 1.0
    partners: tuple[str, ...] = ()
    missing: int = 0  # partners without whose message this peer continues
    waited_s: float = 0.0
    slow: tuple[str, ...] = ()  # partners whose connections are too slow for a round
    early_s: float = 0.0  # by which half of the partners finished their work before this peer
    exchange_s: float = 0.0  # duration of an exchange that the round did not wait for
    # Async: this peer's messages for which those in `received` were exchanged, and their ages in
    # its own rounds. Sync: those with which the last ones in `received` are compared; the weights
    # of these differences are no part of the sum of 1 (`idle_peers`).
    earlier: tuple[Payload, ...] = ()
    ages: Mapping[str, int] = field(default_factory=dict)
    steps: tuple[Buffer, ...] = ()  # opposite steps from pairwise exchanges, to be added
    copies: tuple[str, ...] = ()  # neighbours whose copies the learner has to keep
    exchanged: tuple[str, ...] = ()  # peers whose exchanges over several rounds were just added
    summed: tuple[str, ...] = ()  # peers whose updates are in a sum, and were not `received`
    idle_s: float = 0.0  # in the state `waiting`, without a group; no time of the round
    plan: ExchangePlan | None = None  # if it differs from a round without one
    own_place: int | None = None  # as in `Mix`, if the mean becomes the joint model
    bases: tuple[str, ...] | None = None  # as in `Mix`, if the neighbours' copies are mixed

    @property
    def models(self) -> int:
        """How many models of other peers the round mixes in."""
        return len(self.received) + len(self.steps) + len(self.exchanged) + len(self.summed)

    def without_messages(self) -> Gathered:
        """Return a copy without the messages' bytes, to free their memory after the mixing."""
        received = {
            peer: replace(message, vectors=bytearray()) for peer, message in self.received.items()
        }
        return replace(self, received=received, earlier=(), steps=(bytearray(),) * len(self.steps))


class Inbox:
    """Fetches and keeps the messages. Its transfers run in the given nursery."""

    def __init__(
        self,
        overlay: Group,
        nursery: trio.Nursery,
        *,
        run: str,
        layout: str,
        size_bytes: int,
        changed: Callable[[], None],
        refuse: Refuse,
        check: Callable[[str, Offer], None] | None = None,
    ) -> None:
        """`check(stream, offer)` replaces the comparison of an offer with `layout` and `size_bytes`
        (see `copies`)."""
        self._overlay = overlay
        self._nursery = nursery
        self._run = run
        self._changed = changed
        self._refuse = refuse
        self._check = check or (lambda stream, offer: check_fit(offer, layout, size_bytes))
        self._from: defaultdict[str, Incoming] = defaultdict(Incoming)

    def ask(self, peer: str, version: int, stream: str = STREAM) -> None:
        """Let a neighbour send its message of round `version` as soon as it has it."""
        self._request(peer, version, stream)

    def has_asked(self, peer: str, version: int, stream: str) -> bool:
        """Whether a message is requested, or here."""
        request = self._from[peer].requests.get(version)
        return request is not None and request.stream == stream

    def pull(self, peer: str, version: int, stream: str = STREAM) -> None:
        """A neighbour has announced its message of round `version`: fetch it, unless it is on its
        way or no longer needed."""
        request = self._request(peer, version, stream)
        if request is not None and not request.is_announced:
            request.is_announced = True
            incoming = self._from[peer]
            for older in [other for other in incoming.requests if other < version]:
                incoming.cancel(older)
            incoming.transfer = incoming.begin(request)

    def got(self, peer: str, version: int) -> Received | None:
        """A neighbour's message of exactly round `version`, if it is announced and has arrived."""
        request = self._from[peer].requests.get(version)
        return request.received if request is not None and request.is_announced else None

    def failed(self, peer: str, version: int) -> bool:
        """Whether a neighbour's message of round `version` was refused, given up or failed."""
        return version in self._from[peer].failed

    def transfer(self, peer: str) -> Transfer | None:
        """The transfer of a neighbour's last announced message."""
        return self._from[peer].transfer

    def give_up(self, peer: str, version: int) -> None:
        """Cancel the transfer of a neighbour's message of round `version`, or delete the
        message."""
        self._from[peer].failed.add(version)
        self.cancel(peer, version)

    def cancel(self, peer: str, version: int) -> None:
        """Cancel a transfer like `give_up`, but allow the message to be requested again."""
        self._from[peer].cancel(version)

    def peers(self) -> set[str]:
        """The neighbours whose messages are here or requested."""
        return {peer for peer, incoming in self._from.items() if incoming.requests}

    def forget(self, peer: str) -> None:
        """The neighbour has left or begins anew: delete its messages and cancel their transfers."""
        if (incoming := self._from.pop(peer, None)) is not None:
            for version in list(incoming.requests):
                incoming.cancel(version)

    def close(self) -> None:
        """The run has ended: cancel all transfers."""
        for peer in self.peers():
            self.forget(peer)

    def finish(self, version: int) -> int:
        """Round `version` is over: delete its messages, and those of earlier rounds. Returns how
        many bytes had arrived of the messages that were deleted since the last call."""
        count = 0
        for incoming in self._from.values():
            for over in [other for other in incoming.requests if other <= version]:
                incoming.cancel(over)
            if incoming.failed:
                incoming.failed = {other for other in incoming.failed if other > version}
            count = count + incoming.deleted_bytes
            incoming.deleted_bytes = 0
        return count

    def _request(self, peer: str, version: int, stream: str) -> Request | None:
        """The request for a message, which is made if there is none; None if it has failed."""
        incoming = self._from[peer]
        if version in incoming.failed:
            return None
        request = incoming.requests.get(version)
        if request is None or (request.stream != stream and not request.is_announced):
            incoming.cancel(version)
            request = Request(version, stream)
            incoming.requests[version] = request
            self._nursery.start_soon(self._fetch, peer, incoming, request)
        return request

    async def _fetch(self, peer: str, incoming: Incoming, request: Request) -> None:
        """Fetch one requested message. A request that was made ahead may fail without harm: it is
        made again once the message is announced."""
        version = request.version
        stream = request.stream

        def fits(offer: Offer) -> None:
            self._check(stream, offer)
            if offer.version != version:
                raise Unfit(WRONG_ROUND, f"round {offer.version} offered for round {version}")
            incoming.begin(request).size_bytes = offer.size_bytes

        def progress(received: int, size: int) -> None:
            request.arrived_bytes = received
            incoming.begin(request).on_progress(received, size, trio.current_time())

        with request.scope:
            while request.received is None and not request.scope.cancel_called:
                ahead = not request.is_announced
                try:
                    offer, vectors = await self._overlay.fetch(
                        peer, self._run, stream, version, check=fits, progress=progress, ahead=ahead
                    )
                except FetchFailed as error:
                    if incoming.requests.get(version) is not request:  # cancelled just now
                        return
                    if isinstance(error, Unfit) or not ahead:
                        self._on_failed(peer, version, error)
                    elif not request.is_announced:
                        incoming.cancel(version)
                else:
                    request.received = Received(offer.version, vectors, offer.layout)
                    incoming.begin(request).ended_s = trio.current_time()
                    if request.is_announced:
                        self._changed()

    def _on_failed(self, peer: str, version: int, error: FetchFailed) -> None:
        log.info("round %d of %s not received: %s", version, short(peer), error)
        self.give_up(peer, version)
        if isinstance(error, Unfit):
            self._refuse(peer, error.cause, str(error))
        self._changed()


def check_fit(offer: Offer, layout: str, size_bytes: int) -> None:
    """Raises Unfit if the offered message has another layout or size."""
    if offer.layout != layout:
        message = f"its model has another layout ({offer.layout[:32]!r} instead of {layout})"
        raise Unfit(LAYOUT, message)
    if offer.size_bytes != size_bytes:
        raise Unfit(SIZE, f"{offer.size_bytes} bytes offered instead of {size_bytes}")
