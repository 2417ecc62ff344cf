"""Connections between members that cannot dial each other: a third member passes on the bytes.

Theory of operation. A *caller* wants a connection to a *target*. It dials a relay that has a link
to the target, and names the target (message `Call`). The relay tells the target over their existing
link (`Ring`). The target dials the relay (`Pick`), and the relay joins the two connections. From
then on, the relay only copies bytes. The caller and the target start TLS with each other, and open
a link as on any other connection.

    caller            relay            target
      | -- Call -->     |                |
      |                 | -- Ring -->    |    on their existing link, with a random token
      |                 | <-- Pick --    |    on a new connection, with that token
      | <-- Joined --   |                |
      | <=========== TLS, copied ======> |

A member can also be its own relay (`relay://ITSELF/TARGET`), to get a further connection to a
neighbour that it cannot dial. It sends the Ring itself. After the Pick, it acts as the TLS client
on the connection that the target has opened. The target sees no difference.

A relay can also arrange a direct connection by hole punching. It tells each peer from which
address and port the other peer dials, and the two then dial each other at the same time
(`overlay.transport.punching`).

Rules kept here:
- only members can call, and only the relay's neighbours can be called. The relay can neither read
  the connection nor pretend to be its other end;
- TLS inside TLS would be slow, so each TLS session with the relay ends after an agreed last message
  (Joined or Pick), and its TCP connection is reused. Nothing more is sent until that message has
  arrived. `leave_tls` only returns the TCP connection, so the last message can still follow it;
- the relay's setting `overlay.relay` limits the number of connections, and a single member gets
  only a part of them;
- if one of the two joined connections ends, the other ends too.
"""

from __future__ import annotations

import ipaddress
import logging
import math
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

import trio

from overlay.addresses import Way, is_private, is_relayed, split_relayed
from overlay.identity.ids import short
from overlay.links.link import Link
from overlay.links.rate_limits import CALL, Limits, RateTable
from overlay.transport.endpoints import Endpoint, local_end, remote_end
from overlay.transport.nonblocking import End, end_of
from overlay.transport.punching import PUNCH_S, punch, share_port
from overlay.transport.resources import Resources
from overlay.transport.tls import Tls, leave_tls
from overlay.transport.websocket import (
    ConnectionLost,
    DialRefused,
    HandshakeFailed,
    Network,
    PeerStream,
    WebSocket,
    open_connection,
)
from overlay.wire.messages import RELAY, RELAY_PATH, Busy, Call, Joined, Meet, Pick, Ring

log = logging.getLogger("gossipd.overlay")

T = TypeVar("T")
M = TypeVar("M")

RING_S = 1.5  # how long a relay waits for the target; less than a caller's timeout (2 s or more)
MEMBERS_PART = 4  # one member gets at most 1 / MEMBERS_PART of a relay's connections
MAX_RINGS = 16  # the most rings that this peer answers at a time; more are ignored
COPY_BYTES = 64 * 1024  # each connection may buffer this many bytes in each direction
MAX_MESSAGE_BYTES = 1024


class Declined(Exception):
    """The relay refuses to forward a connection; the message says why."""


