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
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO

from gossipd.system.files import view_rest, whole_file
from gossipd.system.scratch import Scratch
from learner.metadata.checkpoint_metadata import (
    CHECKSUMS,
    DAMAGED,
    PREFIX_BYTES,
    CheckpointMetadata,
    NoCheckpoint,
    checkpoint_files,
    read_checkpoint_metadata,
    read_metadata,
)

RECEIVED = "received-"  # the prefix of the name of a file with received weights
WEIGHTS_KEY = "x"  # in a checkpoint
VALUE_BYTES = 4
PIECE_BYTES = 1 << 20

Ranges = Sequence[tuple[int, int]]  # (start, stop) indices into the values


def read_final_weights(folder: Path) -> tuple[CheckpointMetadata, memoryview]:
    """Copy only the weights from a run's newest checkpoint. Raises NoCheckpoint or OSError."""
    path = next(iter(checkpoint_files(folder)), None)
    if path is None:
        raise NoCheckpoint("the run has none")
    metadata = read_checkpoint_metadata(path)
    with path.open("rb") as file:
        size_bytes = _seek_weights(file)
        return metadata, Scratch(folder.parent).read(file, size_bytes)


def has_final_weights(folder: Path, sha256: str, ranges: Ranges) -> bool:
    """Whether these ranges of the weights in a run's newest checkpoint have this hash. A checkpoint
    with damaged weights is skipped, as a learner would skip it."""
    for path in checkpoint_files(folder):
        with contextlib.suppress(*DAMAGED, OSError):
            read_checkpoint_metadata(path)  # validates the header
            with path.open("rb") as file:
                _seek_weights(file)
                if _sha256(file, ranges) == sha256:
                    return True
            if not _are_weights_damaged(path):
                return False
    return False


def _are_weights_damaged(path: Path) -> bool:
    """A checkpoint of format 1 has no checksum of the weights alone, and counts as intact."""
    if (checksums := read_metadata(path).get(CHECKSUMS)) is None:
        return False
    crc = 0
    with path.open("rb") as file:
        for left in range(_seek_weights(file), 0, -PIECE_BYTES):
            crc = zlib.crc32(file.read(min(left, PIECE_BYTES)), crc)
    return bool(crc != json.loads(checksums)[WEIGHTS_KEY]["crc32"])


def sha256_of(weights: memoryview, ranges: Ranges) -> str:
    """Hash these ranges of the weights, as `has_final_weights` does."""
    digest = hashlib.sha256()
    for start, stop in ranges:
        digest.update(weights[VALUE_BYTES * start : VALUE_BYTES * stop])
    return digest.hexdigest()


def _seek_weights(file: BinaryIO) -> int:
    """Seek to a checkpoint's weights, and return their size in bytes. Raises NoCheckpoint."""
    header_bytes = int.from_bytes(file.read(PREFIX_BYTES), "little")
    tensors = json.loads(file.read(header_bytes))
    if WEIGHTS_KEY not in tensors:
        raise NoCheckpoint("it has no weights")
    start, stop = tensors[WEIGHTS_KEY]["data_offsets"]
    file.seek(PREFIX_BYTES + header_bytes + start)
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
