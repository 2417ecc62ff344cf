"""Opens the connections between peers: plain TCP connections, and websockets over any Trio stream.

`Tcp` opens streams, and the module `tls` adds encryption. `open_client` and `open_server` run
trio-websocket on a stream, and add time limits, size limits and uniform errors.

Rules kept here:
- a connection is open inside an `async with`; leaving the block always closes the socket;
- every handshake has a deadline and fails at once when the stream ends (trio-websocket alone would
  wait forever if the stream ends during a handshake);
- faults of the other side raise HandshakeFailed or ConnectionLost, nothing else;
- the caller must keep calling `receive`, or unread messages hold up the pings.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from socket import gaierror
from typing import Protocol

import h11
import trio
import trio_websocket
import wsproto.utilities

from gossipd.system import sockets
from overlay.addresses import host_of, is_loopback, joined_address, split_address
from overlay.transport.accepting import open_listeners, serve_connections
from overlay.transport.congestion import keep_window, limit_segments
from overlay.transport.endpoints import socket_below
from overlay.transport.frame_limit import FrameCount
from overlay.transport.internals import attempts
from overlay.transport.proxy import ProxyFailed, open_stream
from overlay.transport.tls_stream import alert_of
from overlay.wire.messages import SUBPROTOCOL

# trio-websocket reads 4 KiB at a time by default, which is several times slower.
RECEIVE_BUFFER_BYTES = 256 * 1024
MESSAGE_QUEUE = 16  # how many received messages may wait for `receive`
HANDSHAKE_S = 5.0
# TCP keep-alive: the idle time before the first probe, the interval of probes, and their number.
QUIET_S = 10
PROBE_INTERVAL_S = 3
KEEP_ALIVE_PROBES = 3

StreamHandler = Callable[[trio.abc.Stream], Awaitable[None]]

UNRESOLVED = "its name does not resolve; check the name, and this computer's DNS or HTTPS_PROXY"


class HandshakeFailed(Exception):
    """The TLS, websocket or gossipd handshake failed."""


class ConnectionLost(Exception):
    """The connection has ended. `orderly`: the other side closed it."""

    def __init__(self, reason: str, *, orderly: bool) -> None:
        super().__init__(reason)
        self.orderly = orderly


class DialRefused(Exception):
    """The address refused the connection. If the proxy has failed too, the message says why."""

    def __init__(self, message: str = "", *, has_proxy_failed: bool = False) -> None:
        super().__init__(message)
        self.has_proxy_failed = has_proxy_failed


@dataclass(frozen=True, slots=True)
class PeerStream:
    """A connected stream, with the verified id and certificate (DER) of the other end; both are
    empty without a certificate."""

    stream: trio.abc.Stream
    peer_id: str = ""
    certificate: bytes = b""


class Dialling(Protocol):
    """Opens streams to addresses."""

    async def connect(self, address: str) -> PeerStream:
        """Connect to `ws://host:port` or `wss://host:port`. Raises DialRefused, OSError when
        unreachable, or HandshakeFailed."""


class Network(Dialling, Protocol):
    """Opens and accepts streams: over TLS or TCP in a daemon, in memory in a test."""

    secured: bool
    """Whether peers have certificates."""

    async def secure(self, stream: trio.abc.Stream) -> PeerStream:
        """Perform the client's side of the handshake. Raises HandshakeFailed."""

    async def accept(self, stream: trio.abc.Stream) -> PeerStream:
        """Perform the server's side of the handshake. Raises HandshakeFailed."""

    async def listen(
        self, address: str, handler: StreamHandler, task_status: trio.TaskStatus[str]
    ) -> None:
        """Serve `host:port`. The task status is the address that others dial, with the actual
        port."""


