"""Reads and writes the safetensors header of a caller's tensors, and places them in a flat buffer.

The safetensors library is not used, because it needs a whole file in memory, and copies each
tensor. Here, a request's bytes go straight to their place in shared memory
(`learner.protocol.means`).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from typing import Annotated

import msgspec

from daemon.averaging.request import AverageFailed
from learner.protocol.means import ITEM_BYTES, DtypeCounts

LENGTH_BYTES = 8  # a file begins with the length of its header, in this many bytes
MAX_HEADER_BYTES = 1 << 22  # enough for about 30,000 tensors
METADATA = "__metadata__"

Size = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]


class Entry(msgspec.Struct, frozen=True):
    """A tensor, as a header describes it. `data_offsets` is the range (start, end) of its bytes,
    counted from the end of the header.
    """

    dtype: str
    shape: Annotated[tuple[Size, ...], msgspec.Meta(max_length=64)]
    data_offsets: tuple[Size, Size]

    @property
    def size_bytes(self) -> int:
        """The size of the tensor's values."""
        return math.prod(self.shape) * ITEM_BYTES[self.dtype]


def malformed(reason: str) -> AverageFailed:
    """Return the error for a request body that is not a safetensors file."""
    text = f"the body is not a safetensors file: {reason}"
    return AverageFailed("invalid", text, "see: gossipd manual average")


class Layout:
    """The arrangement of a caller's tensors in the flat buffer.

    All members sort their tensors by dtype and name, whatever order their files had.
    """

    def __init__(self, header: bytes | bytearray) -> None:
        """Parse a file's header. Raises AverageFailed."""
        entries_in_file = _read_entries(header)
        dtypes = list(ITEM_BYTES)
        counts = Counter[str]()
        self.entries: dict[str, Entry] = {}  # by name, with their offsets in the buffer
        self.size_bytes = 0  # of the buffer
        for name in sorted(
            entries_in_file, key=lambda name: (dtypes.index(entries_in_file[name].dtype), name)
        ):
            entry = entries_in_file[name]
            start = self.size_bytes
            self.size_bytes += entry.size_bytes
            self.entries[name] = Entry(entry.dtype, entry.shape, (start, self.size_bytes))
            counts[entry.dtype] += math.prod(entry.shape)
        if not self.size_bytes:
            raise AverageFailed("invalid", "the tensors are empty", "give at least one number")
        self.dtype_counts: DtypeCounts = tuple(counts.items())  # the number of values, by dtype
        # Where each tensor of the caller's file goes in the buffer.
        self.places_in_file_order = [
            slice(*self.entries[name].data_offsets) for name in entries_in_file
        ]

    def name_at(self, offset: int) -> str:
        """Return the name of the tensor that contains the byte at this offset of the buffer."""
        return next(name for name, entry in self.entries.items() if offset < entry.data_offsets[1])

    def header(self, metadata: Mapping[str, str]) -> bytes:
        """Return the bytes that precede the values in a file with this layout. They are padded, so
        that all tensors are aligned.
        """
        text = msgspec.json.encode({METADATA: metadata, **self.entries})
        text += b" " * (-len(text) % 8)
        return len(text).to_bytes(LENGTH_BYTES, "little") + text


def _read_entries(header: bytes | bytearray) -> dict[str, Entry]:
    """Return a header's tensors in the order of their bytes. Raises AverageFailed."""
    try:
        fields = msgspec.json.decode(header, type=dict[str, object])
        fields.pop(METADATA, None)
        entries = msgspec.convert(fields, dict[str, Entry])
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise malformed(str(error)[:200]) from None
    entries = dict(sorted(entries.items(), key=lambda named: named[1].data_offsets))
    end = 0
    for name, entry in entries.items():
        if entry.dtype not in ITEM_BYTES:
            text = f"the tensor {name[:80]!r} has the type {entry.dtype[:20]!r}"
            raise AverageFailed("invalid", text, f"convert it to one of {', '.join(ITEM_BYTES)}")
        if entry.data_offsets != (end, end + entry.size_bytes):
            raise malformed(f"the offsets of {name[:80]!r} leave a gap, or do not fit its shape")
        end += entry.size_bytes
    return entries
