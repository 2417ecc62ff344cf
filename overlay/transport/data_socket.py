"""A fast websocket for data links, whose threads send from memory and receive into memory.

trio-websocket makes the connection and then hands it over (`WebSocket.release`), because it would
pass every byte through the event loop several times. This module parses and builds the frames
itself. Small messages move in the event loop, and large ones in threads.

To *place* a message is to receive it into memory that the caller has named, instead of returning it
as bytes.

Rules kept here:
- each message is one frame; fragments are refused (RFC 6455, section 5.4). Pings are answered;
- frames are sent one after the other, each completely, even if the task that sent one is cancelled;
- a thread works only while the connection moves data without a pause, and at most BURST_S. On a
  slow connection, a Trio task waits instead. So no thread ever has to be interrupted;
- the data links of a peer share its threads and its bandwidth (`Resources`);
- the task that reads never waits for the one that sends, so two busy ends cannot block each other;
- times come from `perf_counter`, because `monotonic` ticks only every 16 ms on Windows.
"""

from __future__ import annotations

import os
import time
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from enum import Enum, auto

import trio

from overlay.transport.nonblocking import end_of
from overlay.transport.resources import Resources
from overlay.transport.websocket import ConnectionLost
from overlay.wire.codec import WireError

# The event loop reads this much before a thread takes over. That takes half a millisecond, which is
# twice the cost of switching to a thread.
INLINE_BYTES = 512 * 1024
# Yielding to the scheduler for every small message is slow. So `receive` lets other tasks run only
# after this many messages, or after this time. The time is a limit too, because the other side can
# make each message slow to read, by sending TLS records without data.
MESSAGES_A_BURST = 8
MAX_RECEIVING_S = 0.002
# Small messages are joined up to this size, so that they share a TLS record and a system call.
JOINED_BYTES = 16 * 1024
# The longest time of one call of `_read` or `_write`.
BURST_S = 0.05
# How long a thread waits for the connection to become ready, before the event loop waits instead.
# `_read` and `_write` get this as `patience_s` in a thread, and 0 in the event loop.
PATIENCE_S = 0.005
# `place` gets this many first bytes of a message to decide where the rest belongs. It is a multiple
# of 4, the length of a websocket mask, so that the rest can be unmasked separately.
START_BYTES = 64
# How often the progress within one message is reported on a slow connection.
PROGRESS_INTERVAL_S = 1.0
# The limit for pings and pongs in a row. A gossipd peer sends none, but other clients may.
MAX_IDLE_FRAMES = 64

# Bits and opcodes of a frame's header (RFC 6455, section 5.2).
FINAL = 0x80
MASKED = 0x80
LENGTH = 0x7F
BINARY = 2
CLOSE = 8
PING = 9
PONG = 10
MAX_CONTROL_BYTES = 125

Message = tuple[bytes, memoryview]
"""A message in two parts, which are sent one after the other."""

Place = Callable[[memoryview, int], memoryview | None]
"""place(start, size) gets the first START_BYTES of a message of `size` bytes, and returns where the
rest belongs, or None. It may run in a thread. Raises WireError."""


class State(Enum):
    """Why reading or writing has stopped."""

    WAITING = auto()  # the connection is not ready
    LIMITED = auto()  # the bandwidth limit that the peer's owner has set is reached
    BUSY = auto()  # there is more to do
    DONE = auto()  # a message is ready to return, or all messages are sent


