"""Listens for TCP connections and serves each in its own task, for all servers of gossipd.

Rules kept here:
- an error of one connection ends only that connection, whether it occurs in `accept`, in the
  handler or in `close`. `trio.serve_listeners` would end the whole program;
- a listener warns only of its first error, because more warnings could fill the log.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from typing import NoReturn

import trio

from gossipd.system import sockets

log = logging.getLogger("gossipd.overlay")

BACKLOG = 0xFFFF  # the listen backlog, as in Trio; each system lowers it to its own limit
# The pause after a failed `accept`, as in Trio: file descriptors or memory may have run out.
PAUSE_S = 0.1


async def open_listeners(host: str, port: int) -> list[trio.SocketListener]:
    """Listen at all addresses of a host, on a port that no other program can share.

    Raises OSError."""
    addresses = await trio.socket.getaddrinfo(
        host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    listeners = []
    with ExitStack() as stack:
        for family, _, _, _, address in addresses:
            try:
                listening = stack.enter_context(socket.socket(family))
            except OSError as error:
                if error.errno == errno.EAFNOSUPPORT:
                    continue
                raise
            if family == socket.AF_INET6:
                listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sockets.bind(listening, address).listen(BACKLOG)
            listeners.append(trio.SocketListener(trio.socket.from_stdlib_socket(listening)))
        stack.pop_all()  # keep the sockets open
    if not listeners:
        raise OSError(errno.EAFNOSUPPORT, f"this system has no sockets for addresses like {host}")
    return listeners


async def serve_connections(
    listener: trio.abc.Listener[trio.SocketStream],
    handler: Callable[[trio.SocketStream], Awaitable[None]],
    nursery: trio.Nursery,
) -> NoReturn:
    """Accept connections forever, and run `handler` in `nursery` for each.

    Each connection is closed when its handler ends. The listener is closed when this task ends.
    """
    level = logging.WARNING

    def report(what: str, error: Exception) -> None:
        nonlocal level
        log.log(level, "%s (%r); more only at level debug", what, error)
        log.debug("its traceback", exc_info=error)
        level = logging.DEBUG

    async def serve(stream: trio.SocketStream) -> None:
        try:
            await handler(stream)
        except* Exception as errors:
            report("an incoming connection failed", errors.exceptions[0])
        finally:
            with suppress(OSError):
                await trio.aclose_forcefully(stream)

    async with listener:
        while True:
            try:
                nursery.start_soon(serve, await listener.accept())
            except OSError as error:
                report("cannot accept a connection", error)
                await trio.sleep(PAUSE_S)
