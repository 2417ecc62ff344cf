"""The member's and the client's side of enrolment.

The protocol uses a websocket with its own request path. The new peer verifies the member
(`dialling`), and sends the ticket's secret with a certificate signing request. The answer is the
new peer's certificate.

Rules kept here:
- a member that cannot grant a request passes it on to the issuers, but only once: a request from a
  client with a certificate has been passed on already;
- a peer without a certificate can apply for one, ask to see the job (`preview`), or ask for a
  connection to an issuer (`overlay.links.forwarding`). A member can renew its certificate, for the
  same key or for a new key;
- a refusal tells the user the reason;
- the new peer rejects a certificate that is not valid now, which means that one of the two clocks
  is wrong.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from overlay.enrolment.dialling import (
    FAILURES,
    LIMIT_S,
    PASS_ON_S,
    connect_to_issuer,
    description,
    open_enrolment,
    with_member,
)
from overlay.enrolment.messages import (
    ENROL,
    Apply,
    Ask,
    Authority,
    Denied,
    Forward,
    Granted,
    Refused,
    Renew,
    Unreachable,
    refusal,
)
from overlay.enrolment.preview import TRANSFER_S, Accept, Preview, serve_preview
from overlay.enrolment.tickets import Ticket
from overlay.identity.certificates import (
    BadCertificate,
    Chain,
    authority_key,
    check_chain,
    read_request,
    request,
)
from overlay.identity.ids import id_of_key
from overlay.identity.keys import key_id
from overlay.transport.websocket import (
    ConnectionLost,
    Dialling,
    HandshakeFailed,
    PeerStream,
    Tcp,
    WebSocket,
)
from overlay.wire.codec import WireError
from overlay.wire.revocation import Revocation


class Registrar(Protocol):
    """Issues certificates on a member that may enrol others."""

    @property
    def authority(self) -> bytes:
        """The certificate of the network's authority, DER."""

    async def admit(self, secret: bytes, key: Ed25519PublicKey) -> Chain:
        """Issue a certificate for a ticket's secret. Raises Denied."""

    async def ask_issuers(self, application: Apply) -> Chain:
        """Pass an application on to the issuers, because this member did not make its ticket.
        Returns the chain that they grant. Raises Denied.
        """

    async def show_job(self, asked: Ask, accept: Accept, *, passes_on: bool) -> Preview:
        """Return the job for a ticket's holder, and call `accept` once the ticket is known to be
        valid. If `passes_on` is true and this member did not make the ticket, it asks the issuers.
        Raises Denied.
        """

    async def renew(
        self, chain: Chain, key: Ed25519PublicKey, revocation: Revocation | None
    ) -> Chain:
        """Issue a new certificate to the member with this chain. With a new key, `revocation`
        revokes the member's old id. Raises Denied or BadCertificate."""


# The member's side.


async def serve_enrolment(
    socket: WebSocket,
    registrar: Registrar,
    client: PeerStream,
    handshake_done: Callable[[], None] = lambda: None,
    forward: Callable[[WebSocket, Callable[[], None]], Awaitable[None]] | None = None,
) -> None:
    """Answer one request on an incoming enrolment connection. Raises ConnectionLost or WireError
    for a fault of the client.

    `handshake_done` lifts the connection's time limit, for a transfer that takes longer. `forward`
    serves a request to forward the connection to an issuer; it is None if this member does not
    forward.
    """
    await socket.send(ENROL.encode(Authority(registrar.authority)))
    with trio.move_on_after(TRANSFER_S):  # still holds after `handshake_done`
        try:
            message = ENROL.decode(await socket.receive())
            if isinstance(message, Forward) and forward is not None:
                await forward(socket, handshake_done)
                return
            if isinstance(message, Ask):
                show = partial(registrar.show_job, message, passes_on=not client.certificate)
                await serve_preview(socket, show, handshake_done)
            else:
                await socket.send(ENROL.encode(Granted(await _grant(message, registrar, client))))
        except ConnectionLost as error:
            if error.orderly:  # the client only wanted to see the authority
                return
            raise
        except Denied as error:
            await socket.send(refusal(error))
        await socket.close("done")