class Tcp:
    """Plain TCP connections, without certificates."""

    secured = False

    def __init__(self, *, loopback_only: bool = False, asks_for_bbr: bool = True) -> None:
        """With `loopback_only`, only this machine can be dialled. That is for links without TLS,
        and for the malicious peers in tests. With `asks_for_bbr`, a connection may switch to the
        congestion control BBR, which keeps its speed after a pause (module `congestion`).
        """
        self._loopback_only = loopback_only
        self._asks_for_bbr = asks_for_bbr

    async def connect(self, address: str) -> PeerStream:
        host, port = split_address(address)
        if self._loopback_only and not is_loopback(host):
            raise OSError(f"{address} is not on this machine; this peer dials only loopback")
        try:
            stream = await open_stream(host, port)
        except OSError as error:
            raise _dial_error(address, error) from None
        if (below := socket_below(stream)) is not None:  # the stream may be TLS to a proxy
            _keep_alive(below)
        return await self.secure(stream)

    async def secure(self, stream: trio.abc.Stream) -> PeerStream:
        self.prepare(stream)
        return PeerStream(stream)

    accept = secure  # without TLS, neither side has a handshake to do

    def prepare(self, stream: trio.abc.Stream) -> None:
        """Ask for BBR if it helps. Call this for every connection, however it was opened."""
        if self._asks_for_bbr:
            keep_window(stream)

    async def listen(
        self,
        address: str,
        handler: StreamHandler,
        task_status: trio.TaskStatus[str],
        scheme: str = "ws",
    ) -> None:
        host, port = split_address(address)
        # "*" means all interfaces: listen with IPv4 first, and then with IPv6 on the same port.
        listeners = await open_listeners("0.0.0.0" if host == "*" else host, port)
        actual_port = listeners[0].socket.getsockname()[1]
        if host == "*":
            with suppress(OSError):  # a machine without IPv6
                listeners += await open_listeners("::", actual_port)
        if not is_loopback(host):  # use smaller packets, because VPNs may drop full-sized ones
            for listener in listeners:
                limit_segments(listener.socket)

        async def handle(stream: trio.SocketStream) -> None:
            _keep_alive(stream)
            await handler(stream)

        async with trio.open_nursery() as nursery:
            for listener in listeners:
                nursery.start_soon(serve_connections, listener, handle, nursery)
            task_status.started(f"{scheme}://{joined_address(host, actual_port)}")


def _dial_error(address: str, error: OSError) -> DialRefused | OSError:
    """Return the error to raise for a failed `open_stream`, which may have tried several IP
    addresses directly, and then an HTTP proxy.

    The dial counts as refused only if every direct attempt was refused, because a refusal is
    evidence of a crash.
    """
    has_proxy_failed = isinstance(error, ProxyFailed)
    # None if the direct attempt has timed out, or was not made.
    direct_error = error.direct if isinstance(error, ProxyFailed) else error
    causes = attempts(direct_error) if direct_error else [TimeoutError("no answer")]
    proxy_suffix = f", and {error}" if has_proxy_failed else ""
    if all(isinstance(cause, ConnectionRefusedError) for cause in causes):
        message = f"connection refused by {address}{proxy_suffix}"
        return DialRefused(message, has_proxy_failed=has_proxy_failed)
    if isinstance(direct_error, gaierror) and not has_proxy_failed:
        return OSError(f"cannot reach {address}: {UNRESOLVED} ({direct_error})")
    return OSError(f"cannot reach {address}: {causes[0]}{proxy_suffix}")


class WebSocket:
    """One open websocket that carries binary messages."""

    def __init__(
        self, connection: trio_websocket.WebSocketConnection, stream: WatchedStream
    ) -> None:
        self._connection = connection
        self._stream = stream

    @property
    def path(self) -> str:
        """The request path, which selects the kind of link."""
        return self._connection.path or ""

    @property
    def stream(self) -> trio.abc.Stream:
        """The connection below."""
        return self._stream.inner

    async def send(self, data: bytes) -> None:
        """Send one message. Raises ConnectionLost."""
        try:
            await self._connection.send_message(data)
        except (trio_websocket.ConnectionClosed, trio.ClosedResourceError) as error:
            raise self._lost(error) from None

    async def receive(self) -> bytes:
        """The next message. Raises ConnectionLost, also for a text message."""
        try:
            message = await self._connection.get_message()
        except trio_websocket.ConnectionClosed as error:
            raise self._lost(error) from None
        self._stream.message_taken()
        if isinstance(message, str):
            raise ConnectionLost("sent a text message", orderly=False)
        return message

    async def release(self) -> trio.abc.Stream:
        """Stop receiving, and return the stream below, for a data link or a relay to take over. The
        other side must be waiting for an answer, because bytes that it sends meanwhile are lost.
        """
        return await self._stream.release()

    def keep_open(self) -> None:
        """Keep the released stream open when the websocket's `async with` block ends."""
        self._stream.is_kept = True

    async def close(self, reason: str) -> None:
        """Close the connection with a reason; the caller's scope limits the time."""
        await self._connection.aclose(1000, reason[:100])

    @property
    def bytes_sent(self) -> int:
        """Like `bytes_received`, this includes the frames and the handshake."""
        return self._stream.bytes_sent

    @property
    def bytes_received(self) -> int:
        return self._stream.bytes_received

    def _lost(self, error: Exception) -> ConnectionLost:
        """Build the error for a connection that has ended, with the best known reason."""
        closed = self._connection.closed
        # The close codes 1000 and 1001 mean "normal closure" and "going away" (RFC 6455, 7.4.1).
        orderly = closed is not None and closed.code in (1000, 1001)
        reason = (closed.reason if closed is not None else "") or self._stream.alert or "closed"
        return ConnectionLost(reason, orderly=orderly)


