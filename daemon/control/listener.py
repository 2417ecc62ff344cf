"""Accepts the control API's connections on a Unix socket or a TCP port, and enforces their limits.

Hypercorn speaks HTTP/1.1 and websocket on each connection. But this module decides which
connections are accepted, and how long each may last. Hypercorn's own server is not used, because it
does not limit the number of connections, waits forever for a client that does not read, and ends
when one connection fails.

Rules kept here:
- a listener serves at most MAX_CONNECTIONS connections. MAX_REFUSED further ones get the status
  503, and the rest are closed at once;
- against slow-loris attacks, a connection is closed after HEAD_LIMIT_S without an admitted request.
  That limits the TLS handshake, the request line and headers, and the pause between two requests.
  The ASGI application stops this `Clock` while it serves a request;
- a client that reads nothing for SEND_LIMIT_S is disconnected;
- an error on a connection ends only that connection;
- on a Unix socket, a client may pass one file descriptor of shared memory with its first bytes (for
  the tensors of `average`). The descriptor is closed with the connection.
"""

from __future__ import annotations

import functools
import logging
import math
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from daemon.control.access import NotAdmitted, check_private
from daemon.control.hypercorn_connection import Connection
from daemon.control.libraries import hypercorn
from daemon.control.local_listener import LocalListener, lingering
from daemon.control.responses import MAX_BODY_BYTES, Receive, Send, refuse
from daemon.storage import audit
from gossipd.system import local_connections, passed_memory, sockets, users
from overlay.addresses import joined_address
from overlay.transport.accepting import serve_connections

log = logging.getLogger("gossipd.control")

MAX_CONNECTIONS = 64
MAX_REFUSED = 16
HEAD_LIMIT_S = 5.0
SEND_LIMIT_S = 30.0
# The usual size of a read. It is small, because a compressed websocket frame can grow a
# thousandfold before its size is checked.
RECEIVE_BYTES = 8192
# The size of a read for the tensors of an admitted request. It is large, because each read costs
# Hypercorn several task switches.
LARGE_READ_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Tls:
    """The certificate (chain) and key of a listener, both PEM."""

    certificate: Path
    key: Path

    def context(self) -> ssl.SSLContext:
        """Create the server's TLS context, for TLS 1.2 or later. Raises an OSError that names the
        file.
        """
        # Fail here if the file is missing, because the error of `ssl` would not name it.
        self.certificate.stat()
        check_private(self.key)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.set_alpn_protocols(["http/1.1"])
        try:
            # With an empty password, an encrypted key fails instead of prompting on the terminal.
            context.load_cert_chain(self.certificate, self.key, password="")
        except ssl.SSLError as error:
            reason = error.reason or error
            message = f"{self.certificate} and {self.key} are no certificate and its key"
            raise OSError(f"{message}, in PEM and without a password ({reason})") from None
        return context


class Clock:
    """The deadline of a connection."""

    def __init__(self, scope: trio.CancelScope) -> None:
        self._scope = scope

    def start(self) -> None:
        """Set the deadline to HEAD_LIMIT_S from now."""
        self._scope.deadline = trio.current_time() + HEAD_LIMIT_S

    def stop(self) -> None:
        """Remove the deadline."""
        self._scope.deadline = math.inf

    def cut(self) -> None:
        """End the connection now."""
        self._scope.cancel()


