"""Non-blocking wrappers (*ends*) of TCP and TLS connections, for both Trio tasks and threads.

Rules kept here:
- `read_into` and `write` return at once. A task then awaits `readable` or `writable`; a thread
  waits with `wait_readable` or `wait_writable`, for a bounded time;
- one task or thread reads while another one writes. They share the TLS state under a lock, which
  each holds for at most RECEIVE_BYTES of data;
- OpenSSL reads from a buffer, because a read from the socket would not return during a flood of
  TLS *key updates*, which carry no data (RFC 8446, section 4.6.3);
- on Linux, a task that waits for data notices a dead connection after LOST_S. A data link has no
  heartbeats, and TCP itself gives up only after about 15 minutes. The option TCP_USER_TIMEOUT (RFC
  5482) is no help: it also ends a live connection whose receiver pauses to limit its bandwidth.
"""

from __future__ import annotations

import socket
import ssl
import threading
from typing import Protocol

import trio

from gossipd.system import sockets
from overlay.transport.internals import record_reader
from overlay.transport.tls_stream import RECORD_BYTES, TlsStream

# How many bytes a thread, and how many the event loop, takes from the socket at once. More is
# faster. But 64 KiB can hold 3,000 key updates, which block the event loop for about 30 ms.
RECEIVE_BYTES = 256 * 1024
INLINE_RECEIVE_BYTES = 64 * 1024
# The limit for encrypted data that waits to be sent. It must hold what the writer encrypts at once,
# and OpenSSL's answers to the other side's key updates.
MAX_PENDING_BYTES = 512 * 1024
SEND_BYTES = 128 * 1024  # encrypted at once; each link keeps a buffer of this size
# A connection is lost when an acknowledgement is overdue for LOST_S. This is checked every LOOK_S.
LOST_S = 20.0
LOOK_S = 5.0
# While the other side's TCP window is closed, the kernel sends probes. This many unanswered probes
# mean that the other side is gone. The probes are sent less and less often, and even a live peer
# may not answer the first ones (Linux: tcp_invalid_ratelimit).
MAX_UNANSWERED_PROBES = 3


class End(Protocol):
    """One end of a connection. Its methods raise OSError (also ssl.SSLError) if it is broken."""

    has_socket: bool
    """Whether a real socket is below it. Only then can threads use it."""

    def read_into(self, memory: memoryview, *, in_thread: bool = False) -> int | None:
        """Read up to len(memory) bytes. None if there is nothing to read, 0 at the end."""

    def write(self, data: memoryview) -> int:
        """Write as many bytes as the connection takes now, and return their number."""

    def flush(self) -> bool:
        """Try to send all bytes that `write` has accepted. Returns whether none are left."""

    def wait_readable(self, seconds: float) -> bool:
        """Block a thread for at most `seconds`. Returns whether there is something to read."""

    def wait_writable(self, seconds: float) -> bool:
        """Block a thread for at most `seconds`. Returns whether the connection accepts bytes."""

    async def readable(self) -> None:
        """Wait until there is something to read."""

    async def writable(self) -> None:
        """Wait until the connection takes more."""

    def round_trip_s(self) -> float | None:
        """The round-trip time that the kernel has measured, None where it does not tell."""

    def close(self) -> None:
        """Close the connection; tasks that wait raise trio.ClosedResourceError."""


def end_of(stream: trio.abc.Stream) -> End:
    """Wrap a Trio stream as an end. From now on, the caller must not use the stream, except to
    close it. In tests and benchmarks, a stream may have no socket.
    """
    if isinstance(stream, TlsStream):
        return TlsEnd(stream, end_of(stream.inner))
    return SocketEnd(stream) if isinstance(stream, trio.SocketStream) else StreamEnd(stream)


class SocketEnd:
    """A TCP connection."""

    has_socket = True

    def __init__(self, stream: trio.SocketStream) -> None:
        # Take the descriptor away from Trio's socket, because threads need a plain socket.
        below = stream.socket
        self._socket = socket.socket(below.family, below.type, below.proto, below.detach())
        self._socket.setblocking(False)

    def read_into(self, memory: memoryview, *, in_thread: bool = False) -> int | None:
        try:
            return self._socket.recv_into(memory)
        except BlockingIOError:
            return None

    def write(self, data: memoryview) -> int:
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0

    def flush(self) -> bool:
        return True

    def wait_readable(self, seconds: float) -> bool:
        return sockets.wait_until_ready(self._socket, seconds, to_write=False)

    def wait_writable(self, seconds: float) -> bool:
        return sockets.wait_until_ready(self._socket, seconds, to_write=True)

    async def readable(self) -> None:
        """Wait for data. Raises TimeoutError if the connection is lost."""
        silent_s = 0.0
        while silent_s < LOST_S:
            with trio.move_on_after(LOOK_S):
                return await trio.lowlevel.wait_readable(self._socket)
            silent_s = silent_s + LOOK_S if self._is_ack_overdue() else 0.0
        raise TimeoutError(f"no answer for {LOST_S:.0f} s")

    async def writable(self) -> None:
        await trio.lowlevel.wait_writable(self._socket)

    def round_trip_s(self) -> float | None:
        state = sockets.tcp_state(self._socket)
        return None if state is None else state.round_trip_s

    def _is_ack_overdue(self) -> bool:
        """Return whether the other side owes an acknowledgement, for data or for the kernel's
        probes of a closed window, and has sent none for LOOK_S.
        """
        state = sockets.tcp_state(self._socket)
        if state is None:
            return False
        ignores_probes = state.unanswered_probes >= MAX_UNANSWERED_PROBES
        # Both are ages, so the smaller one is the later event.
        has_sent_since_answer = state.since_sent_s < state.since_answer_s
        return (ignores_probes or has_sent_since_answer) and state.since_answer_s >= LOOK_S

    def close(self) -> None:
        if self._socket.fileno() >= 0:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()