@asynccontextmanager
async def open_client(
    stream: trio.abc.Stream, *, host: str, path: str, max_message_bytes: int
) -> AsyncIterator[WebSocket]:
    """The client's end of a websocket. Raises HandshakeFailed; inside the block, a fault of the
    peer raises only ConnectionLost."""
    watched = WatchedStream(stream, max_message_bytes)
    try:
        async with _open_nursery(_reader_error) as nursery:
            with _handshake(watched):
                connection = await trio_websocket.wrap_client_stream(
                    nursery,
                    watched,  # type: ignore[arg-type]
                    host,
                    path,
                    subprotocols=[SUBPROTOCOL],
                    message_queue_size=MESSAGE_QUEUE,
                    max_message_size=max_message_bytes,
                    receive_buffer_size=RECEIVE_BUFFER_BYTES,
                )
                watched.established = True
            if not watched.established:  # the time is over, or the stream has ended
                raise HandshakeFailed(watched.alert or "no websocket handshake in time")
            yield WebSocket(connection, watched)
            nursery.cancel_scope.cancel()
    finally:
        if not watched.is_kept:
            await trio.aclose_forcefully(stream)


@asynccontextmanager
async def open_connection(
    network: Dialling, address: str, *, path: str, max_message_bytes: int
) -> AsyncIterator[tuple[WebSocket, str]]:
    """Dial an address; yields a websocket and the peer's verified id ('' without a certificate).
    Raises DialRefused, OSError or HandshakeFailed."""
    connected = await network.connect(address)
    async with open_client(
        connected.stream, host=host_of(address), path=path, max_message_bytes=max_message_bytes
    ) as socket:
        yield socket, connected.peer_id


@asynccontextmanager
async def open_server(
    stream: trio.abc.Stream, *, paths: tuple[str, ...], max_message_bytes: int
) -> AsyncIterator[WebSocket]:
    """The server's end of a websocket, for the request paths in `paths`; see `open_client`."""
    watched = WatchedStream(stream, max_message_bytes)
    try:
        async with _open_nursery(_reader_error) as nursery:
            with _handshake(watched):
                connection = await _accept(nursery, watched, paths, max_message_bytes)
                watched.established = True
            if not watched.established:
                raise HandshakeFailed("no websocket handshake in time")
            yield WebSocket(connection, watched)
            nursery.cancel_scope.cancel()
    finally:
        if not watched.is_kept:
            await trio.aclose_forcefully(stream)


async def _accept(
    nursery: trio.Nursery, stream: WatchedStream, paths: tuple[str, ...], max_message_bytes: int
) -> trio_websocket.WebSocketConnection:
    request = await trio_websocket.wrap_server_stream(
        nursery,
        stream,
        message_queue_size=MESSAGE_QUEUE,
        max_message_size=max_message_bytes,
        receive_buffer_size=RECEIVE_BUFFER_BYTES,
    )
    if request.path not in paths or SUBPROTOCOL not in request.proposed_subprotocols:
        await request.reject(404 if request.path not in paths else 400)
        raise HandshakeFailed(f"requested {request.path[:40]!r}, which is no gossipd link here")
    return await request.accept(subprotocol=SUBPROTOCOL)


