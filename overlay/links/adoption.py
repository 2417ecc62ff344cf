"""Makes a new relay a member of a network, which is called *adoption*.

Other peers join by dialling a member with a ticket, but a relay may be unable to dial any member.
So an issuer dials the relay, and brings it a certificate:

1. The relay makes a key, and shows a `RelayCode` to its operator. The code is encoded like a ticket
   (`overlay.enrolment.tickets`), with PREFIX. The relay serves TLS 1.3 with a certificate from its
   own temporary authority.
2. The issuer connects without a certificate. It verifies no chain, but checks that the id of the
   server's key equals the id in the code. If the server already has a relay's certificate, it was
   adopted before, and step 5 follows. Otherwise the issuer opens the websocket at ADOPT_PATH.
3. The issuer sends `Adopt`, with the code's secret and a relay's certificate for the server's key.
4. The relay checks and stores the certificate, and answers `Adopted`. Or it answers `Refused`, of
   the kind "unknown" (wrong secret), "used", "malformed" (bad certificate) or "storage".
5. The relay listens again at the same port, now as a member, and the issuer opens a link to it. A
   member answers ADOPT_PATH with HTTP 404, so a code works only once.
"""

from __future__ import annotations

import hmac
import logging
import ssl
import time
from collections.abc import Callable

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from overlay.addresses import MAX_ADDRESSES, host_of, split_address
from overlay.enrolment.dialling import FAILURES, LIMIT_S, connect, description
from overlay.enrolment.messages import MAX_ENROL_BYTES, Denied, Refused, Unreachable, refusal
from overlay.enrolment.tickets import MAX_TICKET, SECRET_BYTES, from_text, to_text
from overlay.identity.certificates import (
    BadCertificate,
    Chain,
    authority_key,
    check_chain,
    read_chain,
)
from overlay.identity.ids import is_id
from overlay.links.admission import Admission, AdmissionSettings, remote_host
from overlay.transport.tls import anonymous_context, tls_handshake
from overlay.transport.websocket import (
    HANDSHAKE_S,
    HandshakeFailed,
    PeerStream,
    Tcp,
    WebSocket,
    open_client,
    open_server,
)
from overlay.wire.codec import Codec, Packed, Text

log = logging.getLogger("gossipd.overlay")

PREFIX = "gossipd-relay-"
ADOPT_PATH = "/adopt"
USED = "the code was used already"


class RelayCode(Packed, frozen=True, tag="relay"):
    """A new relay's id and addresses, and the secret with which one network can adopt it."""

    relay: str
    addresses: tuple[str, ...]
    secret: bytes

    def __post_init__(self) -> None:
        if not is_id(self.relay) or len(self.secret) != SECRET_BYTES:
            raise ValueError("the id or the secret has a wrong format")
        if not 1 <= len(self.addresses) <= MAX_ADDRESSES:
            raise ValueError(f"a code has 1 to {MAX_ADDRESSES} addresses")
        for address in self.addresses:
            split_address(address)

    def __repr__(self) -> str:
        return f"RelayCode({self.relay!r}, {self.addresses!r}, …)"


class Adopt(Packed, frozen=True, tag="adopt"):
    """The issuer's offer to a relay.

    - `secret`: the secret from the relay's code;
    - `authority`: the network's root certificate (DER);
    - `chain`: the relay's new certificate chain (DER);
    - `profile`: the name of the network's time constants (`overlay.timing.PROFILES`).
    """

    secret: bytes
    authority: bytes
    chain: tuple[bytes, ...]
    profile: Text

    def __repr__(self) -> str:
        return "Adopt(…)"


class Adopted(Packed, frozen=True, tag="adopted"):
    """The relay has stored its certificate."""


ADOPT = Codec(Adopt | Adopted | Refused, max_bytes=MAX_ENROL_BYTES)
_CODE = Codec(RelayCode, max_bytes=MAX_TICKET)


def write_code(code: RelayCode) -> str:
    """Return the code as text without spaces."""
    return to_text(PREFIX, _CODE.encode(code))


def read_code(text: str) -> RelayCode:
    """Return the code in a text. Raises ValueError, which does not quote the text."""
    code: RelayCode | None = from_text(PREFIX, text, _CODE)
    if code is None:
        raise ValueError(f"this is no relay's code: copy all of it, from {PREFIX} on")
    return code


# The issuer's side.


