"""Opens and runs the data links, which keep large transfers from delaying heartbeats.

Rules kept here:
- the peer that dialled the control link also dials the data link. It dials again after a loss,
  until the control link ends. If neither peer has a learner, the data link is dialled only when the
  first transfer is requested;
- a protocol error on the data link ends the control link too. A lost data link only ends the
  transfers in progress;
- a control link has at most one data link: a newer data link replaces the older.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

import trio

from overlay.addresses import way_of
from overlay.identity.ids import short
from overlay.links.link import Link
from overlay.transfer.data_link import Blob, DataLink
from overlay.transport.data_socket import DataSocket
from overlay.transport.resources import Resources
from overlay.transport.websocket import (
    ConnectionLost,
    DialRefused,
    HandshakeFailed,
    WebSocket,
    open_connection,
)
from overlay.wire.codec import WireError
from overlay.wire.messages import DATA, DATA_PATH, MAX_DATA_BYTES, DataHello, DataWelcome, Want

if TYPE_CHECKING:
    from overlay.links.manager import LiveLinks

log = logging.getLogger("gossipd.overlay")

RETRY_S = 0.5
# Hole punching through NAT routers may keep failing. After this many failures in a row, the control
# link is ended too, so that it is dialled anew. Other addresses are dialled without a limit.
PUNCHES = 4


class DataLinks:
    """Opens and runs the data links of one overlay."""

    def __init__(
        self,
        links: LiveLinks,
        provide: Callable[[str, Want], Awaitable[Blob]],
        dial_timeout_s: float,
        resources: Resources,
    ) -> None:
        """`links` are the control links. `provide(peer, want)` returns the blob that a neighbour
        requests.
        """
        self._links = links
        self._provide = provide
        self._dial_timeout_s = dial_timeout_s
        self._resources = resources

    async def keep_open(self, link: Link, address: str) -> None:
        """Dial a data link to `address` as soon as it is wanted, and again after each loss."""
        await link.data_wanted.wait()
        punches_left = PUNCHES
        while punches_left or way_of(address) != "punched":
            punches_left = max(0, punches_left - 1)
            connection = open_connection(
                self._links.network, address, path=DATA_PATH, max_message_bytes=MAX_DATA_BYTES
            )
            # `dial_delay_s` is extra time for a process that is slow, as under heavy load.
            timeout_s = self._dial_timeout_s + self._links.machine.dial_delay_s
            try:
                with trio.fail_after(timeout_s) as scope:
                    async with (
                        connection as (websocket, verified_id),
                        self.take_over(websocket, is_client=True) as socket,
                    ):
                        # TLS has verified this id. On a plain link, it is ''.
                        if verified_id and verified_id != link.peer:
                            raise HandshakeFailed("another peer answers")
                        await socket.send(DATA.encode(DataHello(link.link_id)))
                        answer = await socket.receive()
                        if answer is None or not isinstance(DATA.decode(answer), DataWelcome):
                            raise HandshakeFailed("the answer to the data hello is not a welcome")
                        # The timeout is only for the handshake.
                        scope.deadline = float("inf")
                        punches_left = PUNCHES
                        await self.run(link, socket)
            except (
                OSError, DialRefused, HandshakeFailed, ConnectionLost, WireError, trio.TooSlowError,
            ) as error:  # fmt: skip
                log.debug("data link to %s: %s", short(link.peer), error)
            await trio.sleep(RETRY_S)
        link.scope.cancel()

    @asynccontextmanager
    async def take_over(
        self, websocket: WebSocket, *, is_client: bool
    ) -> AsyncIterator[DataSocket]:
        """Take the connection from a `WebSocket`, and yield it as a `DataSocket`, which is faster
        for large messages. The other end must be waiting, or its bytes could be lost in the change.
        """
        socket = DataSocket(
            await websocket.release(),
            self._resources,
            is_client=is_client,
            is_secured=self._links.transport.secured,
            max_message_bytes=MAX_DATA_BYTES,
        )
        socket.bytes_sent += websocket.bytes_sent
        socket.bytes_received += websocket.bytes_received
        try:
            yield socket
        finally:
            socket.close()

    async def run(self, link: Link, socket: DataSocket) -> None:
        """Run a data link until it ends. It shares the rate limits of its control link."""
        data = DataLink(
            socket,
            partial(self._provide, link.peer),
            lambda kind: link.rates.count(kind, 1, trio.current_time()),
            link.speeds,
            self._resources.allocate,
            has_checksums=not self._links.transport.secured,  # TLS detects damage by itself
        )
        self._links.meter.opened(socket, is_data=True)
        link.attach(data)
        try:
            if protocol_error := await data.run():
                self._links.drop_misbehaving(link, protocol_error)
        finally:
            link.detach(data)
            self._links.meter.closed(socket)
