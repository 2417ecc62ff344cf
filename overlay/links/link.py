"""Defines `Link`, the state of one live connection to a neighbour.

Rules kept here:
- a sender never waits for a slow peer. Messages go into a queue, the *outbox*, which is bounded in
  messages and in bytes. A full outbox ends the link;
- cancelling the link's `scope` ends the link at once, whereas `close` sends the queued messages
  first.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from overlay.addresses import Way
from overlay.links.rate_limits import PeerRates
from overlay.membership.clocks import Reading
from overlay.transfer.data_link import DataLink, Speeds
from overlay.transport.websocket import ConnectionLost, WebSocket
from overlay.wire.codec import size_of
from overlay.wire.messages import CONTROL, ControlMessage

# If more messages or bytes than this wait for a neighbour, its link ends and is dialled again. For
# comparison, a member table of 10,000 members has 1.3 MB.
OUTBOX_MESSAGES = 4096
OUTBOX_BYTES = 16 * 1024 * 1024
# How long `close` may take to send the queued messages.
CLOSE_S = 1.0


@dataclass(slots=True)
class _Close:
    """The last entry of an outbox: it tells `write` to close the websocket."""

    reason: str


@dataclass(slots=True)
class _Queued:
    message: ControlMessage
    size_bytes: int


@dataclass(slots=True, eq=False)
class Link:
    """A live control link to the neighbour `peer`."""

    peer: str
    # The random id that the dialling peer chose. A data link presents it to find its control link.
    link_id: bytes
    socket: WebSocket
    # Limits how fast the neighbour may send to this peer.
    rates: PeerRates
    address: str  # the address that this peer has dialled; '' if the neighbour dialled
    way: Way  # "direct", "punched" through NAT routers, or "relayed"
    version: int  # the protocol version that both peers speak
    is_relay: bool = False  # whether the neighbour's certificate says that it only relays
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    # None while there is no data link.
    data: DataLink | None = None
    speeds: Speeds = field(default_factory=Speeds)  # of the last large transfers
    # Senders of tensors wait for this event. It is set while there is a data link. It is also set
    # when the whole link has ended, so that no sender waits for ever.
    data_ready: trio.Event = field(default_factory=trio.Event)
    # Set once a data link is needed, which makes the dialling peer open it.
    data_wanted: trio.Event = field(default_factory=trio.Event)
    # The last comparison with the neighbour's clock.
    clock: Reading | None = None
    # Whether `close` was called. Messages that are queued after that are dropped.
    closing: bool = False
    ended: trio.Event = field(default_factory=trio.Event)  # `manager` sets it
    waiting_bytes: int = 0  # the bytes in the outbox
    # The two ends of the outbox.
    _send: trio.MemorySendChannel[_Queued | _Close] = field(init=False)
    _receive: trio.MemoryReceiveChannel[_Queued | _Close] = field(init=False)

    @property
    def dialled(self) -> bool:
        """Whether this peer has dialled the other one."""
        return bool(self.address)

    def __post_init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel(OUTBOX_MESSAGES)

    def round_trip_s(self) -> float | None:
        """Return the data link's round-trip time as the kernel has measured it. Returns None if
        there is no data link, or if the operating system does not report this time.
        """
        return None if self.data is None else self.data.round_trip_s()

    def put(self, message: ControlMessage) -> None:
        """Queue a control message, without waiting."""
        if not self.closing:
            queued = _Queued(message, size_of(message))
            self.waiting_bytes += queued.size_bytes
            if self.waiting_bytes > OUTBOX_BYTES:
                self.scope.cancel()
            self._put(queued)

    def close(self, reason: str) -> None:
        """Send the queued messages and close the websocket with `reason`. The link ends within
        CLOSE_S, even if the peer reads nothing."""
        if not self.closing:
            self.closing = True
            self.scope.deadline = trio.current_time() + CLOSE_S
            self._put(_Close(reason))

    def attach(self, data: DataLink) -> None:
        """Use this data link, and end the previous one."""
        if self.data is not None:
            self.data.end()
        self.data = data
        self.data_ready.set()

    def detach(self, data: DataLink) -> None:
        """Forget a data link that has ended."""
        if self.data is data:
            self.data = None
            self.data_ready = trio.Event()

    async def write(self) -> None:
        """Send the queued messages until the link ends."""
        async for queued in self._receive:
            if isinstance(queued, _Close):
                await self.socket.close(queued.reason)
                self.scope.cancel()
                return
            try:
                await self.socket.send(CONTROL.encode(queued.message, self.version))
            except ConnectionLost:
                return  # the task that reads the socket reports the reason
            self.waiting_bytes -= queued.size_bytes

    def _put(self, queued: _Queued | _Close) -> None:
        try:
            self._send.send_nowait(queued)
        except (trio.WouldBlock, trio.BrokenResourceError):
            self.scope.cancel()
