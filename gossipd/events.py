"""Follows a daemon's events, such as a member joining, over a blocking websocket to its API."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from wsproto import ConnectionType, WSConnection
from wsproto.connection import ConnectionState
from wsproto.events import (
    AcceptConnection,
    CloseConnection,
    Event,
    Ping,
    RejectConnection,
    RejectData,
    Request,
    TextMessage,
)
from wsproto.frame_protocol import CloseReason

from gossipd.client import (
    NOT_ALLOWED,
    REFUSED,
    UNREACHABLE,
    ControlError,
    Target,
    closed,
    connection_errors,
)

if TYPE_CHECKING:
    from gossipd.api.events import Event as DaemonEvent

NORMAL_ENDS = (CloseReason.NORMAL_CLOSURE, CloseReason.GOING_AWAY)
# The most bytes of an HTTP refusal's body that are shown.
REASON_BYTES = 500
WAKE_S = 1.0  # the timeout of one read; Windows handles Ctrl-C only between two reads


def follow(target: Target, *, prefix: str, since: int | None) -> Iterator[DaemonEvent]:
    """Yield the events whose kind begins with `prefix`, and earlier ones after the number `since`.
    An event of the kind `gap` stands for lost events, and is yielded whatever `prefix` is.

    Raises ControlError, also if the connection breaks or the token is revoked.
    """
    headers = target.headers()
    host = headers.pop("Host")  # wsproto writes this header itself
    params = {"prefix": prefix, **({} if since is None else {"since": since})}
    request = {"jsonrpc": "2.0", "id": 1, "method": "events.subscribe", "params": params}
    with contextlib.closing(Websocket(target, host, headers)) as socket:
        socket.send(json.dumps(request))
        # The daemon first answers the JSON-RPC request, and then sends each event as a
        # notification.
        for text in socket:
            message = json.loads(text)
            if "error" in message:
                raise ControlError(REFUSED, message["error"]["message"])
            if message.get("method") == "event":
                yield message["params"]


class Websocket:
    """A blocking client websocket of text messages.

    wsproto does no I/O: it only turns bytes into its own events, such as a ping, and back.
    """

    def __init__(self, target: Target, host: str, headers: dict[str, str]) -> None:
        """Connect, and send the handshake's request. `send` reads the daemon's answer."""
        self._target = target
        self._socket = target.connect()
        self._state = WSConnection(ConnectionType.CLIENT)
        extra = [(name.encode(), value.encode()) for name, value in headers.items()]
        self._refusal: tuple[int, bytearray] | None = None  # the HTTP status and its reason
        self._is_accepted = False
        self._send(Request(host, target.path, extra_headers=extra))

    def send(self, text: str) -> None:
        """Wait for the end of the handshake, and send one message. Call this only once."""
        while True:
            for event in self._events():
                if isinstance(event, AcceptConnection):
                    self._is_accepted = True
                    self._socket.settimeout(WAKE_S)
                    self._send(TextMessage(text))
                    return

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def __iter__(self) -> Iterator[str]:
        """Yield each whole text message, until the daemon closes the websocket."""
        text = ""
        while True:
            for event in self._events():
                if isinstance(event, TextMessage):
                    text += event.data
                    if event.message_finished:
                        yield text
                        text = ""
                elif isinstance(event, CloseConnection):
                    self._on_close(event)
                    return

    def _on_close(self, event: CloseConnection) -> None:
        """Answer a close frame. Raises ControlError unless the daemon has closed normally."""
        if self._state.state is ConnectionState.REMOTE_CLOSING:
            self._send(event.response())
        if event.code not in NORMAL_ENDS:
            is_revoked = event.code == CloseReason.POLICY_VIOLATION  # the API token is revoked
            reason = event.reason or f"websocket code {int(event.code)}"
            message = f"the daemon ended the event stream: {reason}"
            raise ControlError(NOT_ALLOWED if is_revoked else UNREACHABLE, message)

    def _send(self, event: Event) -> None:
        with contextlib.suppress(OSError):  # the next recv reports a lost connection
            self._socket.sendall(self._state.send(event))

    def _events(self) -> list[Any]:
        """Read from the socket once, and return wsproto's events for the received bytes. Pings are
        answered here. Raises ControlError if the connection has ended or the handshake is refused.
        """
        with connection_errors(self._target):
            try:
                data = self._socket.recv(65536)
            except TimeoutError as error:
                # After the handshake, a read timeout is normal, because the next event may be hours
                # away. A timeout with an errno comes from the system: the connection is lost.
                if self._is_accepted and error.errno is None:
                    return []
                raise
        if not data:
            raise self._refused() if self._refusal else closed("it has sent nothing more")
        self._state.receive_data(data)
        events = []
        for event in self._state.events():
            # A refused handshake arrives as a status, and then a body in pieces. Collect the body,
            # which has the reason, before raising the error.
            if isinstance(event, RejectConnection):
                self._refusal = event.status_code, bytearray()
                if not event.has_body:
                    raise self._refused()
            elif isinstance(event, RejectData) and self._refusal:
                self._refusal[1].extend(event.data)
                if event.body_finished or len(self._refusal[1]) > REASON_BYTES:
                    raise self._refused()
            elif isinstance(event, Ping):
                self._send(event.response())
            events.append(event)
        return events

    def _refused(self) -> ControlError:
        assert self._refusal is not None
        status, body = self._refusal
        reason = body[:REASON_BYTES].decode(errors="replace").strip()
        exit_code = {401: NOT_ALLOWED, 403: NOT_ALLOWED, 503: UNREACHABLE}.get(status, REFUSED)
        message = f"the daemon refused the event stream (HTTP {status})"
        return ControlError(exit_code, f"{message}: {reason}" if reason else message)
