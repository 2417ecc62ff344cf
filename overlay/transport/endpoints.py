"""Finds the IP addresses and ports of both ends of a stream."""

from __future__ import annotations

from typing import Any

import trio

Endpoint = tuple[str, int]
"""IP address and port."""


def local_end(stream: Any) -> Endpoint | None:
    """This end of a stream, also through TLS; None if it has no socket, or has ended."""
    return _end_of(stream, "getsockname")


def remote_end(stream: Any) -> Endpoint | None:
    """The other end of a stream; see `local_end`."""
    return _end_of(stream, "getpeername")


def socket_below(stream: Any) -> trio.SocketStream | None:
    """The TCP connection of a stream, also through TLS; None if it has none."""
    while stream is not None and not isinstance(stream, trio.SocketStream):
        stream = getattr(stream, "inner", None)
    return stream


def _end_of(stream: Any, which: str) -> Endpoint | None:
    if (below := socket_below(stream)) is None:
        return None
    try:
        name = getattr(below.socket, which)()
    except OSError:
        return None
    return (str(name[0]).partition("%")[0], int(name[1])) if isinstance(name, tuple) else None
