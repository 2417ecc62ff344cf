"""Fetch the neighbours' messages in the background while this peer trains, and what a round has of
them to mix.

Rules kept here:
- there is one transfer per neighbour: the message of a newer round cancels that of an older one;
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
from learner.protocol.channel import Buffer
from learner.protocol.shared_memory import Payload
from overlay.identity.ids import short
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

STREAM, MODEL = "round", "model"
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
class Incoming:
    """What comes from one neighbour: the newest message, and the transfer of the next one."""

    received: Received | None = None
    transfer: Transfer | None = None  # the last one
    fetching: tuple[int, trio.CancelScope] | None = None  # the round, while it is fetched
    failed: set[int] = field(default_factory=set)  # rounds: refused, given up or failed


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
    # its own rounds.
    earlier: tuple[Payload, ...] = ()
    ages: Mapping[str, int] = field(default_factory=dict)
    steps: tuple[Buffer, ...] = ()  # opposite steps from pairwise exchanges, to be added
    copies: tuple[str, ...] = ()  # neighbours whose copies the learner has to keep
    exchanged: tuple[str, ...] = ()  # peers whose exchanges over several rounds were just added

    def without_messages(self) -> Gathered:
        """The same after mixing. The memory of the messages is then free for the next round."""
        received = {p: replace(r, vectors=bytearray()) for p, r in self.received.items()}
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
        stream: Callable[[str], str] | None = None,
        check: Callable[[str, Offer], None] | None = None,
    ) -> None:
        """`stream(peer)` is the stream to request from a neighbour; `check` replaces the comparison
        of its offer with `layout` and `size_bytes` (see `copies`)."""
        self._overlay = overlay
        self._nursery = nursery
        self._run = run
        self._changed = changed
        self._refuse = refuse
        self._stream = stream or (lambda peer: STREAM)
        self._check = check or (lambda peer, offer: check_fit(offer, layout, size_bytes))
        self._from: defaultdict[str, Incoming] = defaultdict(Incoming)

    def pull(self, peer: str, version: int) -> None:
        """Start to fetch a neighbour's message of round `version`, if it is still needed."""
        incoming = self._from[peer]
        if (incoming.received and incoming.received.version >= version) or (
            version in incoming.failed
        ):
            return
        if incoming.fetching is not None:
            current, scope = incoming.fetching
            if current >= version:
                return
            scope.cancel()
        now, last, scope = trio.current_time(), incoming.transfer, trio.CancelScope()
        incoming.fetching = version, scope
        incoming.transfer = transfer = Transfer(now) if last is None else last.next(now)
        self._nursery.start_soon(self._pull, peer, version, scope, transfer)

    def got(self, peer: str, version: int) -> Received | None:
        """A neighbour's message of exactly round `version`, if it has arrived."""
        held = self._from[peer].received
        return held if held is not None and held.version == version else None

    def failed(self, peer: str, version: int) -> bool:
        """Whether a neighbour's message of round `version` was refused, given up or failed."""
        return version in self._from[peer].failed

    def transfer(self, peer: str) -> Transfer | None:
        """The last transfer from a neighbour."""
        return self._from[peer].transfer

    def give_up(self, peer: str, version: int) -> None:
        """Cancel the transfer of a neighbour's message of round `version`, or delete the
        message."""
        incoming = self._from[peer]
        incoming.failed.add(version)
        if incoming.fetching is not None and incoming.fetching[0] == version:
            incoming.fetching[1].cancel()
            incoming.fetching = None
            assert incoming.transfer is not None
            incoming.transfer.give_up(trio.current_time())
        if self.got(peer, version):
            incoming.received = None

    def peers(self) -> set[str]:
        """The neighbours whose messages are here or on their way."""
        return {peer for peer, one in self._from.items() if one.received or one.fetching}

    def forget(self, peer: str) -> None:
        """The neighbour has left or begins anew: delete its message and cancel its transfer."""
        incoming = self._from.pop(peer, None)
        if incoming is not None and incoming.fetching is not None:
            incoming.fetching[1].cancel()

    def close(self) -> None:
        """The run has ended: cancel all transfers."""
        for peer in self.peers():
            self.forget(peer)

    def finish(self, version: int) -> None:
        """Round `version` is mixed: delete its messages."""
        for incoming in self._from.values():
            if incoming.received is not None and incoming.received.version <= version:
                incoming.received = None
            incoming.failed = {other for other in incoming.failed if other > version}

    async def _pull(
        self, peer: str, version: int, scope: trio.CancelScope, transfer: Transfer
    ) -> None:
        def fits(offer: Offer) -> None:
            self._check(peer, offer)
            if offer.version != version:
                raise Unfit(WRONG_ROUND, f"round {offer.version} offered for round {version}")

        def progress(received: int, size: int) -> None:
            transfer.on_progress(received, size, trio.current_time())

        incoming = self._from[peer]
        with scope:
            try:
                offer, vectors = await self._overlay.fetch(
                    peer, self._run, self._stream(peer), version, check=fits, progress=progress
                )
            except FetchFailed as error:
                log.info("round %d of %s not received: %s", version, short(peer), error)
                if isinstance(error, Unfit):
                    self._refuse(peer, error.cause, str(error))
                incoming.failed.add(version)
                transfer.give_up(trio.current_time())
            else:
                transfer.ended_s = trio.current_time()
                if incoming.fetching == (version, scope):  # otherwise it was given up
                    incoming.received = Received(offer.version, vectors, offer.layout)
        if incoming.fetching == (version, scope):
            incoming.fetching = None
            self._changed()


def check_fit(offer: Offer, layout: str, size_bytes: int) -> None:
    """Raises Unfit if the offered message has another layout or size."""
    if offer.layout != layout:
        message = f"its model has another layout ({offer.layout[:32]!r} instead of {layout})"
        raise Unfit(LAYOUT, message)
    if offer.size_bytes != size_bytes:
        raise Unfit(SIZE, f"{offer.size_bytes} bytes offered instead of {size_bytes}")
