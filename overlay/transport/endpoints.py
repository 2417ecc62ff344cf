"""Finds the IP addresses and ports of both ends of a Trio stream.

A stream may be a TCP connection or a wrapper around one, such as TLS. Each wrapper has the stream
that it wraps in its attribute `inner`.
"""

from __future__ import annotations

from typing import Any

import trio

Endpoint = tuple[str, int]
"""IP address and port."""


def local_end(stream: Any) -> Endpoint | None:
    """Return the IP address and port of this machine's end of a stream.

    Returns None if the stream has no TCP socket below it, or if the connection has ended.
    """
    return _end_of(stream, "getsockname")


def remote_end(stream: Any) -> Endpoint | None:
    """Like `local_end`, for the other machine's end."""
    return _end_of(stream, "getpeername")


def socket_below(stream: Any) -> trio.SocketStream | None:
    """Return the TCP connection below all wrappers of a stream, or None if there is none."""
    while stream is not None and not isinstance(stream, trio.SocketStream):
        stream = getattr(stream, "inner", None)
    return stream


def _end_of(stream: Any, method_name: str) -> Endpoint | None:
    if (below := socket_below(stream)) is None:
        return None
    try:
        name = getattr(below.socket, method_name)()
    except OSError:
        return None
    # An IPv6 address may end with a zone, as in `fe80::1%eth0`, which is cut off. A Unix socket has
    # a path instead of a tuple, and gives None.
    return (str(name[0]).partition("%")[0], int(name[1])) if isinstance(name, tuple) else None
