"""Reads the metadata of checkpoint files without loading their tensors.

A checkpoint is a safetensors file: eight bytes with the length of a JSON header, the header, and
raw numbers. `CheckpointMetadata` is stored as JSON in the header's metadata.
"""

from __future__ import annotations

import json
import re
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

# The limit of the safetensors format. An export's header names every column, and may come near it.
MAX_HEADER_BYTES = 100_000_000
PREFIX_BYTES = 8
MAX_ROUNDS = 2**52  # well below the 2**53 that peers can send each other
# The key of a checkpoint's *meaning*: the description of the model's inputs and outputs, as in an
# exported file. It lets an earlier run's model be exported without the data. The table's columns
# are left out, because the job has them.
MEANING = "gossipd.meaning"
# A key in the metadata of format 2: JSON with the checksums, by the names of the tensors.
CHECKSUMS = "checksums"
# A file beside a run's checkpoints that says which records are held out
# (`learner.data.held_out.history`).
RECORDS = "records.npz"
SPLIT = "split.npz"  # the same without hashes of records; backups and deletions keep it
_NAME = re.compile(r"checkpoint-(\d{8,})\.safetensors")
FREEZING = "freezing"  # a key in the meaning: the version of model.freezing, if that matters
# What the use of a damaged header can raise.
DAMAGED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)


class NoCheckpoint(ValueError):
    """The file is not a checkpoint, or damaged."""


@dataclass(frozen=True, slots=True)
class CheckpointMetadata:
    """A checkpoint's metadata."""

    round: int  # the completed rounds of the checkpoint's run
    job: str  # the run's job as it was submitted, in JSON
    layout: str  # the digest of the model's layout
    trained: int  # the rounds that have trained the model, earlier runs included

    def to_json(self) -> str:
        """Encode it for the key "gossipd" of the header's metadata."""
        return json.dumps(asdict(self), sort_keys=True)


def parse_checkpoint_metadata(metadata: object) -> CheckpointMetadata:
    """Decode a checkpoint's entry in the metadata of a safetensors file. Raises NoCheckpoint."""
    try:
        table = json.loads(metadata["gossipd"])  # type: ignore[index]
        # Files of version 0 of the data directory do not have `trained`, and `job` is a digest.
        parsed = CheckpointMetadata(**{"trained": table["round"], **table})
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise NoCheckpoint(f"its metadata are no checkpoint's ({error!r:.100})") from None
    numbers = (parsed.round, parsed.trained)
    texts = (parsed.job, parsed.layout)
    if not all(type(n) is int and 0 <= n < MAX_ROUNDS for n in numbers) or not all(
        isinstance(text, str) for text in texts
    ):
        raise NoCheckpoint("its metadata are no checkpoint's")
    return parsed


def read_checkpoint_metadata(path: Path) -> CheckpointMetadata:
    """The metadata of the checkpoint `path`. Raises NoCheckpoint or OSError."""
    return parse_checkpoint_metadata(read_metadata(path))


def read_meaning(path: Path) -> dict[str, Any]:
    """What the inputs and outputs of the checkpoint's model mean, {} in files of protocol version
    12 and earlier. Raises NoCheckpoint or OSError."""
    try:
        return {**json.loads(read_metadata(path).get(MEANING, "{}"))}
    except (ValueError, TypeError, AttributeError, RecursionError):
        raise NoCheckpoint("its metadata are no checkpoint's") from None


def read_metadata(path: Path, most_bytes: int = MAX_HEADER_BYTES) -> Any:
    """The metadata of any safetensors file, None if it has none. Raises NoCheckpoint or OSError."""
    with path.open("rb") as file:
        size = int.from_bytes(file.read(PREFIX_BYTES), "little")
        if size > most_bytes:
            raise NoCheckpoint(f"its header of {size} bytes is over {most_bytes}")
        head = file.read(size)
    try:
        header = json.loads(head)
    except (ValueError, RecursionError):
        raise NoCheckpoint("its header is not JSON") from None
    return header.get("__metadata__") if isinstance(header, dict) else None


def checkpoint_files(directory: Path) -> list[Path]:
    """The checkpoints in a folder, newest first; none if the folder does not exist."""
    if not directory.is_dir():
        return []
    return sorted((f for f in directory.iterdir() if _NAME.fullmatch(f.name)), key=number)[::-1]


def file_name(sequence_number: int) -> str:
    """Return the name of the checkpoint with this `number`."""
    return f"checkpoint-{sequence_number:08d}.safetensors"


def number(path: Path) -> int:
    """Return the sequence number in a checkpoint's file name. It always grows, whereas the round
    can decrease when the job changes.
    """
    match = _NAME.fullmatch(path.name)
    return int(match[1]) if match else 0
