"""Adapts the control socket to Trio's listener interface.

On Windows, that socket is a local TCP port (`gossipd.system.local_connections`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from socket import AF_INET, SHUT_WR

import trio

from gossipd.system import local_connections

LINGER_S = 30.0  # enough to receive the rest of a refused upload of some gigabytes
# The size of a read while that rest is discarded. It is large, to need few task switches.
DISCARD_BYTES = 1 << 18


class LocalListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts the connections of this user's programs."""

    def __init__(self, path: Path) -> None:
        """Listen at `path`. Raises OSError."""
        self._listener = local_connections.listen(path)

    async def accept(self) -> trio.SocketStream:
        """Wait for the next connection. Raises OSError."""
        while True:
            await trio.lowlevel.wait_readable(self._listener)
            with suppress(BlockingIOError, ConnectionError):
                return trio.SocketStream(trio.socket.from_stdlib_socket(self._listener.accept()))

    async def aclose(self) -> None:
        """Stop listening, and remove the path."""
        if self._listener.fileno() >= 0:
            trio.lowlevel.notify_closing(self._listener)
            self._listener.close()
        await trio.lowlevel.checkpoint()


@asynccontextmanager
async def lingering(stream: trio.SocketStream) -> AsyncIterator[None]:
    """After the block, keep a local TCP connection open until its client closes it, for at most
    LINGER_S. Does nothing for a Unix socket.

    Closing a connection with unread data resets it. Windows then drops the answer that tells the
    client why its request was refused (RFC 9112, section 9.6).
    """
    if stream.socket.family != AF_INET:
        yield
        return
    with stream.socket.dup() as duplicate:
        yield
        with suppress(OSError):  # hypercorn may have shut it down already
            duplicate.shutdown(SHUT_WR)
        with suppress(OSError), trio.move_on_after(LINGER_S):
            while await duplicate.recv(DISCARD_BYTES):
                pass