async def serve(
    app: Any,
    bind: str,
    tls: Tls | None = None,
    *,
    task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve an ASGI application at `bind` ('host:port', or 'unix:PATH' also on Windows).

    The address that was bound is reported through `task_status`. If binding fails, this raises an
    OSError whose filename is `bind`. The application finds these in scope["state"]:
    - "clock": its connection's Clock;
    - "user": the client's name for the audit log;
    - "large_reads": `_BoundedStream.large_reads`;
    - "passed_memory": a function that returns the client's shared memory, or None.
    """
    config = hypercorn.Config()
    config.errorlog = log
    config.websocket_max_message_size = MAX_BODY_BYTES
    config.include_server_header = False
    context = tls.context() if tls is not None else None
    connections = _Connections(app, config, context)
    listener: trio.abc.Listener[trio.SocketStream]
    try:
        if bind.startswith("unix:"):
            listener = LocalListener(Path(bind.removeprefix("unix:")))
            handle = connections.handle_local
            address = bind
        else:
            host, _, port = bind.rpartition(":")
            sock = sockets.bound_socket(host.strip("[]"), int(port))
            sock.listen(config.backlog)
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(sock))
            handle = connections.handle
            scheme = "http" if tls is None else "https"
            address = f"{scheme}://{joined_address(*sock.getsockname()[:2])}"
    except OSError as error:
        error.filename = bind  # the system's error does not name the address
        raise
    async with trio.open_nursery() as nursery:
        task_status.started(address)
        try:
            await serve_connections(listener, handle, nursery)
        finally:
            connections.abort()


async def _too_many(scope: dict[str, Any], receive: Receive, send: Send) -> None:
    """The ASGI application that refuses the connections beyond MAX_CONNECTIONS."""
    reason = (
        f"the daemon has too many connections ({MAX_CONNECTIONS} is the limit); end other clients"
        " of its control API, and try again\n"
    )
    await refuse(scope, receive, send, NotAdmitted(503, reason))


class _Connections:
    """The open connections of one listener."""

    def __init__(self, app: Any, config: hypercorn.Config, context: ssl.SSLContext | None) -> None:
        self._app = app
        self._config = config
        self._context = context
        self._open: set[_BoundedStream] = set()  # served by `app`
        self._refused: set[_BoundedStream] = set()  # served by `_too_many`
        self._has_warned = False

    async def handle_local(self, socket_stream: trio.SocketStream) -> None:
        # On Windows, this waits until the client has closed too, so that it can read a refusal.
        async with lingering(socket_stream):
            await self.handle(socket_stream)

    async def handle(self, socket_stream: trio.SocketStream) -> None:
        stream = _BoundedStream(socket_stream)
        is_served = len(self._open) < MAX_CONNECTIONS
        if not is_served and len(self._refused) >= MAX_REFUSED:
            await trio.aclose_forcefully(stream)
            return
        stream_set = self._open if is_served else self._refused
        stream_set.add(stream)
        try:
            with trio.CancelScope() as cancel_scope:
                clock = Clock(cancel_scope)
                clock.start()
                await Connection(
                    self._app if is_served else _too_many,
                    self._config,
                    self._secured(stream),
                    state={
                        "clock": clock,
                        "user": _user_at(socket_stream),
                        "large_reads": stream.large_reads,
                        "passed_memory": lambda: stream.memory,
                    },
                    too_big=clock.cut,  # called after a websocket message that is too big
                ).run()
        except* Exception as errors:
            # Hypercorn did not expect what the client sent. The content is not logged.
            kinds = ", ".join(sorted({type(error).__name__ for error in errors.exceptions}))
            # Warn only once, because a client could fill the log.
            level = logging.DEBUG if self._has_warned else logging.WARNING
            log.log(level, "a control connection failed (%s); more only at level debug", kinds)
            log.debug("its traceback", exc_info=errors)
            self._has_warned = True
        finally:
            stream_set.discard(stream)
            # No thread uses the memory any more, because all requests have ended.
            if stream.memory is not None:
                stream.memory.close()
            await trio.aclose_forcefully(stream)

    def abort(self) -> None:
        """Cancel all blocked sends. That must be done here, because Hypercorn shields them from
        Trio's cancellation.
        """
        for stream in self._open | self._refused:
            stream.abort()

    def _secured(self, stream: _BoundedStream) -> trio.abc.Stream:
        if self._context is None:
            return stream
        return trio.SSLStream(stream, self._context, server_side=True, https_compatible=True)


def _user_at(stream: trio.SocketStream) -> str:
    """Return the name of the user at the other end of a Unix socket, for the audit log. If the
    system does not tell it, the user can only be the socket's owner or root.
    """
    user_id = users.user_at(stream) if _is_unix(stream) else None
    return "the socket's owner" if user_id is None else audit.user(user_id)


def _is_unix(stream: trio.SocketStream) -> bool:
    return stream.socket.family not in (socket.AF_INET, socket.AF_INET6)


@functools.cache
def _reuse_large_blocks() -> None:
    """Allocate and free one large block, once, so that large reads become faster.

    Hypercorn copies each piece several times. For a large copy, glibc maps new pages, which took a
    fifth of the CPU time. But once it has freed a larger block, it reuses memory for all smaller
    ones (see mallopt(3)).
    """
    bytes(8 * LARGE_READ_BYTES)


class _BoundedStream(trio.abc.HalfCloseableStream):
    """A socket whose sends end within SEND_LIMIT_S, and which is read in small pieces."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._sending: trio.CancelScope | None = None
        self._aborted = False
        self._has_large_reads = False
        self._may_get_memory = _is_unix(stream)
        self.memory: passed_memory.PassedMemory | None = None
        self.socket = stream.socket

    @contextmanager
    def large_reads(self) -> Iterator[None]:
        """Read in large pieces during this block. A read may then return more than Hypercorn asks
        for, which Hypercorn accepts.
        """
        self._has_large_reads = True
        _reuse_large_blocks()
        if _is_unix(self._stream):  # TCP enlarges its buffers by itself
            local_connections.widen(self._stream)
        try:
            yield
        finally:
            self._has_large_reads = False

    def abort(self) -> None:
        """Cancel the current send and refuse further ones."""
        self._aborted = True
        if self._sending is not None:
            self._sending.cancel()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self._aborted:
            raise trio.BrokenResourceError("the connection was aborted")
        with trio.move_on_after(SEND_LIMIT_S) as self._sending:
            await self._stream.send_all(data)
        if self._sending.cancelled_caught:
            self._aborted = True
            raise trio.BrokenResourceError("the client does not read")

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        if self._has_large_reads:
            return await self._stream.receive_some(LARGE_READ_BYTES)
        size = min(max_bytes or RECEIVE_BYTES, RECEIVE_BYTES)
        if not self._may_get_memory:
            return await self._stream.receive_some(size)
        # Only the first read takes a descriptor. The kernel closes any that come later.
        self._may_get_memory = False
        try:
            data, self.memory = await passed_memory.receive(self.socket, size)
        except OSError as error:
            raise trio.BrokenResourceError from error
        return data

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()
