"""Shrinks a checkpoint to its model, or copies it with other weights, without PyTorch.

Checkpoints have two formats. Format 2 has a CRC-32 of each tensor and of the `CheckpointMetadata`.
Format 1, up to gossipd 0.5.0, has one SHA-256 of everything. SHA-256 takes three times as long, and
without a key it too detects only accidents. Files of format 1 can be read, but are never rewritten.
"""

from __future__ import annotations

import hashlib
import json
import os
import zlib
from pathlib import Path
from typing import Any, BinaryIO

from gossipd.system.files import whole_path
from gossipd.system.private import open_private
from learner.metadata.checkpoint_metadata import (
    CHECKSUMS,
    DAMAGED,
    MAX_HEADER_BYTES,
    PREFIX_BYTES,
    NoCheckpoint,
)
from learner.metadata.final_weights import METADATA, WEIGHTS_KEY, pieces

MODEL_ONLY = "model_only"  # a key in the file's metadata, which marks a shrunk checkpoint
# Name prefixes of the tensors of the algorithm, of the optimizer, and of an unfinished round.
TRAINING_STATE = ("memory.", "optimizer.", "ahead.", "correction.")
ALIGNMENT_BYTES = 8


def drop_training_state(path: Path) -> None:
    """Atomically replace a checkpoint of format 2 by a copy without the TRAINING_STATE tensors.

    The file keeps its modification time, by which runs are ordered. Raises NoCheckpoint or OSError,
    in which case nothing has changed.
    """
    try:
        header, start = _read_header(path)
        metadata = header.pop(METADATA)
        if CHECKSUMS in metadata and any(name.startswith(TRAINING_STATE) for name in header):
            _rewrite(path, path, _without_state(header), metadata, start=start)
    except DAMAGED as error:
        raise NoCheckpoint(f"it is damaged ({error})") from None


def copy_model(path: Path, target: Path) -> None:
    """Atomically replace `target` by a copy of a checkpoint of format 2, without its
    TRAINING_STATE. Raises NoCheckpoint or OSError, in which case nothing has changed."""
    try:
        header, start = _read_header(path)
        metadata = header.pop(METADATA)
        _rewrite(path, target, _without_state(header), metadata, start=start)
    except DAMAGED as error:
        raise NoCheckpoint(f"it is damaged ({error})") from None


def copy_with_weights(path: Path, target: Path, weights: Path) -> None:
    """Copy a checkpoint of format 2 without its TRAINING_STATE, and with the float32 values in the
    file `weights` as its model. That file's name is its SHA-256. Raises NoCheckpoint or OSError."""
    try:
        header, start = _read_header(path)
        metadata = header.pop(METADATA)
        begin, end = header[WEIGHTS_KEY]["data_offsets"]
        crc = 0
        digest = hashlib.sha256()
        with weights.open("rb") as file:
            for piece in pieces(file, end - begin):
                crc = zlib.crc32(piece, crc)
                digest.update(piece)
        if digest.hexdigest() != weights.name:
            raise ValueError(f"{weights} has other values than its name says")
        checksums = json.loads(metadata[CHECKSUMS])
        checksums[WEIGHTS_KEY]["crc32"] = crc
        metadata[CHECKSUMS] = json.dumps(checksums)
        _rewrite(path, target, _without_state(header), metadata, start=start, weights=weights)
    except DAMAGED as error:
        raise NoCheckpoint(f"it is damaged ({error})") from None


def _read_header(path: Path) -> tuple[dict[str, Any], int]:
    """Return the header, and where the tensors begin."""
    with path.open("rb") as file:
        size = min(int.from_bytes(file.read(PREFIX_BYTES), "little"), MAX_HEADER_BYTES)
        return json.loads(file.read(size)), file.tell()


def _without_state(entries: dict[str, Any]) -> dict[str, Any]:
    return {name: entry for name, entry in entries.items() if not name.startswith(TRAINING_STATE)}


def _rewrite(
    path: Path,
    new_path: Path,
    kept: dict[str, Any],
    metadata: dict[str, str],
    *,
    start: int,
    weights: Path | None = None,
) -> None:
    """Write the file again with only the `kept` tensors, and verify their checksums while copying.
    `start` is the offset of the tensors in the old file. `weights` replaces its model.
    """
    checksums = _without_state(json.loads(metadata[CHECKSUMS]))
    header = {METADATA: metadata | {CHECKSUMS: json.dumps(checksums), MODEL_ONLY: "true"}}
    # The tensors keep their order, and so stay aligned in memory.
    places = sorted((entry["data_offsets"], name) for name, entry in kept.items())
    offset = 0
    for (begin, end), name in places:
        header[name] = kept[name] | {"data_offsets": [offset, offset + end - begin]}
        offset += end - begin
    text = json.dumps(header, separators=(",", ":")).encode()
    text += b" " * (-len(text) % ALIGNMENT_BYTES)
    old_stat = path.stat()
    with whole_path(new_path) as unfinished:
        with open(unfinished, "xb", opener=open_private) as target:
            target.write(len(text).to_bytes(PREFIX_BYTES, "little") + text)
            for (begin, end), name in places:
                if weights is not None and name == WEIGHTS_KEY:
                    crc = _copy(weights, target, offset=0, size_bytes=end - begin)
                else:
                    crc = _copy(path, target, offset=start + begin, size_bytes=end - begin)
                if crc != checksums[name]["crc32"]:
                    raise ValueError(f"the checksum of {name} does not fit")
        os.utime(unfinished, ns=(old_stat.st_atime_ns, old_stat.st_mtime_ns))


def _copy(source: Path, target: BinaryIO, *, offset: int, size_bytes: int) -> int:
    """Returns the CRC-32 of the copied bytes."""
    crc = 0
    with source.open("rb") as file:
        file.seek(offset)
        for piece in pieces(file, size_bytes):
            crc = zlib.crc32(piece, crc)
            target.write(piece)
    return crc
