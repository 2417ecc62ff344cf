"""Writes checkpoints and exported models as safetensors files, and loads the newest checkpoint.

Rules kept here:
- a file is written atomically (`whole_path`), so `kill -9` or a power cut at any instant leaves the
  old file or the new one;
- tensors on the CPU are written without a copy in memory. Those of another device are copied to the
  CPU, for a checkpoint piece by piece, so that no file depends on devices;
- the two newest checkpoints are kept; a damaged one (its header or a checksum does not fit) is
  skipped with a warning, and the older one is used;
- nothing is ever unpickled: numbers are JSON in the metadata, tensors raw bytes.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import json
import os
import re
import stat
import zlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import safetensors
import safetensors.torch
import torch
from torch import Tensor, nn

from gossipd.inputs.metadata_keys import METADATA
from gossipd.messages import Message, Remedy
from gossipd.system.files import MAPPING_HOLDS_FILE, system_error, whole_path
from gossipd.system.private import open_private
from learner.errors import LearnerError
from learner.metadata import checkpoint_contents
from learner.metadata.checkpoint_contents import CHECKSUMS, MODEL_ONLY
from learner.metadata.checkpoint_metadata import (
    MEANING,
    PREFIX_BYTES,
    CheckpointMetadata,
    checkpoint_files,
    number,
    parse_checkpoint_metadata,
)
from learner.metadata.model_hash import UNHASHED, model_sha256
from learner.model.fragments import Ranges
from learner.model.piecewise_file import PiecewiseFile
from learner.model.trained_part import own_state

KEPT = 2  # the number of checkpoints that stay in a folder
METADATA_KEY = '"__metadata__":'  # as it appears in the JSON text of a file's header
MAX_CRC = 2**32 - 1
_NO_SPACE = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """One peer's training state."""

    metadata: CheckpointMetadata
    tensors: dict[str, Tensor]  # the model, and the state of the optimizer and the algorithm
    # What the model's inputs and outputs mean, for a later export; {} in files of earlier releases.
    meaning: dict[str, Any] = field(default_factory=dict)
    is_model_only: bool = False  # true if the algorithm's and the optimizer's state was removed


class NewCheckpoint:
    """A checkpoint that is being written, and will be the newest in its folder. Its tensors must
    not change until their values are written."""

    def __init__(self, directory: Path, checkpoint: Checkpoint) -> None:
        """Delete old temporary files, and begin a new one. Raises LearnerError (disk)."""
        self._text = checkpoint.metadata.to_json()
        self._meaning = checkpoint.meaning
        self._forms = {name: _form(tensor) for name, tensor in checkpoint.tensors.items()}
        with _explaining_errors(directory), contextlib.ExitStack() as stack:
            directory.mkdir(parents=True, exist_ok=True)
            _delete(directory.glob(".*"))  # of this module or of safetensors
            self.path = directory / f"checkpoint-{_newest_number(directory) + 1:08d}.safetensors"
            temporary = stack.enter_context(whole_path(self.path, unfinished=_temporary(self.path)))
            open(temporary, "xb", opener=open_private).close()
            longest = self._metadata(dict.fromkeys(self._forms, MAX_CRC))
            self._file = PiecewiseFile(temporary, checkpoint.tensors, longest)
            self._renaming = stack.pop_all()

    def write_values(self, ranges: Ranges | None) -> None:
        """As `PiecewiseFile.write_values`. Another thread may be in `complete` meanwhile."""
        self._file.write_values(ranges)

    def complete(self) -> None:
        """Write the rest, and delete older checkpoints. Raises LearnerError (disk) if it cannot be
        written; earlier checkpoints are then kept."""
        with _explaining_errors(self.path.parent), self._renaming:
            self._file.write_header(self._metadata(self._file.checksums()))
        _delete(checkpoint_files(self.path.parent)[KEPT:])

    def _metadata(self, crcs: Mapping[str, int]) -> dict[str, str]:
        checksums = _checksums(self._text, self._forms, crcs)
        metadata = {"gossipd": self._text, CHECKSUMS: json.dumps(checksums)}
        if self._meaning:
            metadata[MEANING] = json.dumps(self._meaning)
        return metadata


def save(directory: Path, checkpoint: Checkpoint) -> Path:
    """Write a `NewCheckpoint` at once. Raises LearnerError (disk)."""
    file = NewCheckpoint(directory, checkpoint)
    file.complete()
    return file.path


