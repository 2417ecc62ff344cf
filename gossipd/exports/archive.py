"""Writes the zip archive that tells a daemon how a script's library saves its model.

With this archive, the daemon can export the trained model as a folder that the library loads.
`gossipd.exports.hugging_face` supplies the contents.

The archive is not compressed, and has these entries:
- `recipe.json`, with two keys. `weights` is the name of the folder's safetensors file. `tensors`
  maps each name in that file to [name in the script's model, dtype, shape]. If the model cannot be
  exported as a folder, the only key is `refused`, with the reason;
- `files/NAME`: the folder's other files, such as config.json;
- `tensors/NAME`: the raw values of the tensors that the daemon lacks because peers do not exchange
  them, such as frozen weights. NAME is the tensor's name in the script's model.

The archive never leaves the script's machine.
"""

from __future__ import annotations

import json
import re
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, TYPE_CHECKING

from gossipd.script.model.frozen import CHUNK, memory_of
from gossipd.system.names import is_name

if TYPE_CHECKING:
    import torch

RECIPE = "recipe.json"
FILES = "files/"
TENSORS = "tensors/"
RESERVED = "result.json"  # a file of the daemon, which it sends beside the folder's files
# The largest tokenizers have about 35 MB.
MAX_FILES = 64
MAX_BYTES = 256 << 20


@dataclass(frozen=True)
class Saved:
    """A model as its library saves it.

    - `weights`: the name of the safetensors file;
    - `tensors`: for each name in that file, the tensor's name in the script's model, and the
      tensor;
    - `own`: the script's names of the saved tensors that peers do not exchange;
    - `files`: the folder's other files.
    """

    weights: str
    tensors: Mapping[str, tuple[str, torch.Tensor]]
    own: frozenset[str]
    files: Sequence[Path] = field(default_factory=tuple)


def check_files(sizes: Sequence[tuple[str, int]]) -> None:
    """Raise ValueError unless an exported folder may have files with these (name, bytes)."""
    for name, _ in sizes:
        # A plain name is short, has no path, and does not begin with a dot or a hyphen.
        is_plain = re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,79}", name) and is_name(name)
        if not is_plain or name.lower() == RESERVED:
            raise ValueError(f"{name[:80]!r} is no plain name of a file")
    # Some file systems ignore the case of names.
    if len({name.lower() for name, _ in sizes}) < len(sizes):
        raise ValueError("two of its files have one name")
    if len(sizes) > MAX_FILES or sum(size for _, size in sizes) > MAX_BYTES:
        raise ValueError(
            f"it has more than {MAX_FILES} files or {MAX_BYTES >> 20} MB beside weights"
        )


def write(out: IO[bytes], saved: Saved) -> None:
    """Write the archive of a model. Raises OSError, and ValueError as `check_files`."""
    import torch

    # The weights file counts with its name only. The daemon writes its contents later.
    check_files([(saved.weights, 0), *((path.name, path.stat().st_size) for path in saved.files)])
    recipe_tensors = {
        name: [source, str(tensor.dtype).removeprefix("torch."), list(tensor.shape)]
        for name, (source, tensor) in saved.tensors.items()
    }
    with zipfile.ZipFile(out, "w", strict_timestamps=False) as archive:
        archive.writestr(RECIPE, json.dumps({"weights": saved.weights, "tensors": recipe_tensors}))
        for path in saved.files:
            archive.write(path, FILES + path.name)
        # Copy each tensor to the CPU in chunks, so that a large one needs little memory.
        sources = dict(saved.tensors.values())
        for source in sorted(saved.own):
            with archive.open(TENSORS + source, "w", force_zip64=True) as entry:
                for part in torch.split(sources[source].detach().flatten(), CHUNK):
                    chunk = torch.empty(len(part), dtype=part.dtype, device="cpu").copy_(part)
                    entry.write(memory_of(chunk))


def write_refusal(out: IO[bytes], reason: str) -> None:
    """Write an archive that only says why no folder can be exported. Raises OSError."""
    with zipfile.ZipFile(out, "w") as archive:
        archive.writestr(RECIPE, json.dumps({"refused": reason}))
