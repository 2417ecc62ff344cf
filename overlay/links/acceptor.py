"""Accepts incoming connections, and passes each to the handler for its websocket path.

There are four paths: for a control link, a data link, a call through this peer as a relay, and
enrolment.

Rules kept here:
- until its handshake is complete, a connection has a deadline, and takes one of a limited number of
  slots (`admission`);
- a peer without a certificate can only use enrolment;
- all errors of a connection are caught in one place, so a misbehaving peer loses its connection and
  causes no other harm.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from overlay.addresses import Way
from overlay.enrolment.protocol import Registrar, serve_enrolment
from overlay.identity.certificates import read_chain
from overlay.identity.ids import short
from overlay.links.admission import Admission, AdmissionSettings, Pending, remote_host
from overlay.links.forwarding import Forwarder
from overlay.links.link import Link
from overlay.links.manager import LiveLinks
from overlay.machine.events import Arrived, MetHomeless
from overlay.machine.handshake import check_author, make_welcome, refusal, version_refusal
from overlay.membership.signatures import Forged
from overlay.transport.websocket import (
    HANDSHAKE_S,
    ConnectionLost,
    HandshakeFailed,
    PeerStream,
    WebSocket,
    open_server,
)
from overlay.wire.codec import WireError
from overlay.wire.messages import (
    CONTROL,
    CONTROL_PATH,
    DATA,
    DATA_PATH,
    ENROL_PATH,
    MAX_DATA_BYTES,
    RELAY,
    RELAY_PATH,
    DataHello,
    DataWelcome,
    Hello,
    Refuse,
)

log = logging.getLogger("gossipd.overlay")


class Acceptor:
    def __init__(self, links: LiveLinks, registrar: Registrar | None) -> None:
        """`registrar` enrols new members; None in a network without certificates."""
        self._links = links
        self._registrar = registrar
        self._admission = Admission(AdmissionSettings())
        # Connects a ticket's holder to an issuer.
        self._forwarder = Forwarder(links.ways_to_issuers, links.network.open_stream)

    async def accept(self, stream: trio.abc.Stream, way: Way = "direct") -> None:
        """Serve one incoming connection until it ends. `way` says whether it came directly or
        through a relay.
        """
        if self._admission.is_too_fast(remote_host(stream), trio.current_time()):
            await trio.aclose_forcefully(stream)  # this host connects too often
            return
        scope = trio.CancelScope(deadline=trio.current_time() + HANDSHAKE_S)
        # If the slots run out, `_admission` may cancel this connection.
        pending = self._admission.add(remote_host(stream), scope.cancel)
        try:
            with scope:
                await self._serve(stream, scope, pending, way)
            if scope.cancelled_caught:
                log.info("incoming connection dropped: it did not complete the handshake in time")
        # These errors are usual, for example after a port scan or a duplicate dial.
        except (HandshakeFailed, ConnectionLost) as error:
            log.debug("incoming connection dropped: %s", error)
        except (WireError, Forged) as error:
            log.info("incoming connection dropped: %s", error)
        except Exception:
            log.exception("incoming connection dropped: internal error")
        finally:
            self._admission.remove(pending)

    async def _serve(
        self,
        stream: trio.abc.Stream,
        scope: trio.CancelScope,
        pending: Pending,
        way: Way,
    ) -> None:
        """`scope` has the handshake's deadline, and `pending` is the connection's slot."""

        # The handler of each path calls this once it has accepted the caller.
        def handshake_done() -> None:
            scope.deadline = float("inf")
            self._admission.remove(pending)

        connected = await self._links.transport.accept(stream)
        # `peer_id`, the handlers' `verified_id`, is the id that the caller's certificate proves, or
        # '' without one. A direct connection from a member shows that others can dial this peer.
        if connected.peer_id and way == "direct":
            self._links.step(Arrived(connected.peer_id))
        async with open_server(
            connected.stream, paths=self._allowed_paths(connected), max_message_bytes=MAX_DATA_BYTES
        ) as socket:
            if socket.path == ENROL_PATH:
                assert self._registrar is not None
                # Only ordinary members forward a new peer to an issuer. If issuers
                # forwarded too, a caller could go back and forth between two of them.
                is_issuer = read_chain(self._links.machine.table.me.chain).role != "member"
                forward = None if is_issuer else self._forwarder.serve
                await serve_enrolment(socket, self._registrar, connected, handshake_done, forward)
                return
            first = await socket.receive()
            if socket.path == RELAY_PATH:
                relay = self._links.relay
                message = RELAY.decode(first)
                await relay.serve(socket, message, connected.peer_id, handshake_done)
            elif socket.path == CONTROL_PATH:
                hello = CONTROL.decode(first)
                await self._accept_control(socket, hello, connected.peer_id, handshake_done, way)
            else:
                hello = DATA.decode(first)
                await self._accept_data(socket, hello, connected.peer_id, handshake_done)

    def _allowed_paths(self, connected: PeerStream) -> tuple[str, ...]:
        # A link needs a certificate, unless the network has plain links.
        may_link = connected.peer_id or not self._links.transport.secured
        paths: tuple[str, ...] = (CONTROL_PATH, DATA_PATH) if may_link else ()
        if connected.peer_id:
            paths = (*paths, RELAY_PATH)
        return paths if self._registrar is None else (*paths, ENROL_PATH)

    async def _accept_control(
        self,
        socket: WebSocket,
        hello: object,
        verified_id: str,
        handshake_done: Callable[[], None],
        way: Way,
    ) -> None:
        """Answer the first message of a control link, and run the link until it ends. Raises
        HandshakeFailed if the caller is refused.
        """
        if not isinstance(hello, Hello):
            raise HandshakeFailed("the first message is not a hello")
        links = self._links
        machine = self._links.machine
        peer = hello.record.peer_id
        refuse = self._check_hello(hello, verified_id)
        if refuse is not None:
            # "homeless" means that neither peer has a network yet. The caller's `candidacy` has the
            # lowest id that it knows, by which such peers decide who founds one.
            if refuse.kind == "homeless" and hello.candidacy is not None:
                # `seed`, the dialled address, is '' because this peer has not dialled.
                links.step(MetHomeless(hello.candidacy, seed=""))
            await socket.send(CONTROL.encode(refuse))
            await socket.close(refuse.kind)
            raise HandshakeFailed(f"refused {short(peer)}: {refuse.reason}")
        # If peers start together without a network, one founds it (`overlay.machine.founding`), and
        # the others join when a member dials them. `refusal` has checked that this peer may do so.
        if not machine.network_id:
            links.adopt(hello.network)
        await socket.send(CONTROL.encode(make_welcome(machine, links.instance)))
        handshake_done()
        await links.run(socket, hello.link_id, hello, way)

    def _check_hello(self, hello: Hello, verified_id: str) -> Refuse | None:
        """Return the first reason to refuse a caller's control link, or None to accept it."""
        links = self._links
        peer = hello.record.peer_id
        if refuse := version_refusal(hello, links.machine.table.me):
            oldest_version = hello.oldest or hello.version
            # Tell the owner that the two peers have no protocol version in common.
            links.speaks_otherwise(
                verified_id or peer, hello.record.name, oldest_version, hello.version
            )
            return refuse
        # The member entry in the hello must be the caller's own, with a valid certificate.
        if refuse := check_author(hello.record, verified_id, links.signer):
            return refuse
        if wait_s := links.penalty_s(peer):
            reason = f"you exceeded a limit of this peer; it refuses you for {wait_s} s"
            return Refuse("busy", reason)
        # Whether one of this peer's own dials is in a handshake that may change its network.
        is_adopting = links.adopting > 0
        return refusal(hello, links.machine, is_adopting=is_adopting, now=trio.current_time())

    async def _accept_data(
        self,
        socket: WebSocket,
        hello: object,
        verified_id: str,
        handshake_done: Callable[[], None],
    ) -> None:
        """Attach a data link to its control link, and run it until either of the two ends."""
        if not isinstance(hello, DataHello):
            raise HandshakeFailed("the first message is not a data hello")
        link = next((x for x in self._links.by_peer.values() if x.link_id == hello.link_id), None)
        # The peer that has dialled the control link also dials the data link. So the control link
        # must exist, must be an incoming link, and must belong to the same caller.
        if link is None or link.dialled or (verified_id and link.peer != verified_id):
            raise HandshakeFailed("a data link without its control link")
        if link.is_relay:
            raise HandshakeFailed("a relay gets no data link")
        async with (
            # Tensors use a faster websocket implementation, which takes over the connection.
            self._links.data.take_over(socket, is_client=False) as data_socket,
            trio.open_nursery() as nursery,
        ):
            await data_socket.send(DATA.encode(DataWelcome()))
            handshake_done()
            nursery.start_soon(_cancel_after, link, nursery.cancel_scope)
            await self._links.data.run(link, data_socket)
            nursery.cancel_scope.cancel()


async def _cancel_after(link: Link, scope: trio.CancelScope) -> None:
    await link.ended.wait()
    scope.cancel()