@contextlib.contextmanager
def _explaining_errors(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LearnerError(
            "disk",
            Message(
                f"checkpoint not written to {directory}: {_reason(error)}",
                "any training goes on, but this model is only in memory",
                Remedy("save it on another disk: gossipctl model export FILE", page=""),
                Remedy("the checkpoints of earlier runs can go: gossipctl model list", page=""),
            ),
        ) from error


def _delete(paths: Iterable[Path]) -> None:
    for path in paths:
        with contextlib.suppress(OSError):  # a file that cannot be removed only costs space
            path.unlink()


def _temporary(path: Path) -> Path:
    return path.with_name(f".{path.name}.{os.getpid()}.tmp")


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
    return export_tensors(path, own_state(model), description, more=_unhashed_metadata(model))


def exported_bytes(model: nn.Module, description: Mapping[str, Any]) -> bytes:
    """Return the file that `export` would write. That takes memory for a copy of the model."""
    tensors = {name: value for name, value in own_state(model).items() if isinstance(value, Tensor)}
    metadata = {"format": "pt", METADATA: json.dumps(description), **_unhashed_metadata(model)}
    return safetensors.torch.save(_without_overlaps(tensors), metadata)


def _unhashed(model: nn.Module) -> tuple[str, ...]:
    """Name the tensors that the model's hash leaves out. Only a script's model has any."""
    return tuple(vars(model).get("unhashed", ()))


def _unhashed_metadata(model: nn.Module) -> dict[str, str]:
    names = _unhashed(model)
    return {UNHASHED: json.dumps(names)} if names else {}


def sha256(model: nn.Module) -> str:
    """The hash of the tensors that `export` writes (`learner.metadata.model_hash`)."""

    def values(tensor: Tensor) -> Iterator[memoryview]:
        if tensor.numel():  # one at a time, so that a GPU's model is never copied whole
            yield tensor.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy().data

    state = [(name, t) for name, t in own_state(model).items() if name not in _unhashed(model)]
    return model_sha256({name: (t.shape, values(t)) for name, t in state if isinstance(t, Tensor)})


def export_tensors(
    path: Path,
    state: Mapping[str, Any],
    description: Mapping[str, Any] | None,
    *,
    more: Mapping[str, str] | None = None,
) -> int:
    """Like `export`, but for a state_dict. `more` has further entries for the file's metadata."""
    tensors = {name: tensor for name, tensor in state.items() if isinstance(tensor, Tensor)}
    try:
        metadata = {METADATA: json.dumps(description)} if description else {}
        return _write(path, tensors, {"format": "pt", **metadata, **(more or {})})
    except OSError as error:
        raise LearnerError("disk", f"model not written to {path}: {_reason(error)}") from error


def _read(path: Path, into: Mapping[str, Tensor]) -> Checkpoint:
    """Read one checkpoint; see `load_newest` for `into`. Raises ValueError for a wrong checksum."""
    with safetensors.safe_open(path, framework="pt") as file:
        metadata = file.metadata() or {}
        tensors = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118 (no dict)
    if CHECKSUMS in metadata:
        forms = {name: _form(tensor) for name, tensor in tensors.items()}
        crcs = {name: zlib.crc32(_bytes(tensor)) for name, tensor in tensors.items()}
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
    checksums: dict[str, Any] = {checkpoint_contents.METADATA: zlib.crc32(text.encode())}
    for name, form in sorted(forms.items()):
        checksums[name] = {"form": form, "crc32": crcs[name]}
    return checksums


def _form(tensor: Tensor) -> str:
    return f"{tensor.dtype} {tuple(tensor.shape)}"


def _bytes(tensor: Tensor) -> memoryview:
    flat = tensor.contiguous().reshape(-1)
    return flat.view(torch.uint8).numpy().data if flat.numel() else memoryview(b"")


def _digest(text: str, tensors: dict[str, Tensor]) -> str:
    """Compute the one checksum that files of earlier releases have."""
    digest = hashlib.sha256(text.encode())
    for name, tensor in sorted(tensors.items()):
        digest.update(f"\n{name} {tensor.dtype} {tuple(tensor.shape)}\n".encode())
        digest.update(_bytes(tensor))
    return digest.hexdigest()


def _newest_number(directory: Path) -> int:
    return max(map(number, checkpoint_files(directory)), default=0)


def _write(path: Path, tensors: dict[str, Tensor], metadata: dict[str, str]) -> int:
    """Write a safetensors file atomically, and return its size in bytes. Raises OSError, and then
    leaves no file behind.
    """
    with whole_path(path, unfinished=_temporary(path)) as temporary:
        # safetensors ignores the umask. So create an empty file first, to learn which permissions
        # a new file gets, and set these after safetensors has written it.
        temporary.open("xb").close()
        permissions = stat.S_IMODE(temporary.stat().st_mode)
        _save_file(_without_overlaps(tensors), temporary, metadata)
        _sort_metadata(temporary)
        with contextlib.suppress(PermissionError):  # in a sandbox or on FAT, the file stays private
            temporary.chmod(permissions)
        return temporary.stat().st_size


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


def _save_file(tensors: dict[str, Tensor], path: Path, metadata: dict[str, str]) -> None:
    """Call safetensors' `save_file`, and convert its errors to OSError. safetensors gives the
    system's error number only in the text of its exception.
    """
    try:
        safetensors.torch.save_file(tensors, path, metadata)
    except safetensors.SafetensorError as error:
        match = re.search(r"os error (\d+)", str(error))
        if match is None:
            raise OSError(str(error)) from error
        raise system_error(int(match[1])) from error


def _sort_metadata(path: Path) -> None:
    """Sort the header's metadata, so that equal models give equal files. safetensors writes them in
    a random order."""
    with path.open("r+b") as file:
        size = int.from_bytes(file.read(PREFIX_BYTES), "little")
        text = file.read(size).decode()
        begin = text.find(METADATA_KEY) + len(METADATA_KEY)
        metadata, end = json.JSONDecoder().raw_decode(text, begin)
        ordered = json.dumps(metadata, sort_keys=True, ensure_ascii=False, separators=(",", ":"))
        # The header must keep its length. It would not if safetensors escapes a character in
        # another way, and then it stays unsorted.
        if len(ordered) == end - begin:
            file.seek(PREFIX_BYTES)
            file.write(f"{text[:begin]}{ordered}{text[end:]}".encode())


def _reason(error: OSError) -> str:
    if error.errno in _NO_SPACE:
        return f"there is no space left ({error.strerror})"
    return error.strerror or str(error)
