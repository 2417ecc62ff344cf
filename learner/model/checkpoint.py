"""Writes checkpoints and exported models as safetensors files, and loads the newest checkpoint.

Rules kept here:
- a file is written atomically (`learner.model.new_file`);
- tensors on the CPU are written without a copy in memory. Those of another device are copied to the
  CPU piece by piece, so that no file depends on devices;
- the two newest checkpoints are kept; a damaged one (its header or a checksum does not fit) is
  skipped with a warning, and the older one is used;
- nothing is ever unpickled: numbers are JSON in the metadata, tensors raw bytes.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import zlib
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import safetensors
import safetensors.torch
import torch
from torch import Tensor, nn

from gossipd.inputs.metadata_keys import METADATA
from gossipd.messages import Message, Remedy
from gossipd.system.files import MAPPING_HOLDS_FILE
from learner.metadata import final_weights
from learner.metadata.checkpoint_contents import MODEL_ONLY
from learner.metadata.checkpoint_metadata import (
    CHECKSUMS,
    MEANING,
    PREFIX_BYTES,
    CheckpointMetadata,
    checkpoint_files,
    file_name,
    number,
    parse_checkpoint_metadata,
)
from learner.metadata.model_hash import UNHASHED, model_sha256
from learner.model.new_file import NewFile
from learner.model.trained_part import own_state

KEPT = 2  # the number of checkpoints that stay in a folder
MAX_CRC = 2**32 - 1


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """One peer's training state."""

    metadata: CheckpointMetadata
    tensors: dict[str, Tensor]  # the model, and the state of the optimizer and the algorithm
    # What the model's inputs and outputs mean, for a later export; {} in files of earlier releases.
    meaning: dict[str, Any] = field(default_factory=dict)
    is_model_only: bool = False  # true if the algorithm's and the optimizer's state was removed


class NewCheckpoint(NewFile):
    """A checkpoint that is being written, and will be the newest in its folder."""

    is_private = True

    def __init__(
        self, directory: Path, checkpoint: Checkpoint, *, in_use: Container[Path] = ()
    ) -> None:
        """Delete the temporary files that are not `in_use`, and begin a new one."""
        self._text = checkpoint.metadata.to_json()
        self._meaning = checkpoint.meaning
        self._forms = {name: _form(tensor) for name, tensor in checkpoint.tensors.items()}
        self._in_use = in_use
        self._folder = directory
        with self._explaining_errors():
            path = directory / file_name(_newest_number(directory) + 1)
        longest_metadata = self._metadata_with(dict.fromkeys(self._forms, MAX_CRC))
        super().__init__(path, checkpoint.tensors, longest_metadata)

    def complete(self) -> None:
        """Write the rest. Older checkpoints are deleted only if that succeeds."""
        super().complete()
        _delete(checkpoint_files(self._folder)[KEPT:])

    def _prepare_folder(self) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        _delete(path for path in self._folder.glob(".*") if path not in self._in_use)

    def _write_rest(self) -> None:
        self.contents.write_header(self._metadata_with(self.contents.checksums()))

    def _metadata_with(self, crcs: Mapping[str, int]) -> dict[str, str]:
        checksums = _checksums(self._text, self._forms, crcs)
        metadata = {"gossipd": self._text, CHECKSUMS: json.dumps(checksums)}
        if self._meaning:
            metadata[MEANING] = json.dumps(self._meaning)
        return metadata

    def _failure(self, reason: str) -> Message:
        return Message(
            f"checkpoint not written to {self._folder}: {reason}",
            "any training goes on, but this model is only in memory",
            Remedy("save it on another disk: gossipctl model export FILE", page=""),
            Remedy("the checkpoints of earlier runs can go: gossipctl model list", page=""),
        )


def save(directory: Path, checkpoint: Checkpoint) -> Path:
    """Write a `NewCheckpoint` at once. Raises LearnerError (disk)."""
    file = NewCheckpoint(directory, checkpoint)
    file.complete()
    return file.path


def _delete(paths: Iterable[Path]) -> None:
    for path in paths:
        with contextlib.suppress(OSError):  # a file that cannot be removed only costs space
            path.unlink()


def load_newest(
    directory: Path, into: Mapping[str, Tensor] | None = None
) -> tuple[Checkpoint | None, list[str]]:
    """Load the newest intact checkpoint in a run's folder. Raises nothing.

    Returns the checkpoint, or None if there is none, and warnings about damaged checkpoints. `into`
    has contiguous CPU tensors by name. If their types and shapes fit, the values are read into
    these tensors, so that a large model is in memory only once.
    """
    warnings: list[str] = []
    for path in checkpoint_files(directory):
        try:
            return _read(path, into or {}), warnings
        except (OSError, ValueError, KeyError, TypeError, safetensors.SafetensorError) as error:
            warnings.append(f"checkpoint {path} is damaged ({error}); trying the one before it")
    return None, warnings


def export(path: Path, model: nn.Module, description: Mapping[str, Any] | None = None) -> int:
    """Write the model's state_dict as a safetensors file, atomically. Returns its size in bytes.
    `description` says what its inputs and outputs mean (`gossipd.load`).

    Tied tensors are written under each of their names. Raises LearnerError (disk).
    """
    file = NewFile(path, *export_contents(model, description))
    file.complete()
    return file.contents.size_bytes


def export_contents(
    model: nn.Module, description: Mapping[str, Any] | None
) -> tuple[dict[str, Tensor], dict[str, str]]:
    """Return the tensors and the metadata that `export` writes."""
    metadata = _export_metadata(description)
    if names := _unhashed(model):
        metadata[UNHASHED] = json.dumps(names)
    return _tensors_in(own_state(model)), metadata