async def adopt(tcp: Tcp, code: RelayCode, offer: Callable[[Ed25519PublicKey], Adopt]) -> str:
    """Adopt the relay with this code, and return the address at which it answers. Raises Denied or
    Unreachable.

    `offer` builds the message for the relay's public key. If any network has adopted the relay
    before, nothing is sent, and the address is returned all the same.
    """
    reasons = []
    for address in code.addresses:
        try:
            with trio.fail_after(LIMIT_S):
                # The context has no authority, so only the code's id verifies the relay.
                server = await connect(tcp, address, anonymous_context(authority=None))
                async with server.stream:
                    if server.peer_id != code.relay:
                        raise HandshakeFailed("another key than the code's answers there")
                    certified = read_chain((server.certificate,))
                    if not certified.is_relay:
                        key = Ed25519PublicKey.from_public_bytes(certified.public_key)
                        await _send(server, address, offer(key))
                return address
        except FAILURES as error:
            reasons.append(f"{address}: {description(error)}")
    raise Unreachable("; ".join(reasons))


async def _send(server: PeerStream, address: str, message: Adopt) -> None:
    """The issuer's part of steps 3 and 4."""
    async with open_client(
        server.stream, host=host_of(address), path=ADOPT_PATH, max_message_bytes=MAX_ENROL_BYTES
    ) as socket:
        await socket.send(ADOPT.encode(message))
        answer = ADOPT.decode(await socket.receive())
    if isinstance(answer, Refused):
        raise Denied(answer.kind, answer.reason)
    if not isinstance(answer, Adopted):
        raise HandshakeFailed("gave a wrong answer")


# The relay's side.


class Candidate:
    """Serves the connections of a relay that has no network yet."""

    def __init__(
        self, relay: str, secret: bytes, context: ssl.SSLContext, keep: Callable[[Adopt], None]
    ) -> None:
        """`relay` is this relay's id, and `secret` is the secret in its code. `keep` stores a
        verified offer, or raises Denied.
        """
        self._relay = relay
        self._secret = secret
        self._context = context
        self._keep = keep
        self._admission = Admission(AdmissionSettings())
        # `_is_taken` is set as soon as an offer is stored, so that no second offer is accepted.
        # `adopted` is set only after the answer was sent, or sending it has failed.
        self._is_taken = False
        self.adopted = trio.Event()

    async def accept(self, stream: trio.abc.Stream) -> None:
        """Serve one connection, within the limits for incoming handshakes (`admission`)."""
        if self._admission.is_too_fast(remote_host(stream), trio.current_time()):
            return
        with trio.move_on_after(HANDSHAKE_S) as scope:
            pending = self._admission.add(remote_host(stream), scope.cancel)
            try:
                client = await tls_handshake(stream, self._context, server_side=True)
                async with open_server(
                    client.stream, paths=(ADOPT_PATH,), max_message_bytes=MAX_ENROL_BYTES
                ) as socket:
                    await self._answer(socket)
            except FAILURES as error:
                log.debug("incoming connection dropped: %s", error)
            except Exception:
                log.exception("incoming connection dropped: internal error")
            finally:
                self._admission.remove(pending)

    async def _answer(self, socket: WebSocket) -> None:
        """Carry out step 4."""
        message = ADOPT.decode(await socket.receive())
        if not isinstance(message, Adopt):
            raise HandshakeFailed("the first message is not adopt")
        try:
            if not hmac.compare_digest(message.secret, self._secret):
                raise Denied("unknown", "the relay has another code")
            if self._is_taken:
                raise Denied("used", USED)
            self._check(message.chain, message.authority)
            self._keep(message)
        except Denied as error:
            await socket.send(refusal(error))
            await socket.close("refused")
            return
        self._is_taken = True
        try:
            await socket.send(ADOPT.encode(Adopted()))
            await socket.close("done")
        finally:  # the offer is stored, so the relay is adopted even if its answer is lost
            self.adopted.set()

    def _check(self, chain: Chain, authority: bytes) -> None:
        """Raise Denied unless `chain` certifies this peer as a relay under `authority`."""
        try:
            authority_key(authority)  # called only to check the authority's own certificate
            certified = check_chain(chain, authority, time.time())
        except BadCertificate as error:
            raise Denied("malformed", str(error)) from None
        if certified.peer_id != self._relay or not certified.is_relay:
            raise Denied("malformed", "the certificate is not for this relay")
