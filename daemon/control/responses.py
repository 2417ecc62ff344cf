"""Reads the body of an HTTP request, sends a response, or refuses the request.

Rules kept here:
- a body has at most MAX_BODY_BYTES and must arrive within BODY_LIMIT_S;
- the body of a refused request is discarded, and its connection is closed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import trio

from daemon.control.access import NotAdmitted

# 4 MiB. The largest expected body is the settings of a training job for a table with 20,000
# columns, and it fits.
MAX_BODY_BYTES = 1 << 22
BODY_LIMIT_S = 10.0
# How long a refused client may go on sending before its connection is closed.
LINGER_S = 1.0
TEXT = "text/plain; charset=utf-8"

Receive = Callable[[], Awaitable[dict[str, Any]]]
Send = Callable[[dict[str, Any]], Awaitable[None]]
Header = tuple[bytes, bytes]


async def read_body(receive: Receive) -> bytes | None:
    """Return the request's body, or None if the client has disconnected. Raises NotAdmitted if the
    body is too large or arrives too slowly.
    """
    body = bytearray()
    with trio.move_on_after(BODY_LIMIT_S):
        while (message := await receive())["type"] == "http.request":
            body += message.get("body", b"")
            if len(body) > MAX_BODY_BYTES:
                raise NotAdmitted(413, f"a body has at most {MAX_BODY_BYTES} bytes\n")
            if not message.get("more_body"):
                return bytes(body)
        return None
    raise NotAdmitted(408, f"a body must arrive within {BODY_LIMIT_S:g} s\n")


async def reply(
    send: Send,
    status: int,
    content: str | bytes,
    content_type: str = TEXT,
    headers: Sequence[Header] = (),
) -> None:
    """Send a response."""
    body = content.encode() if isinstance(content, str) else content
    # The status 204 (No Content) is sent without headers that describe a body.
    all_headers = [*_headers(body, content_type), *headers] if status != 204 else []
    await send({"type": "http.response.start", "status": status, "headers": all_headers})
    await send({"type": "http.response.body", "body": body})


async def refuse(scope: dict[str, Any], receive: Receive, send: Send, refusal: NotAdmitted) -> None:
    """Answer an HTTP request or a websocket handshake with the refusal's status and reason, and
    close the connection.
    """
    message_prefix = "http.response" if scope["type"] == "http" else "websocket.http.response"
    body = str(refusal).encode()
    content_type = "application/json" if refusal.is_json else TEXT
    headers = [*_headers(body, content_type), (b"connection", b"close")]
    await send({"type": f"{message_prefix}.start", "status": refusal.status, "headers": headers})
    await send({"type": f"{message_prefix}.body", "body": body, "more_body": True})
    if scope["type"] == "http" and not await _discard_body(receive):
        # The client is still sending, so end the connection now. Otherwise Hypercorn would wait for
        # the rest of the body, which nothing reads any more.
        scope["state"]["clock"].cut()
    await send({"type": f"{message_prefix}.body", "body": b""})


async def _discard_body(receive: Receive) -> bool:
    """Read and drop the rest of the request's body, for at most LINGER_S. Return whether the body
    has ended.

    Without this, a client that is still sending when the connection closes would lose the response.
    """
    bytes_left = MAX_BODY_BYTES
    with trio.move_on_after(LINGER_S):
        while bytes_left > 0:
            message = await receive()
            bytes_left -= len(message.get("body", b""))
            if not message.get("more_body"):
                return True
        # Read no more, but leave the client the remaining time to read the response.
        await trio.sleep_forever()
    return False


def _headers(body: bytes, content_type: str) -> list[Header]:
    return [
        (b"content-type", content_type.encode()),
        (b"content-length", str(len(body)).encode()),
    ]
