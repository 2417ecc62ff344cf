"""Writes tensors to a safetensors file piece by piece, in any order and from several threads.

The library writes all tensors in one call, so they would have to stand still or be copied until it
returns. Here a caller has to wait only for the pieces that it is about to change. A tensor on a GPU
needs the memory of one piece.

The file has its header's length in PREFIX_BYTES, then the header as JSON, and then the values.
"""

from __future__ import annotations

import json
import threading
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import BinaryIO

import safetensors.torch
import torch
from torch import Tensor

from gossipd.system.files import allow_gaps
from learner.metadata.checkpoint_contents import ALIGNMENT_BYTES
from learner.metadata.checkpoint_metadata import PREFIX_BYTES
from learner.metadata.final_weights import METADATA, PIECE_BYTES
from learner.model.fragments import Ranges

PIECE_VALUES = 1 << 20
MIN_SPARSE_BYTES = 1 << 25  # the gaps of a smaller file are filled within a moment


@dataclass(slots=True)
class _Piece:
    """Some successive values of a tensor."""

    values: Tensor | None  # a view; None once it is written
    start: int  # its first index in the model's vector
    stop: int
    offset: int  # in the file's values, in bytes
    is_apart: bool  # whether it has no place in that vector, so that any command may change it
    lock: threading.Lock = field(default_factory=threading.Lock)

    def is_in(self, ranges: Ranges) -> bool:
        return any(self.start < where.stop and where.start < self.stop for where in ranges)


class PiecewiseFile:
    """The contents of the file at `path`, which must exist."""

    def __init__(
        self,
        path: Path,
        tensors: Mapping[str, Tensor],
        longest_metadata: Mapping[str, str] | None,
        *,
        vector: Tensor | None = None,
    ) -> None:
        """The header gets the room that `longest_metadata` needs. With None, the file has only the
        values. Raises OSError.

        With the model's `vector`, the tensors are its parts, or apart from it. Without it, each
        tensor of several pieces has that vector's indices, as in a checkpoint.
        """
        self._path = path
        self._entries: dict[str, object] = {}
        self._spans: dict[str, range] = {}  # of each tensor's bytes
        self._pieces: list[_Piece] = []
        self._error: OSError | None = None
        offset = 0
        # Wide types come first, so that all values are aligned.
        for name in sorted(tensors, key=lambda name: (-tensors[name].itemsize, name)):
            self._add(name, tensors[name], offset, vector)
            offset += tensors[name].nbytes
        self._pieces.sort(key=lambda piece: piece.start)  # the order in which fragments change
        self._values_offset = 0
        if longest_metadata is not None:
            header_bytes = len(self._header(longest_metadata))
            self._values_offset = PREFIX_BYTES + header_bytes + -header_bytes % ALIGNMENT_BYTES
        self.size_bytes = self._values_offset + offset
        if offset >= MIN_SPARSE_BYTES:
            with path.open("r+b") as file:
                allow_gaps(file.fileno())

    @property
    def written_bytes(self) -> int:
        unwritten = [piece.values for piece in self._pieces]
        return self.size_bytes - sum(values.nbytes for values in unwritten if values is not None)

    def _add(self, name: str, tensor: Tensor, offset: int, vector: Tensor | None) -> None:
        self._spans[name] = range(offset, offset + tensor.nbytes)
        self._entries[name] = {
            "dtype": _name_of(tensor.dtype),
            "shape": list(tensor.shape),
            "data_offsets": [offset, offset + tensor.nbytes],
        }
        flat = tensor.detach().contiguous().view(-1)
        first = _first_index(flat, vector)
        for start in range(0, len(flat), PIECE_VALUES):
            values = flat[start : start + PIECE_VALUES]
            place = offset + start * flat.itemsize
            index = (first or 0) + start
            self._pieces.append(_Piece(values, index, index + len(values), place, first is None))

    def write_values(self, ranges: Ranges | None = None) -> None:
        """Write all values that are not written yet. With `ranges`, write only these indices of the
        model's vector, and the tensors that are apart from it. They may be changed afterwards.

        `complete_values` raises any error, which does not concern a caller who only changes them.
        """
        pieces = [
            piece
            for piece in self._pieces
            if piece.values is not None
            and (ranges is None or piece.is_apart or piece.is_in(ranges))
        ]
        if not pieces:
            return
        try:
            with self._path.open("r+b") as file:
                for piece in pieces:
                    self._write(piece, file)
        except OSError as error:
            self._error = error
            self._pieces = []  # frees the tensors

    def _write(self, piece: _Piece, file: BinaryIO) -> None:
        with piece.lock:
            if piece.values is None:
                return
            file.seek(self._values_offset + piece.offset)
            # A single value counts as contiguous with any stride, which `view` would refuse.
            values = piece.values.cpu().as_strided((len(piece.values),), (1,))
            file.write(values.view(torch.uint8).numpy().data)
            file.flush()
            piece.values = None

    def complete_values(self) -> None:
        """Write all values that are not written yet. Raises OSError."""
        self.write_values()
        if self._error is not None:
            raise self._error

    def checksums(self) -> dict[str, int]:
        """Complete the values, and return each tensor's CRC-32. Raises OSError.

        A CRC needs its bytes in order, so they are read from the file.
        """
        self.complete_values()
        checksums = dict.fromkeys(self._spans, 0)
        with self._path.open("rb") as file:
            file.seek(self._values_offset)
            for name, span in self._spans.items():
                for left in range(len(span), 0, -PIECE_BYTES):
                    checksums[name] = zlib.crc32(file.read(min(left, PIECE_BYTES)), checksums[name])
        return checksums

    def write_header(self, metadata: Mapping[str, str]) -> None:
        """Raises OSError."""
        header = self._header(metadata).ljust(self._values_offset - PREFIX_BYTES)
        assert PREFIX_BYTES + len(header) == self._values_offset
        with self._path.open("r+b") as file:
            file.write(len(header).to_bytes(PREFIX_BYTES, "little") + header)

    def _header(self, metadata: Mapping[str, str]) -> bytes:
        header = {METADATA: dict(sorted(metadata.items())), **self._entries}
        return json.dumps(header, separators=(",", ":")).encode()


def _first_index(flat: Tensor, vector: Tensor | None) -> int | None:
    """Return where a tensor begins in the model's vector; None if it is apart from it."""
    if vector is None:
        return 0 if len(flat) > PIECE_VALUES else None
    distance_bytes = flat.data_ptr() - vector.data_ptr()
    is_part = flat.device == vector.device and 0 <= distance_bytes < vector.nbytes
    return distance_bytes // vector.itemsize if is_part else None


@cache
def _name_of(dtype: torch.dtype) -> str:
    """Ask the library what it calls a type."""
    file = safetensors.torch.save({"any": torch.zeros(1, dtype=dtype)})
    return str(json.loads(file[PREFIX_BYTES : -dtype.itemsize])["any"]["dtype"])