async def _grant(message: object, registrar: Registrar, client: PeerStream) -> Chain:
    """Return the certificate for an application or a renewal. Raises Denied or WireError."""
    try:
        match message:
            case Apply():
                try:
                    return await registrar.admit(message.secret, read_request(message.request))
                except Denied as error:
                    # An issuer may know the ticket, or have the role that this member lacks.
                    if client.certificate or error.kind not in ("unknown", "role"):
                        raise
                return await registrar.ask_issuers(message)
            case Renew() if client.certificate and message.chain[0] == client.certificate:
                key = read_request(message.request)
                return await registrar.renew(message.chain, key, message.revocation)
    except BadCertificate as error:
        raise Denied("malformed", str(error)) from None
    raise WireError("the first message is neither apply nor a renewal of the client's certificate")


# The client's side: a new peer, or a member that renews its certificate or passes a request on.


@dataclass(frozen=True, slots=True)
class Enrolled:
    """The result of an enrolment: the authority's certificate and the new peer's chain, DER."""

    authority: bytes
    chain: Chain

    @property
    def network(self) -> str:
        """The network's id."""
        return id_of_key(authority_key(self.authority))


async def enrol(tcp: Tcp, ticket: Ticket, key: Ed25519PrivateKey) -> Enrolled:
    """Exchange a ticket for a certificate for `key`, at the address that answers first. Raises
    Denied or Unreachable."""

    async def apply(socket: WebSocket, authority: bytes, _: trio.CancelScope) -> Enrolled:
        await socket.send(ENROL.encode(Apply(ticket.secret, request(key))))
        return Enrolled(authority, _read_granted_chain(await socket.receive(), authority, key))

    return await with_member(tcp, ticket, apply)


async def renew(
    network: Dialling,
    address: str,
    *,
    chain: Chain,
    key: Ed25519PrivateKey,
    authority: bytes,
    revocation: Revocation | None = None,
) -> Chain:
    """Request a new certificate for `key` from the issuer at `address` (see `Renew`). Raises Denied
    or Unreachable.
    """
    try:
        with trio.fail_after(LIMIT_S):
            connected = await connect_to_issuer(network, address)
            async with open_enrolment(connected, address) as (socket, _):
                await socket.send(ENROL.encode(Renew(chain, request(key), revocation)))
                return _read_granted_chain(await socket.receive(), authority, key)
    except FAILURES as error:
        raise Unreachable(f"{address}: {description(error)}") from None


async def pass_on(
    network: Dialling, address: str, application: Apply, *, authority: bytes
) -> Chain:
    """Pass a new peer's application on to the issuer at `address`, and return the chain that it
    grants. Raises Denied or Unreachable.
    """
    try:
        with trio.fail_after(PASS_ON_S):
            connected = await connect_to_issuer(network, address)
            async with open_enrolment(connected, address) as (socket, _):
                await socket.send(ENROL.encode(application))
                return _read_granted_chain(
                    await socket.receive(), authority, read_request(application.request)
                )
    except FAILURES as error:
        raise Unreachable(f"{address}: {description(error)}") from None


def _read_granted_chain(
    data: bytes, authority: bytes, key: Ed25519PrivateKey | Ed25519PublicKey
) -> Chain:
    """Decode the issuer's answer, and check that it is a valid chain for `key`."""
    answer = ENROL.decode(data)
    if isinstance(answer, Refused):
        raise Denied(answer.kind, answer.reason)
    if not isinstance(answer, Granted):
        raise HandshakeFailed("the answer is not a certificate")
    try:
        certified = check_chain(answer.chain, authority, time.time())
    except BadCertificate as error:
        raise HandshakeFailed(f"sent an invalid certificate: {error}") from None
    if certified.peer_id != key_id(key):
        raise HandshakeFailed("sent a certificate for another key")
    return answer.chain
