"""The archive in which a script describes its model to its daemon, so that an export can become a
folder that the model's library loads.

It is a zip file without compression:
- `recipe.json`: `weights`, the name of the safetensors file, and `tensors`, for each name in that
  file [the name in the script's model, type, shape]. Or only `refused`, why there is no folder;
- `files/NAME`: the folder's other files, such as config.json;
- `tensors/NAME`: the raw values of tensors that peers do not exchange, by the script's names.

It stays on the machine of its script. Names of files are plain, and their number and size bounded.
"""

from __future__ import annotations

import json
import re
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, TYPE_CHECKING

from gossipd.script.frozen import CHUNK, memory_of
from gossipd.system.names import is_name

if TYPE_CHECKING:
    import torch

RECIPE = "recipe.json"
FILES = "files/"
TENSORS = "tensors/"
RESERVED = "result.json"  # the daemon sends it beside the files
# The largest tokenizers have about 35 MB.
MAX_FILES = 64
MAX_BYTES = 256 << 20


@dataclass(frozen=True)
class Saved:
    """A model as its library saves it.

    `weights` is the name of the safetensors file. `tensors` maps each name in that file to the name
    in the script's model and the tensor. `own` has the script's names of the tensors that peers do
    not exchange."""

    weights: str
    tensors: Mapping[str, tuple[str, torch.Tensor]]
    own: frozenset[str]
    files: Sequence[Path] = field(default_factory=tuple)


def check_files(sizes: Sequence[tuple[str, int]]) -> None:
    """Raises ValueError unless a folder may have files with these names and numbers of bytes."""
    for name, _ in sizes:
        is_plain = re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,79}", name) and is_name(name)
        if not is_plain or name.lower() == RESERVED:
            raise ValueError(f"{name[:80]!r} is no plain name of a file")
    if len({name.lower() for name, _ in sizes}) < len(sizes):
        raise ValueError("two of its files have one name")
    if len(sizes) > MAX_FILES or sum(size for _, size in sizes) > MAX_BYTES:
        raise ValueError(
            f"it has more than {MAX_FILES} files or {MAX_BYTES >> 20} MB beside weights"
        )


def write(out: IO[bytes], saved: Saved) -> None:
    """Write the archive of a model. Raises OSError, and ValueError as `check_files`."""
    import torch

    check_files([(saved.weights, 0), *((path.name, path.stat().st_size) for path in saved.files)])
    described = {
        name: [source, str(tensor.dtype).removeprefix("torch."), list(tensor.shape)]
        for name, (source, tensor) in saved.tensors.items()
    }
    with zipfile.ZipFile(out, "w", strict_timestamps=False) as archive:
        archive.writestr(RECIPE, json.dumps({"weights": saved.weights, "tensors": described}))
        for path in saved.files:
            archive.write(path, FILES + path.name)
        sources = dict(saved.tensors.values())
        for source in sorted(saved.own):
            with archive.open(TENSORS + source, "w", force_zip64=True) as member:
                for part in torch.split(sources[source].detach().flatten(), CHUNK):
                    chunk = torch.empty(len(part), dtype=part.dtype, device="cpu").copy_(part)
                    member.write(memory_of(chunk))


def write_refusal(out: IO[bytes], reason: str) -> None:
    """An archive that says why this model has no folder. Raises OSError."""
    with zipfile.ZipFile(out, "w") as archive:
        archive.writestr(RECIPE, json.dumps({"refused": reason}))
