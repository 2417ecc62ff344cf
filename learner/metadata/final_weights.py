"""The final weights of a script's run as bytes, for a peer that has missed the run. No torch.

They are float32 values in the order of the model's layout. A peer that has received them keeps them
in a file beside its runs' folders: a line with the layout's digest, and then the values.
"""

from __future__ import annotations

import json
from pathlib import Path

from gossipd.system.files import whole_file
from learner.metadata.checkpoint_metadata import (
    PREFIX_BYTES,
    CheckpointMetadata,
    NoCheckpoint,
    checkpoint_files,
    read_checkpoint_metadata,
)

RECEIVED = "received-"  # the beginning of such a file's name
WEIGHTS_KEY = "x"  # in a checkpoint


def read_final_weights(folder: Path) -> tuple[CheckpointMetadata, bytes]:
    """Read only the weights from a run's newest checkpoint. Raises NoCheckpoint or OSError."""
    path = next(iter(checkpoint_files(folder)), None)
    if path is None:
        raise NoCheckpoint("the run has none")
    metadata = read_checkpoint_metadata(path)
    with path.open("rb") as file:
        header_bytes = int.from_bytes(file.read(PREFIX_BYTES), "little")
        tensors = json.loads(file.read(header_bytes))
        if WEIGHTS_KEY not in tensors:
            raise NoCheckpoint("it has no weights")
        start, stop = tensors[WEIGHTS_KEY]["data_offsets"]
        file.seek(PREFIX_BYTES + header_bytes + start)
        return metadata, file.read(stop - start)


def write_received(path: Path, layout: str, weights: memoryview) -> None:
    """Store weights that a neighbour has given, atomically. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with whole_file(path, private=True) as file:
        file.write(json.dumps(layout).encode() + b"\n")
        file.write(weights)


def read_received(path: Path) -> tuple[str, bytes]:
    """Return the digest of the layout, and the weights. Raises OSError or ValueError."""
    with path.open("rb") as file:
        return json.loads(file.readline()), file.read()
