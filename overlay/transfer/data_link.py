"""Runs the fetches and uploads of one data link. Both ends may fetch and upload at the same time.

The *receiver* wants a blob, and the *sender* has it. A usual transfer, with TLS:

    receiver: Want  ->
                    <-  sender: Offer, Chunk, Chunk, …

The receiver checks the Offer before it allocates memory, and sends Finish to end a transfer early.
A Want may be sent `ahead`, before its blob exists. After a lost link, a transfer continues where it
was interrupted if the blob has the same digest.

Without TLS, the receiver sends Again for each chunk with a wrong CRC, and checks the digest. The
sender then keeps each upload open until the receiver's Finish.

Rules kept here:
- the task that reads never sends, so two busy ends cannot block each other;
- each direction has at most MAX_REQUESTS transfers, and MAX_AHEAD more that were requested ahead;
- a *stray* message belongs to no transfer, because it may arrive after its transfer has ended.
  Stray messages and Wants have a rate limit;
- a transfer ends after STALLED_S without progress, or after too many damaged chunks;
- chunks are sent one after the other, and TCP's backpressure is the flow control.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from overlay.transfer.assembly import Assembly, read_head
from overlay.transfer.fetches import Fetch, FetchFailed, Interrupted, Progress
from overlay.transfer.uploads import STALLED_S, Sender, Upload
from overlay.transport.data_socket import DataSocket
from overlay.transport.resources import Allocate, new_memory
from overlay.transport.websocket import ConnectionLost
from overlay.wire.codec import WireError
from overlay.wire.messages import (
    DATA,
    STRAY,
    Again,
    Chunk,
    DataHello,
    DataMessage,
    DataWelcome,
    Decline,
    Finish,
    Offer,
    Want,
)

__all__ = ["Blob", "DataLink", "FetchFailed", "Interrupted", "Progress", "Speeds"]

MAX_REQUESTS = 8
# The limit for requests that were sent ahead. They mostly wait, so they are counted separately. It
# allows two requests for each of eight jobs that train at the same time.
MAX_AHEAD = 16
# More data than this is hashed in a thread, because it would delay heartbeats.
INLINE_HASH_BYTES = 1 << 20
# The speed of smaller transfers says little about the connection.
LARGE_BYTES = 256 * 1024


@dataclass(frozen=True, slots=True)
class Blob:
    """Data that this peer offers to a neighbour."""

    version: int
    # Identifies the structure of the data; the receiver compares it with its own.
    layout: str
    # The number of training records behind the data.
    weight: int
    data: bytes | bytearray | memoryview
    # Random bytes. They stand in for the digest on links that need no checksums.
    name: bytes = field(default_factory=lambda: os.urandom(16))


Provider = Callable[[Want], Awaitable[Blob]]
"""Returns the requested blob, or raises FetchFailed with the reason."""


@dataclass(slots=True)
class Speeds:
    """Bytes per second of the current or last large transfer in each direction, None before the
    first one."""

    received: float | None = None
    sent: float | None = None


def speed(count: int, began: float) -> float | None:
    """Return the bytes per second of a transfer of `count` bytes that started at the time `began`.
    Return None if the transfer is too small to measure.
    """
    passed_s = trio.current_time() - began
    return count / passed_s if count >= LARGE_BYTES and passed_s else None


class DataLink:
    def __init__(
        self,
        socket: DataSocket,
        provider: Provider,
        count: Callable[[type[Want] | str], str] = lambda kind: "",
        speeds: Speeds | None = None,
        allocate: Allocate = new_memory,
        *,
        has_checksums: bool = True,
    ) -> None:
        """`provider` supplies the blobs that the other end requests.

        `count(kind)` counts a Want or a STRAY message, and returns a description of the exceeded
        rate limit, or ''. The link writes its measured `speeds` into that object. `allocate` gives
        the memory for a fetched blob. `has_checksums` is true on a link without TLS.
        """
        self._has_checksums = has_checksums
        self._socket = socket
        # With these callbacks, the socket receives chunks directly into their blob's memory.
        socket.place = self._place
        socket.placed = self._placed
        self._provider = provider
        self._count_message = count
        self._speeds = speeds or Speeds()
        self._allocate = allocate
        self._cancel_scope = trio.CancelScope()
        self._sender = Sender(socket)  # queues all outgoing messages, also those of fetches
        self._fetches: dict[int, Fetch] = {}  # by this end's number of the request
        # The fetch and the chunk whose data the socket is receiving now; None between chunks.
        self._receiving: tuple[Fetch, Chunk] | None = None
        self._uploads: dict[int, Upload] = {}  # by the other end's number of the request
        self._last_request = 0  # the number of this end's latest Want
        self._protocol_error = ""  # how the other end has broken the protocol, or ''
        self.ended = trio.Event()

    async def run(self) -> str:
        """Serve until the link ends; returns the protocol error of the other side, or ''."""
        with self._cancel_scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write)
                try:
                    await self._read(nursery)
                except ConnectionLost:
                    pass
                except WireError as error:
                    self._protocol_error = str(error)
                finally:
                    self.ended.set()
                    nursery.cancel_scope.cancel()
                    for fetch in self._fetches.values():
                        fetch.ended.set()
        return self._protocol_error

    def round_trip_s(self) -> float | None:
        return self._socket.round_trip_s()

    def end(self) -> None:
        self._cancel_scope.cancel()

    async def _write(self) -> None:
        with suppress(ConnectionLost):
            await self._sender.run(self._on_sent)
        self.end()

    async def _read(self, nursery: trio.Nursery) -> None:
        """Runs until ConnectionLost or WireError is raised."""
        while True:
            # None means that there is no message to decode, but data of chunks or a ping may have
            # arrived.
            if (data := await self._socket.receive()) is None:
                self._report_progress()
                if self._socket.is_pinged:
                    self._sender.wake()  # the sending task answers the ping
                continue
            message = DATA.decode(data)
            if isinstance(message, (DataHello, DataWelcome)):
                raise WireError("a handshake message after the handshake")
            if isinstance(message, Want):
                self._begin_upload(message, nursery)
            elif isinstance(message, (Again, Finish)):
                self._deliver_to_upload(message)
            else:
                self._deliver_to_fetch(message)

    def _check_rate(self, kind: type[Want] | str) -> None:
        if exceeded := self._count_message(kind):
            raise WireError(exceeded)

    # Fetches.

    async def fetch(
        self,
        scope: str,
        stream: str,
        version: int,
        *,
        check: Callable[[Offer], None],
        progress: Progress = lambda received, size: None,
        ahead: bool = False,
        interrupted: Assembly | None = None,
    ) -> tuple[Offer, memoryview]:
        """Request a blob and receive it. Returns its offer and its data.

        `check` raises FetchFailed for an offer that does not fit. With `ahead`, the blob need not
        exist yet. `interrupted` holds the part of the blob that an earlier link has received.

        Raises FetchFailed; Interrupted when the link ends. The caller sets the timeout.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if _is_full([fetch.want for fetch in self._fetches.values()], ahead=ahead):
            raise FetchFailed("too many transfers in progress on this link")
        if self.ended.is_set():
            raise Interrupted(interrupted)
        self._last_request += 1
        # Tell the sender which blob we have a part of, and at which offset to continue.
        digest = b"" if interrupted is None else interrupted.offer.digest
        offset = 0 if interrupted is None else interrupted.resume()
        want = Want(
            self._last_request, scope, stream, version, ahead=ahead, digest=digest, offset=offset
        )
        self._send(want)
        fetch = self._fetches[want.request] = Fetch(want, check, progress, self._send, interrupted)
        try:
            with fetch.stalls:  # a cancel scope that expires if the transfer stalls
                await fetch.ended.wait()
            offer, data = fetch.result(self._protocol_error)
        except BaseException:
            # The fetch has failed or was cancelled, so tell the sender to stop.
            if not fetch.is_declined:
                self._send(Finish(want.request))
            raise
        finally:
            del self._fetches[want.request]
            # Break a reference cycle through the traceback, which would keep the blob's memory.
            fetch.failure = None
        if self._has_checksums:
            self._send(Finish(want.request))  # the sender waits for it
            if await _digest(data) != offer.digest:
                raise FetchFailed("the blob does not have the offered digest")
        return offer, data

    def _send(self, message: DataMessage) -> None:
        self._sender.send(DATA.encode(message))

    def _deliver_to_fetch(self, message: Offer | Decline | Chunk) -> None:
        """Pass a message to its fetch. The first message is the answer: an Offer or a Decline.
        Chunks come here only if `_place` has not taken them.
        """
        fetch = self._fetches.get(message.request)
        if fetch is None or fetch.failure is not None:
            self._check_rate(STRAY)
        elif fetch.offer is None:  # the fetch has had no answer yet
            fetch.on_answer(message, self._allocate)
        elif isinstance(message, Chunk):
            assert fetch.assembly is not None
            fetch.assembly.space(message.offset, len(message.data))[:] = message.data
            self._arrived(fetch, message)
            self._report_progress()
        elif not fetch.ended.is_set():  # a second answer, before the last chunk
            fetch.fail(FetchFailed("the sender cancelled the transfer"))

    def _place(self, start: memoryview, size: int) -> memoryview | None:
        """Tell the socket into which memory to receive the rest of a message, so that no copy is
        needed.

        `start` holds the first bytes of a message of `size` bytes. Returns None unless the message
        is a chunk of a running fetch. May run in a thread, like `_placed`.
        """
        if (head := read_head(start, size)) is None:
            return None
        # `start` has the chunk's header and, from index `data_at` on, the first bytes of its data.
        # Copy these bytes now. The socket receives the remaining bytes directly.
        chunk, data_at = head
        fetch = self._fetches.get(chunk.request)
        if fetch is None or fetch.offer is None or fetch.assembly is None:
            return None
        space = fetch.assembly.space(chunk.offset, size - data_at)
        first = start[data_at:]
        space[: len(first)] = first
        self._receiving = fetch, chunk
        return space[len(first) :]

    def _placed(self) -> None:
        """Called by the socket when it has filled the memory that `_place` returned."""
        receiving = self._receiving
        self._receiving = None  # otherwise this reference would keep the blob's memory alive
        assert receiving is not None
        self._arrived(*receiving)

    def _arrived(self, fetch: Fetch, chunk: Chunk) -> None:
        assert fetch.assembly is not None
        fetch.assembly.arrived(chunk, is_checked=self._has_checksums)
        fetch.has_progress = True

    def _report_progress(self) -> None:
        """Let each fetch that has received data report its progress, and update the speed."""
        # A chunk that has only partly arrived counts as progress too.
        if self._receiving is not None:
            receiving_fetch, _ = self._receiving
            receiving_fetch.has_progress = True
        for fetch in self._fetches.values():
            if fetch.has_progress and fetch.failure is None:
                received_bytes = fetch.on_progress()
                bytes_per_s = speed(received_bytes, fetch.began_s)
                self._speeds.received = bytes_per_s or self._speeds.received

    # Uploads.

    def _begin_upload(self, want: Want, nursery: trio.Nursery) -> None:
        self._check_rate(Want)
        # An upload whose last message is on its way does not count towards the limit, because the
        # receiver may already have it.
        others = [upload.want for upload in self._uploads.values() if not upload.is_over]
        if want.request in self._uploads or _is_full(others, ahead=want.ahead):
            raise WireError("too many requests")
        # A new request ends the other uploads of its stream. Only an upload of the previous or next
        # version goes on, because a receiver may ask for one version while it fetches another.
        for other in others:
            is_same_stream = (other.scope, other.stream) == (want.scope, want.stream)
            if is_same_stream and abs(other.version - want.version) != 1:
                self._displace(self._uploads[other.request])
        upload = self._uploads[want.request] = Upload(want, self._has_checksums)
        nursery.start_soon(self._upload, upload)

    def _displace(self, upload: Upload) -> None:
        """End an upload, and tell the receiver if its answer or chunks are still due."""
        if upload.is_incomplete:
            self._sender.decline(upload.want, "a later request has replaced this one")
        self._end_upload(upload)

    async def _upload(self, upload: Upload) -> None:
        """Answer one Want: wait for the blob, and hand the answer to the sending task."""
        with upload.scope:
            try:
                await trio.lowlevel.checkpoint_if_cancelled()
                upload.offer(*await self._prepare(upload.want))
            except FetchFailed as error:
                upload.decline(str(error))
            await trio.lowlevel.checkpoint_if_cancelled()
            self._sender.add(upload)
            # An upload that `stays` waits here for the receiver's Finish, or until it stalls.
            # `_on_sent` ends any other upload.
            if not upload.stays:
                return
            await trio.sleep_forever()
        self._end_upload(upload)

    async def _prepare(self, want: Want) -> tuple[Offer, memoryview]:
        """Wait for the requested blob. Returns its Offer and its bytes. Raises FetchFailed."""
        blob = await self._provider(want)
        view = memoryview(blob.data).cast("B")
        digest = await _digest(view) if self._has_checksums else blob.name
        return Offer(want.request, blob.version, blob.layout, len(view), blob.weight, digest), view

    def _deliver_to_upload(self, message: Again | Finish) -> None:
        if (upload := self._uploads.get(message.request)) is None:
            self._check_rate(STRAY)
        elif isinstance(message, Finish):
            self._end_upload(upload)
        else:
            upload.on_again(message)
            # `on_again` cancels the upload if an Again names a chunk that does not exist.
            if upload.scope.cancel_called:
                self._end_upload(upload)
            elif upload.has_messages:
                self._sender.add(upload)

    def _on_sent(self, upload: Upload) -> None:
        """Called when an upload has sent all its messages. End it, or give the receiver STALLED_S
        to send its next message.
        """
        self._speeds.sent = speed(upload.sent_bytes, upload.began_s) or self._speeds.sent
        if upload.stays:
            upload.scope.deadline = trio.current_time() + STALLED_S
        else:
            self._end_upload(upload)

    def _end_upload(self, upload: Upload) -> None:
        """End an upload and free its slot now, because the next Want may follow immediately."""
        upload.scope.cancel()
        self._sender.remove(upload)
        if self._uploads.get(upload.want.request) is upload:
            del self._uploads[upload.want.request]


def _is_full(wants: list[Want], *, ahead: bool) -> bool:
    return sum(want.ahead == ahead for want in wants) >= (MAX_AHEAD if ahead else MAX_REQUESTS)


async def _digest(data: bytes | bytearray | memoryview) -> bytes:
    if len(data) <= INLINE_HASH_BYTES:
        return hashlib.blake2b(data, digest_size=16).digest()
    return await trio.to_thread.run_sync(lambda: hashlib.blake2b(data, digest_size=16).digest())
