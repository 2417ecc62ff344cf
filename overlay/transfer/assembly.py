"""Assembles a received blob from its chunks, and encodes chunks.

A chunk is an ordinary msgpack message with an offset, a checksum and up to CHUNK_BYTES of data. But
its data are received directly into the blob's memory, and sent from memory, without a copy. So this
module reads and writes the chunk's header by hand.
"""

from __future__ import annotations

import zlib

import msgpack

from overlay.transport.data_socket import Message
from overlay.transport.resources import Allocate, new_memory
from overlay.wire.codec import WireError
from overlay.wire.messages import CHUNK_BYTES, DATA, Chunk, Offer

# The last field of a chunk is its data, as a msgpack byte string ("bin"). We always send the kind
# "bin 32", which has a length of four bytes and so fits any size.
BIN_32 = b"\xc6"
EMPTY_BIN = b"\xc4\x00"
SIZE_BYTES = {0xC4: 1, 0xC5: 2, 0xC6: 4}  # the size of the length field, by kind of bin
# The first bytes of every chunk: a msgpack array of five items, whose first item is "chunk".
CHUNK_START = DATA.encode(Chunk(0, 0, 0, b""))[:7]


def chunk_at(request: int, data: memoryview, offset: int, *, has_checksums: bool) -> Message:
    """Encode the chunk of `data` that begins at `offset`, for the fetch with the number `request`.
    Returns the chunk's header and a view of its data.
    """
    part = data[offset : offset + CHUNK_BYTES]
    crc32 = zlib.crc32(part) if has_checksums else 0
    head = DATA.encode(Chunk(request, offset, crc32, b"")).removesuffix(EMPTY_BIN)
    return head + BIN_32 + len(part).to_bytes(4), part


def read_head(start: memoryview, size: int) -> tuple[Chunk, int] | None:
    """Parse a chunk's header from the first bytes of a message of `size` bytes. Return the chunk
    without its data, and the index in `start` at which the data begin. Return None for any other
    message."""
    if start[: len(CHUNK_START)] != CHUNK_START:
        return None
    unpacker = msgpack.Unpacker(max_buffer_size=len(start))
    unpacker.feed(start[len(CHUNK_START) :])
    try:
        request, offset, crc32 = (unpacker.unpack() for _ in range(3))
    except (ValueError, msgpack.OutOfData):
        return None
    kind_at = len(CHUNK_START) + unpacker.tell()  # the byte that gives the kind of bin
    if kind_at >= len(start):
        return None
    data_at = kind_at + 1 + SIZE_BYTES.get(start[kind_at], 0)  # after the length field
    if data_at > len(start):
        return None
    if not all(type(number) is int for number in (request, offset, crc32)):
        return None
    if int.from_bytes(start[kind_at + 1 : data_at]) != size - data_at:  # data must fill the rest
        return None
    return Chunk(request, offset, crc32, b""), data_at


class Assembly:
    """Collects the chunks of one offered blob in a buffer. It does no I/O."""

    def __init__(
        self, offer: Offer, allocate: Allocate = new_memory, scope: str = "", stream: str = ""
    ) -> None:
        """`offer` has the blob's size and digest. `allocate` provides its memory."""
        self.offer = offer
        self.buffer = allocate(offer.size_bytes, scope, stream)
        self.damaged: list[int] = []  # offsets of chunks that must be sent again
        self.resumed_at = 0  # the offset at which the transfer was last resumed
        self._missing = set(range(0, offer.size_bytes, CHUNK_BYTES))

    def is_of(self, offer: Offer) -> bool:
        """Whether the offer is for the same blob."""
        own = self.offer
        return (own.digest, own.size_bytes) == (offer.digest, offer.size_bytes)

    @property
    def complete(self) -> bool:
        """Every chunk has arrived."""
        return not self._missing

    @property
    def received_bytes(self) -> int:
        """The number of received bytes, counted in whole chunks."""
        return max(0, self.offer.size_bytes - len(self._missing) * CHUNK_BYTES)

    def resume(self) -> int:
        """Prepare to continue after an interruption. Returns the offset of the first missing chunk;
        the sender sends everything from there again.
        """
        offset = min(self._missing, default=self.offer.size_bytes)
        self._missing = set(range(offset, self.offer.size_bytes, CHUNK_BYTES))
        self.damaged = []
        self.resumed_at = offset
        return offset

    def space(self, offset: int, size: int) -> memoryview:
        """Return the part of the buffer for a chunk's data. Raises WireError if the chunk is not
        missing or has a wrong size.
        """
        if offset not in self._missing or size != min(CHUNK_BYTES, len(self.buffer) - offset):
            raise WireError("a chunk that was not requested")
        return self.buffer[offset : offset + size]

    def arrived(self, chunk: Chunk, *, is_checked: bool = True) -> None:
        """Note that a chunk's data are now in the buffer. If `is_checked` and the checksum is
        wrong, add the chunk's offset to `damaged` instead.
        """
        data = self.buffer[chunk.offset : chunk.offset + CHUNK_BYTES]
        if is_checked and zlib.crc32(data) != chunk.crc32:
            self.damaged.append(chunk.offset)
        else:
            self._missing.discard(chunk.offset)
