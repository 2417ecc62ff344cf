"""Connects a ticket's holder to a member, and verifies that member before any secret is sent.

The member first sends the authority's certificate. The holder compares its fingerprint with the
network's id in the ticket, and closes the connection. The holder then opens a second connection,
and verifies the member with this authority. If the member is an issuer, the holder sends the
ticket's secret on that connection. Any other member is asked to forward the connection to an issuer
(`overlay.links.forwarding`), and cannot read the secret.
"""

from __future__ import annotations

import math
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TypeVar

import trio

from overlay.addresses import host_of, is_private, split_address
from overlay.enrolment.messages import (
    AWAY,
    ENROL,
    MAX_ENROL_BYTES,
    Authority,
    Denied,
    Forward,
    Forwarded,
    IssuerAway,
    Refused,
    Unreachable,
)
from overlay.enrolment.tickets import Ticket
from overlay.identity.certificates import (
    BadCertificate,
    authority_key,
    read_chain,
)
from overlay.identity.ids import id_of_key
from overlay.transport import tls
from overlay.transport.host_names import server_name
from overlay.transport.websocket import (
    ConnectionLost,
    Dialling,
    DialRefused,
    HandshakeFailed,
    PeerStream,
    Tcp,
    WebSocket,
    open_client,
    open_unwrapping_nursery,
)
from overlay.wire.messages import ENROL_PATH

T = TypeVar("T")

# The timeout for one step of joining, such as connecting or getting an answer.
LIMIT_S = 10.0
# The timeout for a member that passes a request on to an issuer. It is short, because the new peer
# waits meanwhile.
PASS_ON_S = 2.0
# Added to the error if the ticket has only private addresses, and none accepts a connection.
HOME_ADVICE = (
    "This ticket names only addresses in the network of whoever made it; elsewhere, you need one of"
    " a peer that others can reach"
)


async def with_member(
    tcp: Tcp, ticket: Ticket, talk: Callable[[WebSocket, bytes, trio.CancelScope], Awaitable[T]]
) -> T:
    """Try all addresses of the ticket, and call `talk` with the first member that can be verified.
    If that fails, try the next member. Returns the result of `talk`. Raises Denied or Unreachable.

    `talk` gets the websocket, the authority's certificate (DER), and the cancel scope that limits
    its time.
    """
    reasons: list[str] = []  # for each address, why it has failed
    denied: Denied | None = None  # raised only at the end, because another address may succeed
    has_connected = False  # whether some address has accepted a connection, but failed later
    is_issuer_away = False
    send, answers = trio.open_memory_channel[tuple[str, bytes | Exception]](math.inf)
    async with open_unwrapping_nursery() as nursery:
        for address in ticket.addresses:
            nursery.start_soon(_fetch_authority, tcp, address, ticket.network, send)
        for _ in ticket.addresses:
            address, answer = await answers.receive()
            # `answer` is the authority's certificate, or an error. After a later failure at this
            # address, that error takes its place.
            if isinstance(answer, bytes):
                try:
                    with trio.fail_after(LIMIT_S) as limit:
                        server = await _reach_issuer(tcp, address, tls.anonymous_context(answer))
                        limit.relative_deadline = LIMIT_S  # `talk` gets the full time again
                        async with open_enrolment(server, address) as (socket, _):
                            result = await talk(socket, answer, limit)
                    nursery.cancel_scope.cancel()
                    return result
                except FAILURES as error:
                    answer = error
                except Denied as error:
                    answer = error
                    if error.kind != "away":
                        raise
                    is_issuer_away = True  # another member may reach the issuer
            # A peer of another network is not a final answer: in a private network, a stranger may
            # have the same address.
            elif isinstance(answer, Denied):
                denied = denied or answer
            has_connected |= isinstance(answer, HandshakeFailed | ConnectionLost)
            reasons.append(f"{address}: {description(answer)}")
    if is_issuer_away:
        raise IssuerAway(AWAY)
    if denied is not None:
        raise denied
    are_all_private = all(is_private(split_address(address)[0]) for address in ticket.addresses)
    advice = ". " + HOME_ADVICE if are_all_private and not has_connected else ""
    raise Unreachable(f"no member that can enrol this peer answers: {'; '.join(reasons)}{advice}")