class RelayedNetwork:
    """Wraps a `Network`, so that it can also connect to `relay://RELAY/TARGET` and
    `punch://RELAY/TARGET`.
    """

    def __init__(
        self,
        network: Network,
        addresses: Callable[[str, bool], tuple[str, ...]],
        my_id: str,
        ring: Callable[[str], Awaitable[trio.abc.Stream]],
    ) -> None:
        """`addresses(peer, only_reached)` returns a member's direct addresses. With `only_reached`,
        it returns nothing if this peer has never reached the member there. `ring` is this peer's
        `Relay.ring`.
        """
        self._network = network
        self._addresses = addresses
        self._my_id = my_id
        self._ring = ring
        # False forbids hole punching, so that no connection enters through the firewall.
        self.punches = True

    async def connect(self, address: str) -> PeerStream:
        """Connect to a direct, relayed or punched address, and start TLS with the peer there."""
        relay, target = split_relayed(address)
        if not relay:
            return await self._network.connect(address)
        if is_relayed(address):
            return await self._network.secure(await self.open_stream(address))
        # The address is `punch://…`.
        self._check_punching()
        stream = await self._talk_to_relay(relay, partial(_meet, Call(target, punched=True)))
        if stream is None:
            return await self._connect_locally(target)
        return await self._network.secure(stream)

    async def open_stream(self, address: str) -> trio.abc.Stream:
        """Connect to a direct or relayed address without starting TLS. Raises DialRefused or
        OSError."""
        relay, target = split_relayed(address)
        if relay == self._my_id:
            return await self._ring(target)
        if relay:
            return await self._talk_to_relay(relay, partial(_call, target))
        if not isinstance(self._network, Tls):
            raise OSError("this peer has no certificate")
        return await self._network.open_stream(address)

    def _check_punching(self) -> None:
        if not self.punches:
            raise OSError("this peer is outbound only")

    async def _connect_locally(self, target: str) -> PeerStream:
        """Connect to a member behind the same router, at its own addresses. Raises OSError."""
        only_reached = False
        for address in self._addresses(target, only_reached):
            with suppress(OSError, DialRefused, HandshakeFailed):
                connected = await self._network.connect(address)
                if connected.peer_id == target:
                    return connected
                await trio.aclose_forcefully(connected.stream)
        raise OSError("the peer is behind the same router, and does not answer there")

    async def answer(self, relay: str, ring: Ring) -> trio.abc.Stream | None:
        """Answer a ring: dial the relay, and return the connection to the caller. Returns None if
        the caller is behind the same router, and will dial this peer's own address. Raises OSError.
        """
        if ring.punched:
            self._check_punching()
        pick = Pick(ring.token)
        talk: Callable[[WebSocket], Awaitable[trio.abc.Stream | None]] = (
            partial(_meet, pick) if ring.punched else partial(_pick, pick)
        )
        # Use only addresses that this peer has reached before. Otherwise a malicious relay could
        # make it dial any host.
        return await self._talk_to_relay(relay, talk, only_reached=True)

    async def _talk_to_relay(
        self,
        relay: str,
        talk: Callable[[WebSocket], Awaitable[T]],
        *,
        only_reached: bool = False,
    ) -> T:
        """Connect to a relay, at the first of its addresses that works. Then run `talk`, which
        exchanges the messages on that websocket, and return its result. Raises OSError.
        """
        reason = "has no address"
        for address in self._addresses(relay, only_reached):
            connection = open_connection(
                self._network, address, path=RELAY_PATH, max_message_bytes=MAX_MESSAGE_BYTES
            )
            try:
                async with connection as (socket, verified_id):
                    if verified_id != relay:
                        raise HandshakeFailed("another peer answers")
                    return await talk(socket)
            except Declined as error:
                reason = str(error)
                break  # the relay has answered, so its other addresses would not help
            except (
                OSError, ValueError, DialRefused, HandshakeFailed, ConnectionLost,
            ) as error:  # fmt: skip
                reason = str(error)
        raise OSError(f"relay {short(relay)}: {reason}")


async def _call(target: str, socket: WebSocket) -> trio.abc.Stream:
    """Call a member; returns the connection to it, without TLS."""
    await socket.send(RELAY.encode(Call(target)))
    _check(RELAY.decode(await socket.receive()), Joined)
    # The TCP connection must outlive the websocket.
    stream = await leave_tls(socket)
    socket.keep_open()
    return stream


async def _pick(pick: Pick, socket: WebSocket) -> trio.abc.Stream:
    """Answer a call; returns the connection to the caller, who speaks next."""
    stream = await leave_tls(socket)
    await socket.send(RELAY.encode(pick))
    socket.keep_open()
    return stream


async def _meet(message: Call | Pick, socket: WebSocket) -> trio.abc.Stream | None:
    """Punch a hole. Returns None if both peers are behind the same router."""
    # The punching dial must leave from the same local port as this connection, because the relay
    # tells the other peer the public port that it sees here.
    share_port(socket.stream)
    await socket.send(RELAY.encode(message))
    meet = _check(RELAY.decode(await socket.receive()), Meet)
    local = local_end(socket.stream)
    if not meet.host:
        return None
    relay_end = remote_end(socket.stream)
    if local is None or relay_end is None:
        raise OSError("this connection has no port")
    relay_host, _ = relay_end
    if not may_meet(meet.host, relay_host):
        raise OSError(f"the relay names {meet.host}, which it cannot have seen")
    return await punch(local, (meet.host, meet.port))


def may_meet(host: str, relay: str) -> bool:
    """Check whether a relay at the IP address `relay` can really have seen a connection from
    `host`. This keeps a malicious relay from making this peer dial its own machine or private
    network.
    """
    address = ipaddress.ip_address(host)
    is_odd = address.is_loopback or address.is_multicast or address.is_unspecified
    # A connection from a private address can reach only a relay that has a private address too.
    return not is_odd and (is_private(relay) or not is_private(host))