class TlsEnd:
    """A TLS connection after its handshake, on top of another end.

    Received bytes go from that end through `_received` and `_incoming` into OpenSSL. Bytes to send
    go from OpenSSL through `_outgoing` and `_unsent` to that end.
    """

    def __init__(self, stream: TlsStream, inner: End) -> None:
        self.has_socket = inner.has_socket
        self._inner = inner
        self._tls = stream.tls
        self._incoming = stream.incoming
        self._outgoing = stream.outgoing
        self._lock = threading.Lock()
        # Called as `(max_bytes, memory)`: decrypts into `memory`, and returns the number of bytes.
        self._read_record = record_reader(stream.tls)
        # Whether OpenSSL has used up its input. Reading again before new input would only cost an
        # exception.
        self._is_drained = False
        self._received = memoryview(bytearray(RECEIVE_BYTES))
        self._unsent = memoryview(b"")

    def read_into(self, memory: memoryview, *, in_thread: bool = False) -> int | None:
        # First return what OpenSSL can still decrypt. Only then give it more bytes from the socket.
        if not self._is_drained and (count := self._decrypt(memory)) is not None:
            return count
        max_bytes = RECEIVE_BYTES if in_thread else INLINE_RECEIVE_BYTES
        # Reading a key update makes OpenSSL write an answer, so this buffer could grow for ever.
        if self._outgoing.pending > MAX_PENDING_BYTES:
            raise OSError("the other side changes its key without end")
        received = self._inner.read_into(self._received[:max_bytes])
        if received is None:
            return None
        if received == 0:
            self._incoming.write_eof()
        else:
            self._incoming.write(self._received[:received])
        return self._decrypt(memory)

    def write(self, data: memoryview) -> int:
        accepted = 0
        # Encrypt the next piece only when the socket has taken the earlier pieces.
        while self._flush(min_bytes=RECORD_BYTES) and accepted < len(data):
            with self._lock:
                accepted += self._tls.write(data[accepted : accepted + SEND_BYTES])
        return accepted

    def flush(self) -> bool:
        return self._flush(min_bytes=1) and self._inner.flush()

    def wait_readable(self, seconds: float) -> bool:
        return self._inner.wait_readable(seconds)

    def wait_writable(self, seconds: float) -> bool:
        return self._inner.wait_writable(seconds)

    async def readable(self) -> None:
        await self._inner.readable()

    async def writable(self) -> None:
        await self._inner.writable()

    def round_trip_s(self) -> float | None:
        return self._inner.round_trip_s()

    def close(self) -> None:
        self._inner.close()

    def _decrypt(self, memory: memoryview) -> int | None:
        """Decrypt received TLS records into `memory`. Returns the number of bytes, None if more
        input is needed, and 0 at the end of the connection.
        """
        count = 0
        size = len(memory)
        read_record = self._read_record
        self._is_drained = False
        with self._lock:
            try:
                while count < size and (read := read_record(size - count, memory[count:])):
                    count += read
            except ssl.SSLWantReadError:
                self._is_drained = True
                return count or None
            except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
                pass  # the connection has ended; return the bytes so far, or 0
        return count

    def _flush(self, min_bytes: int) -> bool:
        """Send the encrypted data if at least `min_bytes` are waiting. Less is kept, to share a
        system call with the next TLS record. Returns False if the connection is full.
        """
        while True:
            while self._unsent:
                sent = self._inner.write(self._unsent)
                if not sent:
                    return False
                self._unsent = self._unsent[sent:]
            with self._lock:
                if self._outgoing.pending < min_bytes:
                    return True
                self._unsent = memoryview(self._outgoing.read())


class StreamEnd:
    """Any other Trio stream, which has no socket. `read_into` and `write` only use buffers here;
    `readable` and `writable` do the real receiving and sending.
    """

    has_socket = False

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._received = b""
        self._unsent = bytearray()
        self._has_ended = False

    def read_into(self, memory: memoryview, *, in_thread: bool = False) -> int | None:
        count = min(len(memory), len(self._received))
        memory[:count] = self._received[:count]
        self._received = self._received[count:]
        return count or (0 if self._has_ended else None)

    def write(self, data: memoryview) -> int:
        if self._unsent:
            return 0
        self._unsent += data
        return len(data)

    def flush(self) -> bool:
        return not self._unsent

    def wait_readable(self, seconds: float) -> bool:
        raise NotImplementedError

    def wait_writable(self, seconds: float) -> bool:
        raise NotImplementedError

    async def readable(self) -> None:
        if not self._received:
            self._received = bytes(await self._stream.receive_some())
            self._has_ended = not self._received

    async def writable(self) -> None:
        if self._unsent:
            data = bytes(self._unsent)
            self._unsent = bytearray()
            try:
                await self._stream.send_all(data)
            except trio.Cancelled:  # an unknown part is sent, so the stream is unusable
                await trio.aclose_forcefully(self._stream)
                raise

    def round_trip_s(self) -> float | None:
        return None

    def close(self) -> None:
        pass  # the code that has opened the stream closes it
