"""Reads and writes the files with a run's personal tensors. It needs only the standard library.

They lie in FOLDER, within the run's folder: LAST has the newest values, and `candidate_file` those
of a candidate for the best model. EARLIER has the last values of another training, from whose model
the run has started. Each is safetensors, with VERSION under KEY in its metadata. The script writes
them, and the daemon reads them only for its owner's export.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from gossipd.system.files import whole_file

FOLDER = "personal"
LAST = "last.safetensors"
EARLIER = "earlier.safetensors"
CANDIDATE = "round-"  # begins the name of a candidate's file
OUTSIDE = "#"  # begins the name of a tensor that is not in the model's state_dict
KEY = "gossipd.personal"
VERSION = "1"
CONSTANTS = "gossipd.constants"  # in the metadata: a JSON list of names
METADATA = "__metadata__"
PREFIX_BYTES = 8
# For each dtype that can be stored: its name in safetensors, and the bytes of a value.
DTYPES = {
    "float64": ("F64", 8),
    "float32": ("F32", 4),
    "float16": ("F16", 2),
    "bfloat16": ("BF16", 2),
    "complex64": ("C64", 8),
    "int64": ("I64", 8),
    "int32": ("I32", 4),
    "int16": ("I16", 2),
    "int8": ("I8", 1),
    "uint8": ("U8", 1),
    "bool": ("BOOL", 1),
}


@dataclass(frozen=True, slots=True)
class Values:
    """A dense tensor or array, in row-major order. `dtype` is a name such as "float32"."""

    dtype: str
    shape: tuple[int, ...]
    data: bytearray
    is_constant: bool = False  # whether training is known not to have changed it

    def description(self, offset: int) -> dict[str, object]:
        """Return the entry for a safetensors header, if the values begin at `offset`."""
        offsets = [offset, offset + len(self.data)]
        return {"dtype": DTYPES[self.dtype][0], "shape": self.shape, "data_offsets": offsets}


def are_stored(run: Path) -> bool:
    """Whether a run's folder has personal tensors."""
    return any((run / FOLDER).glob("*.safetensors"))


def candidate_file(key: str) -> str:
    """Return the name of the file for a candidate's key, such as "7" or "20 final"."""
    return f"{CANDIDATE}{key.replace(' ', '-')}.safetensors"


def key_of(path: Path) -> str:
    """The inverse of `candidate_file`."""
    return path.stem.removeprefix(CANDIDATE).replace("-", " ")


def header_bytes(header: Mapping[str, object]) -> bytes:
    """Return the beginning of a safetensors file, after which its values are aligned."""
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % PREFIX_BYTES)
    return len(text).to_bytes(PREFIX_BYTES, "little") + text


def write(path: Path, tensors: Mapping[str, Values]) -> None:
    """Replace a file atomically. Raises OSError."""
    constants = [name for name, values in tensors.items() if values.is_constant]
    header: dict[str, object] = {METADATA: {KEY: VERSION, CONSTANTS: json.dumps(constants)}}
    offset = 0
    for name, values in tensors.items():
        header[name] = values.description(offset)
        offset += len(values.data)
    with whole_file(path, private=True) as file:
        file.write(header_bytes(header))
        for values in tensors.values():
            file.write(values.data)


def read(path: Path) -> dict[str, Values]:
    """Raises OSError, and ValueError for a file that is damaged or of a later release."""
    content = memoryview(path.read_bytes())
    start = PREFIX_BYTES + int.from_bytes(content[:PREFIX_BYTES], "little")
    dtypes = {stored: dtype for dtype, (stored, _) in DTYPES.items()}
    tensors = {}
    try:
        header = json.loads(bytes(content[PREFIX_BYTES:start]))
        metadata = header.pop(METADATA)
        version = metadata[KEY]
        constants = set(json.loads(metadata.get(CONSTANTS, "[]")))
        for name, entry in header.items() if version == VERSION else ():
            begin, end = entry["data_offsets"]
            data = bytearray(content[start + begin : start + end])
            values = Values(dtypes[entry["dtype"]], tuple(entry["shape"]), data, name in constants)
            if len(data) != DTYPES[values.dtype][1] * math.prod(values.shape):
                raise ValueError(name)
            tensors[name] = values
    except (AttributeError, KeyError, TypeError, ValueError):
        raise ValueError("it is damaged") from None
    if version != VERSION:
        raise ValueError("a later release of gossipd has written it")
    return tensors