def _check(answer: object, expected: type[M]) -> M:
    if isinstance(answer, Busy):
        raise Declined(answer.reason)
    if not isinstance(answer, expected):
        raise Declined("gave a wrong answer")
    return answer


def _duplicate(stream: trio.abc.Stream) -> trio.abc.Stream:
    """Return a second handle of a connection, which outlives the task that has accepted it."""
    if isinstance(stream, trio.SocketStream):
        return trio.SocketStream(stream.socket.dup())
    return stream


@dataclass(slots=True)
class _Waiting:
    """A call that waits for its target.

    - `target`: the id of the called member;
    - `arrived`: set when the target has dialled this peer;
    - `socket`: the target's connection, once it has arrived;
    - `ended`: set when the call is over, so that the target's connection can be closed.
    """

    target: str
    arrived: trio.Event = field(default_factory=trio.Event)
    socket: WebSocket | None = None
    ended: trio.Event = field(default_factory=trio.Event)


class Relay:
    """Joins the connections of other members, and answers the calls to this one."""

    def __init__(
        self,
        network: RelayedNetwork,
        links: dict[str, Link],
        may_call: Callable[[str], bool],
        resources: Resources,
    ) -> None:
        """`links` has the live links by peer. `may_call` tells whether a peer may call."""
        self._may_call = may_call
        self._network = network
        self._links = links
        self._resources = resources
        self._waiting: dict[bytes, _Waiting] = {}  # by the token of the Ring
        self._callers: Counter[str] = Counter()  # by caller: its calls and connections now
        # Limits the calls of each caller and the rings to each target.
        self._rates = RateTable(Limits())
        self._answering = 0  # the rings for this peer that are queued or being answered
        self.passed_bytes = 0  # the bytes relayed between other members so far
        self._buffer = memoryview(bytearray(COPY_BYTES))
        # The two ends of the queue of rings for this peer, each with the id of its relay.
        self._send_ring, self._receive_ring = trio.open_memory_channel[tuple[str, Ring]](MAX_RINGS)

    @property
    def connections(self) -> int:
        """The number of connections between other members now."""
        return self._callers.total()

    def on_ring(self, relay: str, ring: Ring) -> None:
        """Queue a ring from the neighbour `relay`."""
        if self._answering >= MAX_RINGS:
            log.debug("a call through %s is ignored: too many", short(relay))
            return
        with suppress(trio.WouldBlock):
            self._send_ring.send_nowait((relay, ring))
            self._answering += 1

    async def answer_calls(self, accept: Callable[[trio.abc.Stream, Way], Awaitable[None]]) -> None:
        """Answer the queued rings, and pass each caller's connection to `accept`, like any incoming
        connection. Runs forever.
        """

        async def answer(relay: str, ring: Ring) -> None:
            try:
                with trio.fail_after(RING_S + PUNCH_S if ring.punched else RING_S):
                    stream = await self._network.answer(relay, ring)
            except (OSError, trio.TooSlowError) as error:
                log.debug("a call is not answered: %s", error)
                return
            except Exception:
                log.exception("a call is not answered: internal error")
                return
            finally:
                self._answering -= 1
            if stream is None:
                return
            try:
                await accept(stream, "punched" if ring.punched else "relayed")
            finally:
                await trio.aclose_forcefully(stream)

        async with trio.open_nursery() as nursery:
            async for relay, ring in self._receive_ring:
                nursery.start_soon(answer, relay, ring)

    async def serve(
        self, socket: WebSocket, message: object, peer: str, handshake_done: Callable[[], None]
    ) -> None:
        """Serve a connection from the member `peer`, whose first message is a Call or a Pick.
        `handshake_done` is called to lift the handshake's time limit.
        """
        match message:
            case Call():
                await self._serve_caller(socket, message, peer, handshake_done)
            case Pick():
                # Hand the target's connection to the task that serves the call. This task must stay
                # until the call ends, because returning would close the connection.
                waiting = self._waiting.pop(message.token, None)
                if waiting is None or waiting.target != peer:
                    raise HandshakeFailed("no caller waits for this peer")
                waiting.socket = socket
                waiting.arrived.set()
                handshake_done()
                await waiting.ended.wait()
            case _:
                raise HandshakeFailed("the first message is no call")

    async def ring(self, target: str) -> trio.abc.Stream:
        """Ask a neighbour to dial this peer. Returns the connection without TLS; close it after
        use. Raises OSError.
        """
        if target not in self._links:
            raise OSError(f"no link to {short(target)}")
        if self._rates.of(target).count(Ring, 1, trio.current_time()):
            raise OSError(f"too many calls to {short(target)}")
        waiting = _Waiting(target)
        try:
            await self._wait_for_pick(waiting, punched=False)
            if waiting.socket is None:
                raise OSError(f"no answer from {short(target)}")
            stream = _duplicate(await leave_tls(waiting.socket))
            waiting.socket.keep_open()
            return stream
        finally:
            waiting.ended.set()

    async def _wait_for_pick(self, waiting: _Waiting, *, punched: bool) -> None:
        """Send a Ring to the target, and wait up to RING_S for its Pick. If the Pick comes,
        `waiting.socket` is set.
        """
        token = secrets.token_bytes(16)
        self._waiting[token] = waiting
        try:
            self._links[waiting.target].put(Ring(token, punched))
            with trio.move_on_after(RING_S):
                await waiting.arrived.wait()
        finally:
            self._waiting.pop(token, None)

    async def _serve_caller(
        self, socket: WebSocket, call: Call, caller: str, handshake_done: Callable[[], None]
    ) -> None:
        if reason := self._refusal(call.target, caller):
            await socket.send(RELAY.encode(Busy(reason)))
            return
        self._callers[caller] += 1
        waiting = _Waiting(call.target)
        try:
            await self._wait_for_pick(waiting, punched=call.punched)
            if waiting.socket is None:
                await socket.send(RELAY.encode(Busy("got no answer from that peer")))
            elif call.punched:
                await self._introduce(socket, waiting.socket)
            else:
                streams = await leave_tls(socket), await leave_tls(waiting.socket)
                await socket.send(RELAY.encode(Joined()))
                handshake_done()
                await self._join(*streams)
        finally:
            waiting.ended.set()
            self._callers -= Counter([caller])

    def _refusal(self, target: str, caller: str) -> str:
        """Why a call is not passed on, '' if it is."""
        max_connections = self._resources.relayed
        if target not in self._links:
            return "has no link to that peer"
        if not self._may_call(caller):
            return "does not know you yet"
        if self._callers.total() >= max_connections:
            return "has too many connections"
        has_whole_share = self._callers[caller] >= math.ceil(max_connections / MEMBERS_PART)
        now = trio.current_time()
        if has_whole_share or self._rates.of(caller).count(CALL, 1, now):
            return "has too many connections of you"
        if self._rates.of(target).count(Ring, 1, now):
            return "has too many connections to that peer"
        return ""

    async def _introduce(self, caller: WebSocket, target: WebSocket) -> None:
        """Tell each of two peers from which address the other peer dials, and wait until both hang
        up.
        """
        caller_end = remote_end(caller.stream)
        target_end = remote_end(target.stream)
        # An empty host tells the peers not to punch, because they are behind the same router.
        if caller_end is None or target_end is None or caller_end[0] == target_end[0]:
            caller_end = target_end = ("", 0)

        async def tell(socket: WebSocket, end: Endpoint) -> None:
            with suppress(ConnectionLost):
                await socket.send(RELAY.encode(Meet(*end)))
                await socket.receive()

        with trio.move_on_after(2 * PUNCH_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(tell, caller, target_end)
                nursery.start_soon(tell, target, caller_end)

    async def _join(self, caller: trio.abc.Stream, target: trio.abc.Stream) -> None:
        """Copy bytes between two connections in both directions, until one of them ends."""
        # An `End` wraps a connection, so that it reads and writes without waiting.
        ends = end_of(caller), end_of(target)

        async def pass_on(source: End, sink: End) -> None:
            with suppress(OSError, trio.ClosedResourceError):
                while True:
                    await source.readable()
                    size = source.read_into(self._buffer)
                    if size == 0:  # the end of the stream
                        break
                    size = size or 0  # None means that there were no data after all
                    # All connections share the buffer, so copy the data before the next `await`.
                    data = memoryview(bytes(self._buffer[:size]))
                    await self._resources.upload.pay(len(data))  # the bandwidth limit
                    while (data := data[sink.write(data) :]) or not sink.flush():
                        await sink.writable()
                    self.passed_bytes += size
            nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pass_on, *ends)
                nursery.start_soon(pass_on, *ends[::-1])
        finally:
            for end in ends:
                end.close()