class WatchedStream(trio.abc.Stream):
    """A wrapper between a stream and trio-websocket. It counts bytes, limits received data that
    completes no message, and cancels the websocket handshake when the stream ends.
    """

    def __init__(self, inner: trio.abc.Stream, max_message_bytes: int) -> None:
        self.inner = inner
        # The most bytes that may arrive before the caller takes the next message: a full queue, two
        # more messages, and one read of the socket.
        self._max_pending_bytes = (MESSAGE_QUEUE + 2) * max_message_bytes + RECEIVE_BUFFER_BYTES
        self._bytes_at_last_message = 0
        self._frames = FrameCount()  # limits the frames that complete no message, such as pings
        self.handshake_scope: trio.CancelScope | None = None  # set by `_handshake`
        # Whether the websocket handshake has succeeded.
        self.established = False
        # Why the stream has failed, in plain words; '' if unknown.
        self.alert = ""
        self.bytes_sent = 0
        self.bytes_received = 0
        self._reading = trio.CancelScope()  # around the current read, which `release` cancels
        # Whether `inner` stays open after the websocket's `async with` block.
        self.is_kept = False
        self._is_released = False
        # Set when trio-websocket's reader task has stopped after `release`.
        self._has_stopped = trio.Event()

    async def release(self) -> trio.abc.Stream:
        """Stop reading for good, and return the inner stream."""
        self._is_released = True
        self._reading.cancel()
        await self._has_stopped.wait()
        return self.inner

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self.bytes_received and not self.bytes_sent:
            # This side has received first, so it is the server, and this is its handshake response.
            # All bytes that arrive from now on are frames.
            self._frames.begin()
        self.bytes_sent += len(data)
        try:
            await self.inner.send_all(data)
        except trio.Cancelled:
            # Part of a frame may be sent already; the peer would read the next frame as its rest.
            await trio.aclose_forcefully(self.inner)
            raise

    async def wait_send_all_might_not_block(self) -> None:
        await self.inner.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        with trio.CancelScope() as self._reading:
            if not self._is_released:
                return await self._receive_some(max_bytes)
        # After `release`, the reader task stays here, so that it reads nothing more.
        self._has_stopped.set()
        await trio.sleep_forever()
        raise AssertionError

    async def _receive_some(self, max_bytes: int | None) -> bytes | bytearray:
        try:
            data = await self.inner.receive_some(max_bytes)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            self.alert = alert_of(error)
            self._ended()
            raise
        self.bytes_received += len(data)
        pending_bytes = self.bytes_received - self._bytes_at_last_message
        # trio-websocket's own limit, max_message_size, does not count empty fragments and pings.
        if pending_bytes > self._max_pending_bytes or not self._frames.feed(data):
            self.alert = "sent too much data without a complete message"
            await self.aclose()
            raise trio.BrokenResourceError(self.alert)
        if not data:
            self._ended()
        return data

    def message_taken(self) -> None:
        """Reset the count of pending bytes."""
        self._bytes_at_last_message = self.bytes_received

    async def aclose(self) -> None:
        self._ended()
        await self.inner.aclose()

    def _ended(self) -> None:
        if self.handshake_scope is not None and not self.established:
            self.handshake_scope.cancel()


def _handshake(stream: WatchedStream) -> trio.CancelScope:
    """Return the cancel scope for a handshake, which ends after HANDSHAKE_S or with the stream."""
    stream.handshake_scope = trio.move_on_after(HANDSHAKE_S)
    return stream.handshake_scope


def open_unwrapping_nursery() -> AbstractAsyncContextManager[trio.Nursery]:
    """A nursery that raises a single exception without an exception group around it."""
    return _open_nursery(_unwrap)


@asynccontextmanager
async def _open_nursery(
    translate: Callable[[BaseExceptionGroup], BaseException],
) -> AsyncIterator[trio.Nursery]:
    """A nursery that raises `translate(group)` instead of an exception group.

    The exception is raised outside the `except` block, and its variable is deleted, to avoid a
    reference cycle through its context or its traceback. A cycle would keep the buffers of a lost
    connection in memory until the next full garbage collection.
    """
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
        return
    except BaseExceptionGroup as group:
        error = translate(group)
    try:
        raise error from None
    finally:
        del error


def _reader_error(group: BaseExceptionGroup) -> BaseException:
    """What to raise for the errors in the nursery of trio-websocket's reader task.

    The reader raises errors of the connection into its nursery: a rejected handshake, a broken
    stream, or a failed answer to an invalid frame. A group of only such errors becomes one
    HandshakeFailed; other exceptions are raised unwrapped.
    """
    connection_errors, others = group.split(_is_connection_error)
    if others is not None:
        return _unwrap(others)
    assert connection_errors is not None
    error = _unwrap(connection_errors)
    return HandshakeFailed(alert_of(error) or str(error) or "connection broke")


def _is_connection_error(error: BaseException) -> bool:
    broken = (trio.BrokenResourceError, trio.ClosedResourceError, trio_websocket.ConnectionClosed)
    protocol = (trio_websocket.HandshakeError, h11.ProtocolError, wsproto.utilities.ProtocolError)
    # wsproto raises UnicodeDecodeError for a header line that is not ASCII.
    return isinstance(error, (*broken, *protocol, UnicodeError))


def _unwrap(error: BaseException) -> BaseException:
    """The only exception in a group, or the group itself."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


def _keep_alive(stream: trio.SocketStream) -> None:
    """Make the kernel close an idle connection whose other side is gone. The module `nonblocking`
    handles connections that have unacknowledged data.
    """
    sockets.keep_alive(
        stream, quiet_s=QUIET_S, interval_s=PROBE_INTERVAL_S, probes=KEEP_ALIVE_PROBES
    )