def exported_bytes(model: nn.Module, description: Mapping[str, Any]) -> bytes:
    """Return the file that `export` would write. That takes memory for a copy of the model."""
    tensors, metadata = export_contents(model, description)
    return safetensors.torch.save(_without_overlaps(tensors), metadata)


def _tensors_in(state: Mapping[str, Any]) -> dict[str, Tensor]:
    return {name: value for name, value in state.items() if isinstance(value, Tensor)}


def _export_metadata(description: Mapping[str, Any] | None) -> dict[str, str]:
    metadata = {"format": "pt"}
    if description:
        metadata[METADATA] = json.dumps(description)
    return metadata


def _unhashed(model: nn.Module) -> tuple[str, ...]:
    """Name the tensors that the model's hash leaves out. Only a script's model has any."""
    return tuple(vars(model).get("unhashed", ()))


def sha256(model: nn.Module) -> str:
    """The hash of the tensors that `export` writes (`learner.metadata.model_hash`)."""

    def values(tensor: Tensor) -> Iterator[memoryview]:
        if tensor.numel():  # one at a time, so that a GPU's model is never copied whole
            yield tensor.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data

    state = [(name, t) for name, t in own_state(model).items() if name not in _unhashed(model)]
    return model_sha256({name: (t.shape, values(t)) for name, t in state if isinstance(t, Tensor)})


def export_tensors(
    path: Path, state: Mapping[str, Any], description: Mapping[str, Any] | None
) -> None:
    """Like `export`, but for a state_dict."""
    NewFile(path, _tensors_in(state), _export_metadata(description)).complete()


def _read(path: Path, into: Mapping[str, Tensor]) -> Checkpoint:
    """Read one checkpoint; see `load_newest` for `into`. Raises ValueError for a wrong checksum."""
    with safetensors.safe_open(path, framework="pt") as file:
        metadata = file.metadata() or {}
        tensors = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118 (no dict)
    if CHECKSUMS in metadata:
        forms = {name: _form(tensor) for name, tensor in tensors.items()}
        crcs = {name: zlib.crc32(bytes_of(tensor)) for name, tensor in tensors.items()}
        is_intact = json.loads(metadata[CHECKSUMS]) == _checksums(metadata["gossipd"], forms, crcs)
    else:  # a file of an earlier release
        is_intact = metadata["digest"] == _digest(metadata["gossipd"], tensors)
    if not is_intact:
        raise ValueError("its checksum does not fit")
    # `tensors` are views of the mapped file. Read those that fit directly into the caller's.
    for name, out in into.items():
        if name in tensors and (out.dtype, out.shape) == (tensors[name].dtype, tensors[name].shape):
            # A copy from the view would also keep the file's pages in this process's memory.
            del tensors[name]
            _read_tensor(path, name, out)
            tensors[name] = out
    if MAPPING_HOLDS_FILE:  # on such a system, a mapped file could not be deleted later
        for name, tensor in tensors.items():
            if tensor is not into.get(name):
                tensors[name] = tensor.clone()
    return Checkpoint(
        parse_checkpoint_metadata(metadata),
        tensors,
        json.loads(metadata.get(MEANING, "{}")),
        is_model_only=MODEL_ONLY in metadata,
    )


def _read_tensor(path: Path, name: str, out: Tensor) -> None:
    """Read one tensor's bytes into `out`. The file has its header's length in PREFIX_BYTES, then
    that header as JSON, and then the values."""
    with path.open("rb") as file:
        size = int.from_bytes(file.read(PREFIX_BYTES), "little")
        start, _ = json.loads(file.read(size))[name]["data_offsets"]
        file.seek(PREFIX_BYTES + size + start)
        if out.numel():
            file.readinto(out.reshape(-1).view(torch.uint8).numpy().data)


def _checksums(text: str, forms: Mapping[str, str], crcs: Mapping[str, int]) -> dict[str, Any]:
    """List each tensor's form and CRC-32, and the CRC-32 of `text`, the checkpoint's metadata."""
    checksums: dict[str, Any] = {final_weights.METADATA: zlib.crc32(text.encode())}
    for name, form in sorted(forms.items()):
        checksums[name] = {"form": form, "crc32": crcs[name]}
    return checksums


def _form(tensor: Tensor) -> str:
    return f"{tensor.dtype} {tuple(tensor.shape)}"


def bytes_of(tensor: Tensor) -> memoryview:
    """View the values of a CPU tensor as a file has them."""
    flat = tensor.contiguous().reshape(-1)
    return flat.view(torch.uint8).numpy().data if flat.numel() else memoryview(b"")


def _digest(text: str, tensors: dict[str, Tensor]) -> str:
    """Compute the one checksum that files of earlier releases have."""
    digest = hashlib.sha256(text.encode())
    for name, tensor in sorted(tensors.items()):
        digest.update(f"\n{name} {tensor.dtype} {tuple(tensor.shape)}\n".encode())
        digest.update(bytes_of(tensor))
    return digest.hexdigest()


def _newest_number(directory: Path) -> int:
    return max(map(number, checkpoint_files(directory)), default=0)


def _without_overlaps(tensors: dict[str, Tensor]) -> dict[str, Tensor]:
    """Copy the tensors that overlap, such as tied ones, because safetensors refuses them. Separate
    parts of one vector are not copied."""
    separate = {name: tensor.cpu().contiguous() for name, tensor in tensors.items()}
    end = 0  # the address at which the last tensor that was not copied ends
    for name, tensor in sorted(separate.items(), key=lambda item: item[1].data_ptr()):
        if tensor.data_ptr() < end or not tensor.numel():
            separate[name] = tensor.clone()
        else:
            end = tensor.data_ptr() + tensor.nbytes
    return separate
