"""Shrinks a checkpoint to its model, by removing the tensors that only further training needs.

Checkpoints have two formats. Format 2 has a CRC-32 of each tensor and of the `CheckpointMetadata`.
Format 1, up to gossipd 0.5.0, has one SHA-256 of everything. SHA-256 takes three times as long, and
without a key it too detects only accidents. Files of format 1 can be read, but are never rewritten.
"""

from __future__ import annotations

import json
import os
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

from gossipd.system.files import whole_path
from gossipd.system.private import open_private
from learner.metadata.checkpoint_metadata import MAX_HEADER_BYTES, PREFIX_BYTES, NoCheckpoint

# Two keys in the file's metadata.
CHECKSUMS = "checksums"  # only in format 2: JSON with the checksums, by the names of the tensors
MODEL_ONLY = "model_only"  # marks a shrunk checkpoint
METADATA = "__metadata__"  # the header's entry for the metadata; no tensor can have this name
# Name prefixes of the tensors of the algorithm, of the optimizer, and of an unfinished round.
TRAINING_STATE = ("memory.", "optimizer.", "ahead.", "correction.")
PIECE_BYTES = 1 << 20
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
            _rewrite(path, _without_state(header), metadata, start)
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise NoCheckpoint(f"it is damaged ({error})") from None


def _read_header(path: Path) -> tuple[dict[str, Any], int]:
    """Return the header, and where the tensors begin."""
    with path.open("rb") as file:
        size = min(int.from_bytes(file.read(PREFIX_BYTES), "little"), MAX_HEADER_BYTES)
        return json.loads(file.read(size)), file.tell()


def _without_state(entries: dict[str, Any]) -> dict[str, Any]:
    return {name: entry for name, entry in entries.items() if not name.startswith(TRAINING_STATE)}


def _rewrite(path: Path, kept: dict[str, Any], metadata: dict[str, str], start: int) -> None:
    """Rewrite the file with only the `kept` tensors, and verify their checksums while copying.
    `start` is the offset of the tensors in the old file.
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
    with whole_path(path) as unfinished:
        with path.open("rb") as source, open(unfinished, "xb", opener=open_private) as target:
            target.write(len(text).to_bytes(PREFIX_BYTES, "little") + text)
            for (begin, end), name in places:
                source.seek(start + begin)
                crc = 0
                for piece in _pieces(source, end - begin):
                    crc = zlib.crc32(piece, crc)
                    target.write(piece)
                if crc != checksums[name]["crc32"]:
                    raise ValueError(f"the checksum of {name} does not fit")
        os.utime(unfinished, ns=(old_stat.st_atime_ns, old_stat.st_mtime_ns))


def _pieces(file: BinaryIO, size_bytes: int) -> Iterator[bytes]:
    while size_bytes > 0 and (piece := file.read(min(size_bytes, PIECE_BYTES))):
        size_bytes -= len(piece)
        yield piece