class DataSocket:
    """One end of a data link's websocket.

    To place messages, the caller sets the callbacks `place` and `placed`. `is_secured` says whether
    the stream has TLS.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        resources: Resources,
        *,
        is_client: bool,
        is_secured: bool,
        max_message_bytes: int,
    ) -> None:
        # Reads and writes without blocking. Threads can use it only if it `has_socket`, which a
        # stream in a test may not.
        self._end = end_of(stream)
        self._resources = resources
        self._must_mask = is_client  # RFC 6455 requires a client to mask its frames
        self._is_secured = is_secured
        self._max_message_bytes = max_message_bytes
        self.place: Place = _place_nothing
        self.placed: Callable[[], None] = _do_nothing
        """Called when the memory from `place` is filled, in the thread that has filled it."""
        self._frames = self._read_frames()
        self._read_target = next(self._frames)  # where the next received bytes belong
        # Complete messages that were not placed, and that `receive` has not returned yet.
        self._received: deque[bytes] = deque()
        # Whether `receive` must return None, because a message was placed or a ping has come.
        self._must_wake_caller = False
        # A message is being received into the memory from `place`.
        self._is_placing = False
        # When the progress within a message was last reported, and `bytes_received` at that time.
        self._progress_reported_at = 0.0
        self._progress_reported_bytes = 0
        self._idle_frames = 0  # the pings and pongs since the last message
        # The number of calls of `receive` since it last let other tasks run, and when that was.
        self._calls_in_burst = 0
        self._burst_began = 0.0
        self._unsent: deque[memoryview] = deque()  # framed bytes that wait to be written
        self._pongs: deque[bytes] = deque()  # the payloads of the pings that need an answer
        self.bytes_sent = 0
        self.bytes_received = 0

    def close(self) -> None:
        """Close the connection, and drop the references that lead back to this socket. Otherwise
        its buffers would stay until the next full garbage collection.
        """
        self._end.close()
        self._frames.close()
        self.place = _place_nothing
        self.placed = _do_nothing

    def round_trip_s(self) -> float | None:
        """Return the round-trip time that the kernel has measured; None if it reports none."""
        return self._end.round_trip_s()

    # Receiving.

    @property
    def is_pinged(self) -> bool:
        """Whether a ping has to be answered; the next call of `send_some` does it."""
        return bool(self._pongs)

    async def receive(self) -> bytes | None:
        """Return the next message that was not placed.

        Returns None if a message was placed instead, if a slow message has made progress, or if a
        ping has come. Raises ConnectionLost, and WireError for invalid frames.
        """
        self._calls_in_burst += 1
        is_late = self._end.has_socket and time.perf_counter() > self._burst_began + MAX_RECEIVING_S
        if self._calls_in_burst < MESSAGES_A_BURST and not is_late:
            await trio.lowlevel.checkpoint_if_cancelled()
        else:
            await self._let_others_run(State.BUSY)
        with _as_connection_lost():
            while not self._received:
                # Read in the event loop first. If data keep coming, go on in a thread.
                state = self._read(patience_s=0.0)
                if state is State.BUSY and self._end.has_socket:
                    state = await trio.to_thread.run_sync(
                        self._read, PATIENCE_S, limiter=self._resources.reading
                    )
                if self._must_wake_caller or self._is_progress_due():
                    self._must_wake_caller = False
                    return None
                if state is not State.DONE:
                    await self._let_others_run(state)
        return self._received.popleft()

    async def _let_others_run(self, state: State) -> None:
        """Wait until reading can go on after it has stopped with `state`, and begin a new burst."""
        if state is State.WAITING:
            await self._end.readable()
        elif state is State.LIMITED:
            await trio.sleep(self._resources.download.wait_s)
        else:
            await trio.lowlevel.checkpoint()
        self._calls_in_burst = 0
        self._burst_began = time.perf_counter()

    def _is_progress_due(self) -> bool:
        """Whether to tell the caller that more of a large message has arrived in its memory. This
        is true at most once in PROGRESS_INTERVAL_S.
        """
        now = time.perf_counter()
        if not self._is_placing or now < self._progress_reported_at + PROGRESS_INTERVAL_S:
            return False
        has_grown = self.bytes_received > self._progress_reported_bytes
        self._progress_reported_at = now
        self._progress_reported_bytes = self.bytes_received
        return has_grown

    def _read(self, patience_s: float) -> State:
        """Read until a message that is not placed is complete, or until reading must pause."""
        deadline = time.perf_counter() + BURST_S
        in_thread = patience_s > 0
        inline_bytes_left = INLINE_BYTES
        while not self._received:
            if time.perf_counter() > deadline or (inline_bytes_left <= 0 and not in_thread):
                return State.BUSY
            # Reserve bytes from the bandwidth limit, and give back the bytes that were not read.
            allowed = self._resources.download.take(len(self._read_target))
            if not allowed:
                return State.LIMITED
            count = self._end.read_into(self._read_target[:allowed], in_thread=in_thread)
            self._resources.download.put_back(allowed - (count or 0))
            # None means that no data are available now, and 0 means that the stream has ended.
            if count is None:
                if in_thread and self._end.wait_readable(patience_s):
                    continue
                return State.WAITING
            if not count:
                raise ConnectionLost("closed", orderly=False)
            self.bytes_received += count
            inline_bytes_left -= count
            # When the current memory is full, the parser of the frames names the next.
            self._read_target = self._read_target[count:] or next(self._frames)
        return State.DONE

    def _read_frames(self) -> Generator[memoryview, None, None]:
        """Parse the stream of frames. This generator yields the memory that the next bytes must
        fill, and is resumed when that memory is full.
        """
        # A frame's header has up to 14 bytes (RFC 6455, section 5.2):
        # - 1 byte: the bit FINAL and the opcode;
        # - 1 byte: the bit MASKED and a length of 7 bits. The values 126 and 127 mean that the real
        #   length follows;
        # - 0, 2 or 8 bytes: the real length;
        # - 0 or 4 bytes: the key of the mask.
        head = memoryview(bytearray(14))
        while True:
            yield head[:2]
            first, second = head[:2]
            length_bytes = {126: 2, 127: 8}.get(second & LENGTH, 0)
            key_bytes = 4 if second & MASKED else 0
            if length_bytes + key_bytes:
                yield head[2 : 2 + length_bytes + key_bytes]
            size = int.from_bytes(head[2 : 2 + length_bytes]) if length_bytes else second & LENGTH
            key = bytes(head[2 + length_bytes : 2 + length_bytes + key_bytes])
            if first == FINAL | BINARY:
                yield from self._read_message(size, key)
            elif first in (FINAL | CLOSE, FINAL | PING, FINAL | PONG) and size <= MAX_CONTROL_BYTES:
                payload = yield from _read_part(size, key)
                self._on_control(first & ~FINAL, payload)
            else:
                raise WireError(f"a frame that begins with {first:#x} is not a binary message")

    def _read_message(self, size: int, key: bytes) -> Generator[memoryview, None, None]:
        """Parse a binary frame's payload for `_read_frames`. `key` is its mask, or empty."""
        if size > self._max_message_bytes:
            raise WireError(f"a message of {size} bytes is over the limit")
        self._idle_frames = 0
        start = yield from _read_part(min(size, START_BYTES), key)
        rest = size - len(start)
        space = self.place(memoryview(start), size) if rest else None
        if space is None:
            self._received.append(bytes(start + (yield from _read_part(rest, key))))
            return
        self._is_placing = True
        yield space
        self._is_placing = False
        _unmask(space, key)
        self.placed()
        self._must_wake_caller = True

    def _on_control(self, opcode: int, payload: bytearray) -> None:
        self._idle_frames += 1
        if opcode == CLOSE:
            # The payload of a close frame is a status code of two bytes, followed by the reason.
            raise ConnectionLost(payload[2:].decode(errors="replace") or "closed", orderly=True)
        if self._idle_frames > MAX_IDLE_FRAMES:
            raise WireError("too many pings")
        if opcode == PING:
            self._pongs.append(bytes(payload))
            self._must_wake_caller = True

    # Sending.

    async def send(self, data: bytes) -> None:
        """Send one message. Raises ConnectionLost."""
        messages = iter([(data, memoryview(b""))])
        while not await self.send_some(messages, in_thread=False):
            pass

    async def send_some(self, messages: Iterator[Message], *, in_thread: bool = True) -> bool:
        """Send messages for at most BURST_S. If the connection is full, wait until it has room.

        Returns whether all messages are sent. The next call finishes a message that this one has
        begun. Raises ConnectionLost.
        """
        with _as_connection_lost():
            if in_thread and self._end.has_socket:
                state = await trio.to_thread.run_sync(
                    self._write, messages, PATIENCE_S, limiter=self._resources.writing
                )
            else:
                state = self._write(messages, patience_s=0.0)
            if state is State.WAITING:
                await self._end.writable()
            elif state is State.LIMITED:
                await trio.sleep(self._resources.upload.wait_s)
            else:
                await trio.lowlevel.checkpoint()
        return state is State.DONE

    def _write(self, messages: Iterator[Message], patience_s: float) -> State:
        """Write the queued bytes and then `messages`, until all are sent or writing must pause."""
        deadline = time.perf_counter() + BURST_S
        in_thread = patience_s > 0
        while time.perf_counter() < deadline:
            if self._unsent or self._queue_next(messages):
                first = self._unsent[0]
                allowed = self._resources.upload.take(len(first))
                if not allowed:
                    return State.LIMITED
                count = self._end.write(first[:allowed])
                self._resources.upload.put_back(allowed - count)
                self.bytes_sent += count
                if count == len(first):
                    self._unsent.popleft()
                else:
                    self._unsent[0] = first[count:]
                if count:
                    continue
            elif self._end.flush():
                return State.DONE
            # The connection has accepted nothing, or could not be flushed: it is full.
            if not (in_thread and self._end.wait_writable(patience_s)):
                return State.WAITING
        return State.BUSY

    def _queue_next(self, messages: Iterator[Message]) -> bool:
        """Frame the next pongs and messages, and append them to `_unsent`. Returns whether there
        were any. Small frames are copied into one buffer. A large payload ends that buffer, and is
        queued without a copy.
        """
        joined = b""
        large = None
        while large is None and len(joined) < JOINED_BYTES:
            if self._pongs:
                start, rest = self._frame(PONG, self._pongs.popleft(), memoryview(b""))
            elif (message := next(messages, None)) is not None:
                start, rest = self._frame(BINARY, *message)
            else:
                break
            joined += start
            if len(rest) < JOINED_BYTES:
                joined += rest
            else:
                large = rest
        self._unsent += [memoryview(part) for part in (joined, large) if part]
        return bool(joined)

    def _frame(self, opcode: int, start: bytes, rest: memoryview) -> Message:
        """Wrap a message in a websocket frame. Returns the frame in two parts, like the message."""
        size = len(start) + len(rest)
        # `_read_frames` shows the header's layout.
        if size < 126:
            short_length, length_bytes = size, 0
        elif size < 1 << 16:
            short_length, length_bytes = 126, 2
        else:
            short_length, length_bytes = 127, 8
        head = bytes((FINAL | opcode, short_length | (MASKED if self._must_mask else 0)))
        if length_bytes:
            head += size.to_bytes(length_bytes)
        if self._must_mask:
            # TLS makes masks unnecessary (RFC 6455, section 10.3); a key of zeros changes nothing.
            key = bytes(4) if self._is_secured else os.urandom(4)
            head += key
            if any(key):
                # Masking is the same XOR as unmasking. It needs a copy, because the payload's
                # memory belongs to the caller.
                whole = memoryview(bytearray(start + rest))
                _unmask(whole, key)
                return head, whole
        return head + start, rest


def _place_nothing(start: memoryview, size: int) -> None:
    """See `DataSocket.place`."""


def _do_nothing() -> None:
    """See `DataSocket.placed`."""


@contextmanager
def _as_connection_lost() -> Iterator[None]:
    try:
        yield
    except (OSError, trio.BrokenResourceError, trio.ClosedResourceError) as error:
        raise ConnectionLost(str(error) or "closed", orderly=False) from None


def _read_part(size: int, key: bytes) -> Generator[memoryview, None, bytearray]:
    """Read and unmask `size` bytes, as a part of the parser `DataSocket._read_frames`."""
    part = bytearray(size)
    if size:
        yield memoryview(part)
        _unmask(memoryview(part), key)
    return part


def _unmask(data: memoryview, key: bytes) -> None:
    """XOR with the repeated key, in place (RFC 6455, section 5.3)."""
    if any(key):
        size = len(data)
        mask = int.from_bytes((key * (size // 4 + 1))[:size])
        data[:] = (int.from_bytes(data) ^ mask).to_bytes(size)
