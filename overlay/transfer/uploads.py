"""The sending side of a data link: its uploads, and the one task that writes all its messages.

Rules kept here:
- only the task `Sender.run` waits for the connection, so the link's reader never does;
- queued messages, such as Wants, go first, in their order. The uploads are served round-robin;
- an upload makes its next message when the connection can take it, so nothing piles up for a
  receiver that does not read.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import trio

from overlay.transfer.assembly import chunk_at
from overlay.transport.data_socket import DataSocket, Message
from overlay.transport.websocket import ConnectionLost
from overlay.wire.codec import WireError
from overlay.wire.messages import CHUNK_BYTES, DATA, Again, Decline, Offer, Want

# How many damaged chunks a transfer may request again before it fails.
MAX_RETRIES = 5
# A transfer without progress for this long ends. Even if eight transfers share 1.2 Mbit/s, each
# receives a chunk within this time.
STALLED_S = 30.0
# A link that accepts no bytes for this long ends. A working link of 8 KB/s, as through a busy
# relay, has blocked for 48 s while its buffers were full. A long limit does no harm, because the
# connection itself notices when the other side is gone.
BLOCKED_S = 180.0
# Beyond this many queued messages, Declines are dropped. A link's open transfers need far fewer.
MAX_QUEUED = 256

NO_DATA = memoryview(b"")


@dataclass(slots=True, eq=False)
class Upload:
    """The answer to one Want: a Decline, or an Offer and the blob's chunks.

    With `has_checksums`, the receiver sends an Again for each damaged chunk.
    """

    want: Want
    has_checksums: bool
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)  # cancel it to end the upload
    # Whether the upload waits for the receiver's Finish, because an Again may come.
    stays: bool = False
    began_s: float = 0.0  # when the chunks were queued, on Trio's clock
    sent_bytes: int = 0  # the bytes of the blob that were handed to the socket
    _is_answered: bool = False  # whether `offer` or `decline` was called
    _answer: Offer | Decline | None = None  # None before the answer is known, and once it is sent
    _data: memoryview = NO_DATA  # the blob
    # Where in the blob each chunk begins that remains to be sent.
    _offsets: deque[int] = field(default_factory=deque)
    # How many chunks the receiver has requested again.
    _retries: int = 0

    @property
    def has_messages(self) -> bool:
        """Whether something waits to be sent."""
        return self._answer is not None or bool(self._offsets)

    @property
    def is_incomplete(self) -> bool:
        """Whether its answer is not known yet, or something waits to be sent."""
        return not self._is_answered or self.has_messages

    @property
    def is_over(self) -> bool:
        """Whether its last message is on its way, so that the receiver may already ask for more."""
        return not self.is_incomplete and not self.stays

    @property
    def is_large(self) -> bool:
        """Whether chunks of a large blob remain. A thread sends them, so that they delay no
        heartbeats.
        """
        return len(self._data) > CHUNK_BYTES and bool(self._offsets)

    def decline(self, reason: str) -> None:
        self._answer = Decline(self.want.request, reason[:200])
        self._is_answered = True

    def offer(self, offer: Offer, data: memoryview) -> None:
        want = self.want
        self._answer = offer
        self._data = data
        self._is_answered = True
        self.stays = self.has_checksums
        self.began_s = trio.current_time()
        # Continue an interrupted transfer only if the receiver holds a part of this same blob.
        start = want.offset if want.digest == offer.digest else 0
        self._offsets.extend(range(start, len(data), CHUNK_BYTES))

    def on_again(self, message: Again) -> None:
        """Queue the chunk that the receiver asks for. Raises WireError if it asks too often."""
        self._retries += 1
        if self._retries > MAX_RETRIES:
            raise WireError(f"requested more than {MAX_RETRIES} chunks again")
        if 0 <= message.offset < len(self._data):
            self._offsets.append(message.offset)
        else:
            self.scope.cancel()  # the receiver cannot have received such a chunk

    def take(self) -> Message:
        """Remove and return the next message, as its header and its data. May run in a thread."""
        if (answer := self._answer) is not None:
            self._answer = None
            return DATA.encode(answer), NO_DATA
        offset = self._offsets.popleft()
        request = self.want.request
        header, payload = chunk_at(request, self._data, offset, has_checksums=self.has_checksums)
        self.sent_bytes += len(payload)
        return header, payload


class Sender:
    def __init__(self, socket: DataSocket) -> None:
        self._socket = socket
        self._queued: deque[bytes] = deque()
        self._rotation: dict[Upload, None] = {}  # the uploads with messages, as an ordered set
        self._has_work = trio.Event()

    def send(self, message: bytes) -> None:
        """Queue an encoded message, such as a Want."""
        self._queued.append(message)
        self.wake()

    def decline(self, want: Want, reason: str) -> None:
        """Queue a Decline for an upload that has ended, unless the receiver does not read."""
        if len(self._queued) < MAX_QUEUED:
            self.send(DATA.encode(Decline(want.request, reason)))

    def add(self, upload: Upload) -> None:
        """Keep an upload in the rotation until it has sent all its messages."""
        if upload.stays:
            # `data_link` has set a deadline for the receiver's next message. Lift it, because the
            # upload now waits only for its place in the rotation.
            upload.scope.deadline = math.inf
        self._rotation[upload] = None
        self.wake()

    def remove(self, upload: Upload) -> None:
        """Stop sending the messages of an upload."""
        self._rotation.pop(upload, None)

    def wake(self) -> None:
        """The sending task also sends the socket's own answers, such as pongs."""
        self._has_work.set()

    async def run(self, on_sent: Callable[[Upload], None]) -> None:
        """Send until the connection is lost, or takes no bytes for BLOCKED_S: then raises
        ConnectionLost. `on_sent` is called when an upload has no more messages."""
        while True:
            await self._has_work.wait()
            is_written = False  # so write at least once, and go on until nothing is half sent
            while self._queued or self._rotation or not is_written or self._socket.is_pinged:
                with trio.move_on_after(BLOCKED_S) as blocked:
                    is_written = await self._write_next(on_sent)
                if blocked.cancelled_caught:
                    raise ConnectionLost(f"accepted no bytes for {BLOCKED_S:.0f} s", orderly=False)
            self._has_work = trio.Event()

    async def _write_next(self, on_sent: Callable[[Upload], None]) -> bool:
        """Send the queued messages, and messages of the next upload, for a short time.

        Returns whether the connection has taken all bytes of the messages that were begun.
        """
        upload = next(iter(self._rotation), None)
        has_sent = False  # whether the socket has taken a message of `upload`

        # The socket takes messages from this generator only as fast as it can send them.
        def messages() -> Iterator[Message]:
            nonlocal has_sent
            while True:
                if self._queued:
                    yield self._queued.popleft(), NO_DATA
                elif upload is not None and upload in self._rotation and upload.has_messages:
                    has_sent = True
                    yield upload.take()
                else:
                    return

        in_thread = upload is not None and upload.is_large
        is_written = await self._socket.send_some(messages(), in_thread=in_thread)
        if upload is not None and upload in self._rotation:
            if not upload.has_messages:
                self.remove(upload)
                on_sent(upload)
            elif has_sent:
                # Move it to the end of the queue.
                self._rotation[upload] = self._rotation.pop(upload)
        return is_written
