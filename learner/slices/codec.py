"""The bytes of a change, a result and a joint state: a payload, a header, and the header's length.

The payload comes first, so that it is aligned in memory.
"""

from __future__ import annotations

import struct
from typing import TypeVar

import msgspec

from learner.protocol.channel import Buffer
from learner.slices.history import encode

T = TypeVar("T")
LENGTH = struct.Struct("<I")
MAX_HEADER_BYTES = 1 << 14


def trailer_of(header: msgspec.Struct) -> bytes:
    """Return the bytes that follow the payload."""
    encoded = encode(header)
    return encoded + LENGTH.pack(len(encoded))


def pack(header: msgspec.Struct, payload: Buffer) -> bytes:
    """Return the bytes to send."""
    return b"".join([payload, trailer_of(header)])


def unpack(data: Buffer, header_type: type[T]) -> tuple[T, memoryview]:
    """Return the header, and a view of the payload. Raises ValueError."""
    view = memoryview(data)
    if len(view) < LENGTH.size:
        raise ValueError("it has no header")
    (length,) = LENGTH.unpack(view[-LENGTH.size :])
    start = len(view) - LENGTH.size - length
    if length > MAX_HEADER_BYTES or start < 0:
        raise ValueError("its header has an impossible length")
    try:
        return msgspec.msgpack.decode(view[start : -LENGTH.size], type=header_type), view[:start]
    except (msgspec.DecodeError, RecursionError):
        raise ValueError("its header is damaged") from None
