"""Reads and sends large HTTP bodies, such as models, in pieces, so that none is copied whole.

It also notices when a client disconnects.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import trio

from daemon.control.access import NotAdmitted
from daemon.control.responses import Header, Receive, Send
from learner.protocol.shared_memory import Payload

PIECE_BYTES = 1 << 20
# A response up to this size is sent in one piece, because a socket's buffer takes it at once.
JOINED_BYTES = 1 << 16
PAUSE_LIMIT_S = 30.0  # the longest pause between two pieces of an upload
# The `receive` of the POST whose JSON-RPC call is being served; None on a websocket.
RECEIVE_OF_CALL: ContextVar[Receive | None] = ContextVar("receive_of_call", default=None)


def content_length(scope: dict[str, Any]) -> int:
    """Return the Content-Length of a request, which Hypercorn enforces. Raises NotAdmitted if there
    is none.
    """
    headers = dict(scope["headers"])
    if b"content-length" not in headers or b"transfer-encoding" in headers:
        raise NotAdmitted(411, "send the header Content-Length\n")
    return int(headers[b"content-length"])


class Upload:
    """Reads the body of a request. All methods raise NotAdmitted if the client pauses for
    PAUSE_LIMIT_S.

    `has_ended` says that nothing more will arrive. `is_whole` says that the body has ended
    normally, and not because the client has disconnected.
    """

    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._unread = memoryview(b"")
        self.has_ended = False
        self.is_whole = False

    async def piece(self) -> bytearray:
        """Return the next piece of about PIECE_BYTES. It is empty at the end of the body."""
        piece = bytearray()
        while len(piece) < PIECE_BYTES and (data := await self._take(PIECE_BYTES)):
            piece += data
        return piece

    async def read_into(self, memory: memoryview) -> None:
        """Fill `memory` with the next bytes. Raises NotAdmitted if the body is too short."""
        while memory:
            data = await self._take(len(memory))
            if not data:
                raise NotAdmitted(400, "the body is shorter than its Content-Length\n")
            memory[: len(data)] = data
            memory = memory[len(data) :]

    async def finish(self) -> None:
        """Read the ASGI message that ends the body. Call this after all bytes were read."""
        while await self._take(PIECE_BYTES):
            pass

    async def _take(self, max_bytes: int) -> memoryview:
        while not self._unread and not self.has_ended:
            with trio.move_on_after(PAUSE_LIMIT_S) as timer:
                message = await self._receive()
            if timer.cancelled_caught:
                raise NotAdmitted(408, f"an upload must not pause for {PAUSE_LIMIT_S:g} s\n")
            self._unread = memoryview(message.get("body", b""))
            self.has_ended = not message.get("more_body")
            self.is_whole = self.has_ended and message["type"] == "http.request"
        data = self._unread[:max_bytes]
        self._unread = self._unread[max_bytes:]
        return data


async def until_client_leaves() -> None:
    """Wait until the client of the current POST has disconnected; on a websocket, return at once.

    A disconnect does not cancel a JSON-RPC method. So a method calls this if it should last as long
    as its client is connected.
    """
    if (receive := RECEIVE_OF_CALL.get()) is not None:
        with trio.CancelScope() as scope:
            await cancel_on_disconnect(receive, scope)


async def cancel_on_disconnect(receive: Receive, scope: trio.CancelScope) -> None:
    """Cancel `scope` as soon as the client has disconnected."""
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


async def send_parts(
    parts: Sequence[Payload | Path],
    content_type: str,
    receive: Receive,
    send: Send,
    more: Sequence[Header] = (),
) -> None:
    """Send `parts` (bytes, or paths of files) as the body of one response, with `more` headers.
    Stops early if the client disconnects.
    """
    size = sum(map(_size, parts))
    headers = [(b"content-type", content_type.encode()), (b"content-length", b"%d" % size), *more]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    in_memory = [part for part in parts if not isinstance(part, Path)]
    if size <= JOINED_BYTES and len(in_memory) == len(parts):
        await send({"type": "http.response.body", "body": b"".join(in_memory)})
        return

    async def send_piece(piece: Payload) -> None:
        await send({"type": "http.response.body", "body": piece, "more_body": True})

    is_whole = False
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
        for part in parts:
            if isinstance(part, Path):
                async with await trio.open_file(part, "rb") as file:
                    while piece := await file.read(PIECE_BYTES):
                        await send_piece(piece)
            else:
                for offset in range(0, len(part), PIECE_BYTES):
                    await send_piece(part[offset : offset + PIECE_BYTES])
        is_whole = True
        nursery.cancel_scope.cancel()
    if is_whole:
        await send({"type": "http.response.body", "body": b""})


def _size(part: Payload | Path) -> int:
    return part.stat().st_size if isinstance(part, Path) else len(part)