async def _fetch_authority(
    tcp: Tcp,
    address: str,
    network: str,
    send: trio.MemorySendChannel[tuple[str, bytes | Exception]],
) -> None:
    """Make the first connection to `address`. Put the authority's certificate into `send` if it
    matches the network id `network`, or else the error.
    """
    try:
        with trio.fail_after(LIMIT_S):
            server = await connect(tcp, address, tls.anonymous_context(authority=None))
            async with open_enrolment(server, address) as (socket, authority):
                await socket.close("compared")
        try:
            authority_id = id_of_key(authority_key(authority))
        except BadCertificate:
            authority_id = ""
        if authority_id != network:
            raise Denied("authority", f"the peer at {address} is not in the ticket's network")
        send.send_nowait((address, authority))
    except (*FAILURES, Denied) as error:
        send.send_nowait((address, error))


async def connect(tcp: Tcp, address: str, context: ssl.SSLContext) -> PeerStream:
    """Dial an address and start TLS. Raises one of FAILURES."""
    plain = await tcp.connect(address)
    name = server_name(address)
    return await tls.tls_handshake(plain.stream, context, server_side=False, name=name)


async def connect_to_issuer(network: Dialling, address: str) -> PeerStream:
    """Connect this member to a founder or an issuer, and check the role of the peer that answers. A
    relay on the way has a valid certificate too, and could answer in the issuer's place. Raises one
    of FAILURES.
    """
    server = await network.connect(address)
    if not _is_issuer(server):
        await trio.aclose_forcefully(server.stream)
        raise HandshakeFailed("the member that answers there is no issuer")
    return server


async def _reach_issuer(tcp: Tcp, address: str, context: ssl.SSLContext) -> PeerStream:
    """Return a connection on which the secret may be sent. Raises Denied or one of FAILURES."""
    member = await connect(tcp, address, context)
    if _is_issuer(member):
        return member
    stream = await _ask_to_forward(member, address)
    server = await tls.tls_handshake(stream, context, server_side=False)
    if not _is_issuer(server):
        await trio.aclose_forcefully(server.stream)
        raise HandshakeFailed("did not connect this peer with an issuer")
    return server


def _is_issuer(server: PeerStream) -> bool:
    return read_chain((server.certificate,)).role != "member"


async def _ask_to_forward(member: PeerStream, address: str) -> trio.abc.Stream:
    """Ask a member to forward this connection to an issuer. Return the bare stream, on which the
    caller starts a new TLS session with that issuer.
    """
    async with open_enrolment(member, address) as (socket, _):
        await socket.send(ENROL.encode(Forward()))
        answer = ENROL.decode(await socket.receive())
        # This member has not seen the ticket, so raise only errors after which the next is tried.
        if isinstance(answer, Refused):
            if answer.kind == "away":
                raise Denied("away", AWAY)
            raise HandshakeFailed("too many peers are joining through this member")
        if not isinstance(answer, Forwarded):
            raise HandshakeFailed("gave a wrong answer")
        stream = await tls.leave_tls(socket)
        socket.keep_open()  # the stream must outlive this block
        return stream


@asynccontextmanager
async def open_enrolment(
    server: PeerStream, address: str
) -> AsyncIterator[tuple[WebSocket, bytes]]:
    """Open the enrolment websocket. Yields it with the authority's certificate (DER), which is the
    member's first message.
    """
    async with open_client(
        server.stream, host=host_of(address), path=ENROL_PATH, max_message_bytes=MAX_ENROL_BYTES
    ) as socket:
        first = ENROL.decode(await socket.receive())
        if not isinstance(first, Authority):
            raise HandshakeFailed("the first message is not the authority")
        yield socket, first.certificate


def description(error: BaseException) -> str:
    """Return an error's text for the user. Trio's timeout has none."""
    return "no answer in time" if isinstance(error, trio.TooSlowError) else str(error)


# The errors of a connection that has failed, as opposed to a member's refusal (`Denied`).
FAILURES = (OSError, ValueError, DialRefused, HandshakeFailed, ConnectionLost, trio.TooSlowError)
