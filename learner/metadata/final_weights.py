"""Reads and stores the final weights of a run as plain bytes, for a peer that has missed the run.

If a script's run ends while a peer is away, that peer fetches the final weights from a neighbour,
whose daemon reads them from its checkpoint. They are float32 values in the layout's order. The
receiving peer keeps them in a file beside its runs' folders: one line with the layout's digest, and
then the values.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO

from gossipd.system.files import view_rest, whole_file
from gossipd.system.scratch import Scratch
from learner.metadata.checkpoint_metadata import (
    CHECKSUMS,
    DAMAGED,
    PREFIX_BYTES,
    CheckpointMetadata,
    NoCheckpoint,
    checkpoint_files,
    parse_checkpoint_metadata,
    read_checkpoint_metadata,
    read_metadata,
)

RECEIVED = "received-"  # the prefix of the name of a file with received weights
WEIGHTS_KEY = "x"  # in a checkpoint
METADATA = "__metadata__"  # the header's entry for the metadata; no tensor can have this name
VALUE_BYTES = 4
PIECE_BYTES = 1 << 20

Ranges = Sequence[tuple[int, int]]  # (start, stop) indices into the values


def newest_intact(folder: Path, *, whole: bool = False) -> Path | None:
    """Return a run's newest checkpoint whose weights are intact; None if it has none. With `whole`,
    all its tensors must be intact, as a learner requires.

    This reads the values, piece by piece. So call it in a thread, and not for a list of runs.
    """
    for path in checkpoint_files(folder):
        with contextlib.suppress(*DAMAGED, OSError):
            if _is_intact(path, whole=whole):
                return path
    return None


def _is_intact(path: Path, *, whole: bool) -> bool:
    """A checkpoint of format 1 has no checksums of single tensors, so only its header is checked.
    Raises OSError or one of DAMAGED."""
    metadata = read_metadata(path)
    parse_checkpoint_metadata(metadata)
    if CHECKSUMS not in metadata:
        return True
    checksums = json.loads(metadata[CHECKSUMS])
    if checksums.pop(METADATA) != zlib.crc32(metadata["gossipd"].encode()):
        return False
    with path.open("rb") as file:
        entries = _read_entries(file)
        first = file.tell()
        for name in checksums if whole else [WEIGHTS_KEY]:
            start, stop = entries[name]["data_offsets"]
            file.seek(first + start)
            crc = 0
            for piece in pieces(file, stop - start):
                crc = zlib.crc32(piece, crc)
            if crc != checksums[name]["crc32"]:
                return False
    return True


def read_final_weights(folder: Path) -> tuple[CheckpointMetadata, memoryview]:
    """Copy only the weights from a run's `newest_intact` checkpoint. Raises NoCheckpoint or
    OSError."""
    if (path := newest_intact(folder)) is None:
        raise NoCheckpoint("the run has none that is intact")
    metadata = read_checkpoint_metadata(path)
    with path.open("rb") as file:
        size_bytes = _seek_weights(file)
        return metadata, Scratch(folder.parent).read(file, size_bytes)


def has_final_weights(folder: Path, sha256: str, ranges: Ranges) -> bool:
    """Whether these ranges of the weights in a run's `newest_intact` checkpoint have this hash."""
    if (path := newest_intact(folder)) is None:
        return False
    try:
        with path.open("rb") as file:
            _seek_weights(file)
            return _sha256(file, ranges) == sha256
    except (*DAMAGED, OSError):
        return False


def sha256_of(weights: memoryview, ranges: Ranges) -> str:
    """Hash these ranges of the weights, as `has_final_weights` does."""
    digest = hashlib.sha256()
    for start, stop in ranges:
        digest.update(weights[VALUE_BYTES * start : VALUE_BYTES * stop])
    return digest.hexdigest()


def pieces(file: BinaryIO, size_bytes: int) -> Iterator[bytes]:
    """Read this many bytes from the file's position, or fewer if the file ends before."""
    while size_bytes > 0 and (piece := file.read(min(size_bytes, PIECE_BYTES))):
        size_bytes -= len(piece)
        yield piece


def _read_entries(file: BinaryIO) -> Any:
    """Read a checkpoint's header. The values come next in the file."""
    header_bytes = int.from_bytes(file.read(PREFIX_BYTES), "little")
    return json.loads(file.read(header_bytes))


def _seek_weights(file: BinaryIO) -> int:
    """Seek to a checkpoint's weights, and return their size in bytes. Raises NoCheckpoint."""
    tensors = _read_entries(file)
    if WEIGHTS_KEY not in tensors:
        raise NoCheckpoint("it has no weights")
    start, stop = tensors[WEIGHTS_KEY]["data_offsets"]
    file.seek(file.tell() + start)
    return int(stop - start)


def _sha256(file: BinaryIO, ranges: Ranges) -> str:
    """Hash ranges of the weights that begin at the file's position."""
    first = file.tell()
    digest = hashlib.sha256()
    for start, stop in ranges:
        file.seek(first + VALUE_BYTES * start)
        for left in range(VALUE_BYTES * (stop - start), 0, -PIECE_BYTES):
            digest.update(file.read(min(left, PIECE_BYTES)))
    return digest.hexdigest()


def write_received(path: Path, layout: str, weights: memoryview) -> None:
    """Store weights that a neighbour has given, atomically. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with whole_file(path, private=True) as file:
        file.write(json.dumps(layout).encode() + b"\n")
        file.write(weights)


def read_received(path: Path) -> tuple[str, memoryview]:
    """Return the digest of the layout, and the weights. Raises OSError or ValueError."""
    with path.open("rb") as file:
        return json.loads(file.readline()), view_rest(file)
