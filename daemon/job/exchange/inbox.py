"""Fetches the neighbours' messages while this peer trains, and keeps them until their round.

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
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import trio

from daemon.job.state.group import Group
from daemon.job.state.trust import LAYOUT, SIZE, WRONG_ROUND
from daemon.job.state.waiting import Transfer
from gossipd.api.metrics import ExchangePlan
from learner.job.damping import UNKNOWN
from learner.job.forms import MixingRow
from learner.protocol.channel import Buffer
from learner.slices.history import Entry
from overlay.identity.ids import short
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

# The names of two streams: that of a round's message, and that of the model for a joining peer.
STREAM = "round"
MODEL = "model"
NEWEST = -1  # in place of a round's number: requests the newest round that the neighbour has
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
    """One neighbour's message.

    - `version`: its round.
    - `vectors`: its values as bytes, float32 [values].
    - `layout`: the layout with which it was offered.
    """

    version: int
    vectors: Buffer
    layout: str = ""


@dataclass(slots=True)
class Request:
    """The state of a request for a neighbour's message of round `version`, until that message is
    mixed.

    `stream` is the name under which it is requested. Cancelling `scope` ends the download.
    `received` is None until the whole message has arrived.
    """

    version: int
    stream: str
    is_announced: bool = False  # false while the request is only made ahead
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    transfer: Transfer | None = None  # the download's timing; None until it begins
    received: Received | None = None
    arrived_bytes: int = 0  # how much of the message has arrived so far


@dataclass(slots=True)
class Incoming:
    """The requests and transfers of one neighbour's messages."""

    requests: dict[int, Request] = field(default_factory=dict)  # by round
    transfer: Transfer | None = None  # the transfer of the last announced message
    # The rounds whose messages were refused, were given up, or failed.
    failed: set[int] = field(default_factory=set)
    # The bytes that had arrived of deleted messages, until `Inbox.finish` counts them.
    deleted_bytes: int = 0

    def begin(self, request: Request) -> Transfer:
        """Return the request's `Transfer`, and start timing it if it is new.

        A transfer begins with the offer or the announcement, whichever comes first. The time before
        that is the neighbour's training.
        """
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
class GatheredEntry:
    """The results of a sliced exchange."""

    entry: Entry
    judged_changes: Sequence[bytes]  # of the partner `Trained.judged`; empty if they have not come
    judged_s: float  # how long the round has waited for them


@dataclass(frozen=True, slots=True)
class Gathered:
    """What a round has collected for mixing: the partners' messages by peer id, and their row."""

    received: dict[str, Received] = field(default_factory=dict)
    row: MixingRow = field(default_factory=MixingRow)
    partners: tuple[str, ...] = ()
    missing: int = 0  # how many partners' messages this peer continues without
    waited_s: float = 0.0  # how long the round has waited for its partners
    slow: tuple[str, ...] = ()  # partners whose connections are too slow for a round
    # How much earlier than this peer half of the partners finished their training.
    early_s: float = 0.0
    exchange_s: float = 0.0  # duration of an exchange that the round did not wait for
    # In an async job: the age of each own message in `row.earlier`, in this peer's rounds.
    ages: Mapping[str, int] = field(default_factory=dict)
    # The neighbours of whose models the learner has to keep copies (`copies`).
    copies: tuple[str, ...] = ()
    exchanged: tuple[str, ...] = ()  # peers whose background exchanges were just added
    # The peers whose updates are in a secure sum or in an entry, and so are not in `received`.
    summed: tuple[str, ...] = ()
    # The wait for a paused partner or a sum group, which does not count as the round's time. It has
    # nothing to do with idle peers.
    idle_s: float = 0.0
    sits_out: bool = False  # true if this peer's message has reached no partner of a joint model
    # The plan of this exchange; None if it is the same as without a plan.
    plan: ExchangePlan | None = None
    damping: float = UNKNOWN  # on which the partners agree (`learner.job.damping`)
    counts: bool = True  # false if the round has to be repeated
    entry: GatheredEntry | None = None
    twins: tuple[str, ...] = ()  # the partners whose change of a slice equals this peer's

    @property
    def models(self) -> int:
        """How many models of other peers the round mixes in."""
        sources = self.received, self.exchanged, self.summed
        return sum(map(len, sources))

    def without_messages(self) -> Gathered:
        """Return a copy without the messages' bytes, to free their memory after the mixing."""
        received = {
            peer: replace(message, vectors=bytearray()) for peer, message in self.received.items()
        }
        return replace(
            self,
            received=received,
            entry=self.entry and replace(self.entry, judged_changes=()),
            row=replace(self.row, earlier={}),
        )


