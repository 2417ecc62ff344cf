"""Secures the connections between peers with mutual TLS 1.3 (RFC 8446), using Python's `ssl`.

Rules kept here:
- both ends verify the other's certificate against the network's authority. The caller of `connect`
  compares peer ids, which are derived from the certificates' keys, instead of host names;
- a client that dials a host name sends it (SNI), so that a load balancer can choose the server by
  it. The server ignores it. A connection through a relay has no name;
- a client may connect without a certificate: it then has no peer id, and can only apply for a
  certificate (`overlay.enrolment`). An expired certificate, or one of another authority, ends the
  connection;
- sessions are never resumed: every connection verifies the certificates again.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from overlay.identity.certificates import BadCertificate, read_chain
from overlay.transport.host_names import server_name
from overlay.transport.tls_stream import OUTDATED, TlsStream, alert_of
from overlay.transport.websocket import (
    HANDSHAKE_S,
    HandshakeFailed,
    PeerStream,
    StreamHandler,
    Tcp,
    WebSocket,
)

# How long the server waits until a refused client has read the TLS alert.
ALERT_S = 1.0
# Hints for the dialling side's errors: after a timeout, and after a certificate or a TLS version
# that no member would use.
SILENT = ", although the connection has opened: the line may drop large packets (lower its MTU)"
INTERCEPTED = (
    "; if a proxy or firewall opens TLS on the way, ask its administrator to exempt this address"
)


@dataclass(slots=True)
class Contexts:
    """This peer's TLS settings; replaced when its certificate is renewed."""

    server: ssl.SSLContext
    client: ssl.SSLContext


def contexts(key_file: Path, chain_file: Path, authority: bytes) -> Contexts:
    """The TLS settings of a member. `key_file` and `chain_file` are PEM, `authority` is DER."""
    pair = Contexts(_context(ssl.PROTOCOL_TLS_SERVER), _context(ssl.PROTOCOL_TLS_CLIENT))
    for context in (pair.server, pair.client):
        context.load_verify_locations(cadata=authority)
        context.load_cert_chain(chain_file, key_file)
    pair.server.verify_mode = ssl.CERT_OPTIONAL  # for enrolment
    pair.client.verify_mode = ssl.CERT_REQUIRED
    pair.server.num_tickets = 0  # so that no session is resumed
    return pair


def anonymous_context(authority: bytes | None) -> ssl.SSLContext:
    """The TLS settings of a client that has no certificate yet. Without an `authority`, the server
    is not verified, so the client must not send secrets."""
    context = _context(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_mode = ssl.CERT_NONE if authority is None else ssl.CERT_REQUIRED
    if authority is not None:
        context.load_verify_locations(cadata=authority)
    return context


class Tls:
    """Opens and accepts TLS connections for a peer with a certificate. It implements
    `websocket.Network`, whose results are streams with the other end's verified id.
    """

    secured = True

    def __init__(self, tcp: Tcp, contexts: Contexts) -> None:
        self._tcp = tcp
        self.contexts = contexts

    async def connect(self, address: str) -> PeerStream:
        return await self.secure(await self.open_stream(address), server_name(address))

    async def open_stream(self, address: str) -> trio.abc.Stream:
        """Connect without starting TLS. Raises DialRefused or OSError."""
        return (await self._tcp.connect(address)).stream

    async def secure(self, stream: trio.abc.Stream, name: str | None = None) -> PeerStream:
        """Start TLS as the client. Raises HandshakeFailed."""
        self._tcp.prepare(stream)  # tunes TCP for large transfers
        connected = await tls_handshake(stream, self.contexts.client, server_side=False, name=name)
        if not connected.peer_id:
            await trio.aclose_forcefully(connected.stream)
            raise HandshakeFailed("the other side sent no certificate")
        return connected

    async def accept(self, stream: trio.abc.Stream) -> PeerStream:
        """Start TLS as the server. Raises HandshakeFailed."""
        self._tcp.prepare(stream)
        return await tls_handshake(stream, self.contexts.server, server_side=True)

    async def listen(
        self, address: str, handler: StreamHandler, task_status: trio.TaskStatus[str]
    ) -> None:
        await self._tcp.listen(address, handler, task_status, scheme="wss")


async def tls_handshake(
    stream: trio.abc.Stream, context: ssl.SSLContext, *, server_side: bool, name: str | None = None
) -> PeerStream:
    """Start TLS on a connected stream, and return it with the other end's id. `name` is the host
    name that a client sends (SNI).

    Raises HandshakeFailed, after closing the stream."""
    secure = TlsStream(stream, context, server_side=server_side, host=name)
    try:
        with trio.fail_after(HANDSHAKE_S):
            await secure.do_handshake()
        certificate = secure.getpeercert()
        peer_id = read_chain((certificate,)).peer_id if certificate is not None else ""
        return PeerStream(secure, peer_id, certificate or b"")
    except BaseException as error:
        try:
            # `alert_of` explains a TLS error in words, and returns '' for any other error.
            if server_side and alert_of(error):
                await _let_client_read_alert(stream)
        finally:
            await trio.aclose_forcefully(secure)
        silence_hint = "" if server_side else SILENT
        proxy_hint = "" if server_side else INTERCEPTED
        match error:
            case trio.BrokenResourceError() if _is_foreign(error.__cause__):
                raise HandshakeFailed(alert_of(error) + proxy_hint) from None
            case trio.TooSlowError():
                raise HandshakeFailed(f"no TLS handshake in time{silence_hint}") from None
            case trio.BrokenResourceError() | trio.ClosedResourceError():
                raise HandshakeFailed(
                    alert_of(error) or "the connection ended during the TLS handshake"
                ) from None
            case BadCertificate():
                raise HandshakeFailed(f"{error}{proxy_hint}") from None
            case _:
                raise


async def leave_tls(socket: WebSocket) -> trio.abc.Stream:
    """Stop reading a websocket, and return the plain connection below its TLS layer. A relayed
    connection does this, so that its two ends can start their own TLS.

    The other side must be waiting, because bytes that it sends now are lost. This side can still
    send a last message on the websocket.
    """
    stream = await socket.release()
    return stream.inner if isinstance(stream, TlsStream) else stream


def _is_foreign(cause: BaseException | None) -> bool:
    """Whether a TLS error means that the other end has another authority, or lacks TLS 1.3."""
    if isinstance(cause, ssl.SSLCertVerificationError):
        return cause.verify_code not in OUTDATED  # the codes for a certificate's wrong dates
    return isinstance(cause, ssl.SSLError) and "PROTOCOL" in (cause.reason or "")


async def _let_client_read_alert(stream: trio.abc.Stream) -> None:
    """Read the rest of what a refused client has sent. Closing a socket with unread data resets the
    connection, and the client would lose the alert."""
    with trio.move_on_after(ALERT_S), suppress(trio.BrokenResourceError):
        if isinstance(stream, trio.abc.HalfCloseableStream):
            await stream.send_eof()
        while await stream.receive_some():
            pass


def _context(protocol: int) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    return context
