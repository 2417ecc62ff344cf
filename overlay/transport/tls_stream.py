"""A fast TLS layer over any Trio stream, and explanations of TLS errors in plain words.

`trio.SSLStream` handles one TLS record per call, and each call costs the layers above more than the
record itself. `TlsStream` handles several records per call, and so needs half the processor time
for large messages.

Rules kept here:
- OpenSSL reads from a buffer and never from the socket. A read from the socket would not return
  while records without data arrive (KeyUpdate, RFC 8446 section 4.6.3), so no other task would run;
- one task may receive while another one sends. A task that receives never waits for one that sends,
  so two busy ends cannot block each other.
"""

from __future__ import annotations

import ssl
from contextlib import suppress

import trio

RECORD_BYTES = 16 * 1024  # the longest TLS record (RFC 8446, section 5.1)
BUFFER_BYTES = 64 * 1024  # received or encrypted at once

# Explanations of OpenSSL's codes X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED.
OUTDATED = {
    9: "that peer's certificate is not valid yet: is this machine's clock behind?",
    10: "that peer's certificate has expired (or this machine's clock is ahead)",
}
# Explanations by `ssl.SSLError.reason`. An *alert* is the other end's report of a TLS error.
_ALERTS = {
    "TLSV1_ALERT_UNKNOWN_CA": "that peer belongs to another network than this peer",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": (
        "this peer's certificate has expired: ask for a ticket, then: gossipctl join TICKET"
    ),
    "SSLV3_ALERT_BAD_CERTIFICATE": "that peer refuses this peer's certificate",
    "WRONG_VERSION_NUMBER": "that peer does not use TLS: was it started with --insecure?",
    "HTTP_REQUEST": "that peer does not use TLS: was it started with --insecure?",
}


class TlsStream(trio.abc.Stream):
    """One end of a TLS connection. Raises the same errors as `trio.SSLStream`."""

    def __init__(
        self,
        inner: trio.abc.Stream,
        context: ssl.SSLContext,
        *,
        server_side: bool,
        host: str | None = None,
    ) -> None:
        """`host` is the server name that a client sends (SNI); `context` may also check it."""
        self.inner = inner
        # Encrypted bytes from `inner` for OpenSSL (`tls`), and from OpenSSL for `inner`.
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(
            self.incoming, self.outgoing, server_side=server_side, server_hostname=host
        )
        self._sending = trio.Lock()
        self._error: ssl.SSLError | None = None  # to be raised by the next receive_some
        self._has_ended = False  # the other end has closed the connection

    async def do_handshake(self) -> None:
        """Raises trio.BrokenResourceError if the handshake fails, after sending the other end the
        TLS alert, if there is one.
        """
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
                await self._fill()
            except ssl.SSLError as error:
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await self._flush()
                raise trio.BrokenResourceError from error
            else:
                await self._flush()
                return

    def getpeercert(self) -> bytes | None:
        """The other end's certificate (DER)."""
        return self.tls.getpeercert(binary_form=True)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return up to `max_bytes`, as soon as any have arrived. Returns b'' at the end."""
        await trio.lowlevel.checkpoint_if_cancelled()
        has_waited = False
        while self._error is None:
            data = self._read(max_bytes or RECORD_BYTES)
            if data or self._has_ended:
                if not has_waited:  # every call must let other tasks run, without losing `data`
                    await trio.lowlevel.cancel_shielded_checkpoint()
                return data
            if self._error is None:
                await self._fill()
                has_waited = True
        raise trio.BrokenResourceError from self._error

    def _read(self, max_bytes: int) -> bytes:
        """Decrypt and return the data that have already arrived. An error is kept in `_error`, so
        that the data before it are not lost.
        """
        parts: list[bytes] = []
        try:
            for _ in range(max(1, max_bytes // RECORD_BYTES)):
                if not (self.incoming.pending or self.tls.pending() or self.incoming.eof):
                    break  # no input; OpenSSL would say so by an exception, which is slow
                if not (part := self.tls.read(min(max_bytes, RECORD_BYTES))):
                    self._has_ended = True  # by a goodbye (close_notify)
                    break
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
            self._has_ended = True
        except ssl.SSLError as error:
            self._error = error
        return b"".join(parts)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Raises trio.BrokenResourceError."""
        # Save the lock's checkpoint if the inner stream's `send_all` will have one anyway.
        if data and not self._sending.locked():
            await trio.lowlevel.checkpoint_if_cancelled()
            self._sending.acquire_nowait()
        else:
            await self._sending.acquire()
        try:
            with memoryview(data) as view:
                for at in range(0, len(view), BUFFER_BYTES):
                    try:
                        self.tls.write(view[at : at + BUFFER_BYTES])
                    except ssl.SSLError as error:
                        raise trio.BrokenResourceError from error
                    await self.inner.send_all(self.outgoing.read())
        finally:
            self._sending.release()

    async def wait_send_all_might_not_block(self) -> None:
        await self.inner.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """Close the connection without a TLS goodbye, as websockets have their own."""
        await self.inner.aclose()

    async def _flush(self) -> None:
        """Send what OpenSSL has written."""
        async with self._sending:
            if self.outgoing.pending:
                await self.inner.send_all(self.outgoing.read())

    async def _fill(self) -> None:
        """Wait for more encrypted bytes, and give them to OpenSSL."""
        if data := await self.inner.receive_some(BUFFER_BYTES):
            self.incoming.write(data)
        else:
            self.incoming.write_eof()


def alert_of(error: BaseException) -> str:
    """Explain in plain words why TLS failed (alerts: RFC 8446, section 6). Returns '' if the error
    was not caused by TLS.
    """
    cause = error.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError):
        if cause.verify_code in OUTDATED:
            return OUTDATED[cause.verify_code]
        return f"that peer's certificate is not of this network ({cause.verify_message})"
    if not isinstance(cause, ssl.SSLError) or not cause.reason:
        return ""
    reason = _ALERTS.get(cause.reason)
    return reason or f"TLS failed: {cause.reason.lower().replace('_', ' ')}"