class Inbox:
    """Fetches and keeps the messages. Its transfers run in the given nursery."""

    def __init__(
        self,
        overlay: Group,
        nursery: trio.Nursery,
        *,
        run: str,
        changed: Callable[[], None],
        refuse: Refuse,
        check: Callable[[str, Offer], None],
    ) -> None:
        """`check(stream, offer)` raises Unfit for a message that cannot be used."""
        self._overlay = overlay
        self._nursery = nursery
        self._run = run
        self._changed = changed  # wakes the round when a message has arrived or failed
        self._refuse = refuse
        self._check = check
        self._from: defaultdict[str, Incoming] = defaultdict(Incoming)  # by neighbour

    def ask(self, peer: str, version: int, stream: str = STREAM) -> None:
        """Request a neighbour's message of round `version` ahead."""
        self._request(peer, version, stream)

    def has_asked(self, peer: str, version: int, stream: str) -> bool:
        """Whether a message is requested, or here."""
        request = self._from[peer].requests.get(version)
        return request is not None and request.stream == stream

    def pull(self, peer: str, version: int, stream: str = STREAM) -> None:
        """Fetch a message that a neighbour has announced, unless it is already on its way or no
        longer needed.
        """
        request = self._request(peer, version, stream)
        if request is not None and not request.is_announced:
            request.is_announced = True
            incoming = self._from[peer]
            for older in [other for other in incoming.requests if other < version]:
                incoming.cancel(older)
            incoming.transfer = incoming.begin(request)

    def got(self, peer: str, version: int) -> Received | None:
        """Return a neighbour's message of exactly round `version`; None unless it is announced and
        has arrived.
        """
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
        """Delete the messages and transfers of a neighbour that has left or restarted."""
        if (incoming := self._from.pop(peer, None)) is not None:
            for version in list(incoming.requests):
                incoming.cancel(version)

    def close(self) -> None:
        """Cancel all transfers, because the training has ended."""
        for peer in self.peers():
            self.forget(peer)

    def finish(self, version: int) -> int:
        """Delete the messages of round `version` and of earlier rounds.

        Returns how many bytes had arrived of all messages that were deleted since the last call.
        """
        arrived_bytes = 0
        for incoming in self._from.values():
            for finished_round in [other for other in incoming.requests if other <= version]:
                incoming.cancel(finished_round)
            if incoming.failed:
                incoming.failed = {other for other in incoming.failed if other > version}
            arrived_bytes = arrived_bytes + incoming.deleted_bytes
            incoming.deleted_bytes = 0
        return arrived_bytes

    def _request(self, peer: str, version: int, stream: str) -> Request | None:
        """Return the request for a message, which may be new; None if the message has failed."""
        incoming = self._from[peer]
        if version in incoming.failed:
            return None
        request = incoming.requests.get(version)
        # A request that was made ahead may have guessed the wrong stream. Then replace it.
        if request is None or (request.stream != stream and not request.is_announced):
            incoming.cancel(version)
            request = Request(version, stream)
            incoming.requests[version] = request
            self._nursery.start_soon(self._fetch, peer, incoming, request)
        return request

    async def _fetch(self, peer: str, incoming: Incoming, request: Request) -> None:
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

        # `_on_failed` and `cancel` end this loop, because they cancel the request's scope.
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
                    # There are three cases:
                    # - an unfit message, or a failed request for an announced one, is final;
                    # - a request ahead is dropped if the message is still not announced. `pull`
                    #   will make a new one;
                    # - if the message was announced meanwhile, this loop requests it again.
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
