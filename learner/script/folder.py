"""Exports a script's model as a folder that transformers or PEFT can load.

The learner has only the weights. So the script sends an *archive*: a zip file with the library's
configuration files and a *recipe*, which lists the tensors to save (`gossipd.exports.archive`).
`keep` stores the archive in the run's folder. `assemble` later combines it with a file of exported
weights.

A run has one archive for each layout, because its best model may date from before the model grew.
"""

from __future__ import annotations

import json
import math
import shutil
import zipfile
from pathlib import Path

import safetensors
import torch
from torch import Tensor

from gossipd.exports.archive import FILES, MAX_BYTES, RECIPE, TENSORS, check_files
from gossipd.inputs.metadata_keys import METADATA
from gossipd.messages import Message
from gossipd.system.files import whole_file
from learner.errors import LearnerError
from learner.model import checkpoint
from learner.questions import ScriptFolder

ARCHIVE_NAME = "folder-{}.zip"
NO_ARCHIVE = (
    "only a model of transformers or PEFT can be exported as a folder, and no script has attached"
    " one to this peer in this run (its gossipd must be 0.2 or later); name a file"
)


def keep(descriptor: int, run_folder: Path, layout: str) -> None:
    """Copy the archive in the open file `descriptor` into the run's folder, atomically. `layout` is
    the digest of the model's layout. Raises OSError."""
    run_folder.mkdir(parents=True, exist_ok=True)
    path = run_folder / ARCHIVE_NAME.format(layout)
    with (
        open(descriptor, "rb", closefd=False) as stream,
        whole_file(path, private=True, unfinished=path.with_name(f".{path.name}")) as copy,
    ):
        stream.seek(0)
        shutil.copyfileobj(stream, copy)


def assemble(file: Path, run_folder: Path, folder: Path) -> list[str]:
    """Write `folder` from the exported weights in `file` and an archive in `run_folder`.

    Uses the newest archive that matches the weights. Returns the names of the written files. Raises
    LearnerError.
    """
    archives = sorted(
        run_folder.glob(ARCHIVE_NAME.format("*")), key=lambda path: -path.stat().st_mtime_ns
    )
    problems: list[LearnerError] = []
    for path in archives:
        try:
            with zipfile.ZipFile(path) as archive:
                return _write(archive, file, folder)
        # Try the next older archive. If none matches, the error of the newest one is raised.
        except _OtherLayout as error:
            problems.append(LearnerError("layout", str(error)))
        except OSError as error:
            raise LearnerError("disk", f"the folder cannot be written: {error}") from error
        except (zipfile.BadZipFile, ValueError, KeyError, TypeError, AttributeError) as error:
            reason = f"what the script has said of its model cannot be used ({error!s:.200})"
            raise LearnerError(
                "model", Message(reason, "attach it again, or name a file")
            ) from error
    raise problems[0] if problems else LearnerError("model", NO_ARCHIVE)


class _OtherLayout(Exception):
    """The archive needs a tensor that the exported file does not have."""


def _write(archive: zipfile.ZipFile, file: Path, folder: Path) -> list[str]:
    """Write the folder from one archive and the exported `file`. Raises _OtherLayout."""
    if archive.getinfo(RECIPE).file_size > MAX_BYTES:
        raise ValueError("its list of tensors is too long")
    recipe = json.loads(archive.read(RECIPE))
    if "refused" in recipe:  # the script has sent a reason in place of a recipe
        reason = f"this model cannot be exported as a folder: {recipe['refused']!s:.500}"
        raise LearnerError("model", f"{reason}. Save it in the script, or name a file")
    members = [member for member in archive.infolist() if member.filename.startswith(FILES)]
    sizes = [(member.filename.removeprefix(FILES), member.file_size) for member in members]
    # Check all names and sizes before any file is written. "weights" names the safetensors file.
    check_files([(recipe["weights"], 0), *sizes])
    # The recipe maps the library's name of each tensor to (its name in the exported file, dtype,
    # shape).
    with safetensors.safe_open(file, framework="pt") as exported:
        metadata = json.loads((exported.metadata() or {}).get(METADATA, "{}"))
        exported_names = set(exported.keys())
        tensors = {}
        for name, (source, dtype_name, shape) in recipe["tensors"].items():
            if not isinstance(dtype := getattr(torch, dtype_name), torch.dtype):
                raise TypeError(f"{dtype_name!r} is no type of tensors")
            tensor = exported.get_tensor(source) if source in exported_names else None
            if tensor is None or list(tensor.shape) != shape:
                tensor = _frozen_tensor(archive, source, dtype, shape)
            tensors[name] = tensor.to(dtype)
        checkpoint.export_tensors(folder / recipe["weights"], tensors, metadata)
    # Copy the library's configuration files.
    for member, (name, _) in zip(members, sizes, strict=True):
        with archive.open(member) as stream, (folder / name).open("xb") as copy:
            shutil.copyfileobj(stream, copy)
    return sorted([recipe["weights"], *(name for name, _ in sizes)])


def _frozen_tensor(
    archive: zipfile.ZipFile, name: str, dtype: torch.dtype, shape: list[int]
) -> Tensor:
    """Read a tensor from the archive, which has those that peers do not exchange and the exported
    file therefore lacks. Raises _OtherLayout or ValueError."""
    try:
        member = archive.getinfo(TENSORS + name)
    except KeyError:
        raise _OtherLayout(
            f"the folder needs {name:.200}, which only the script has (with model.buffers ="
            ' "keep", statistics are not given to the daemon). Save the model in the script'
        ) from None
    if member.file_size != math.prod(shape) * dtype.itemsize:
        raise ValueError(f"{name} has the wrong size")
    if not member.file_size:  # `frombuffer` rejects an empty buffer
        return torch.empty(shape, dtype=dtype)
    return torch.frombuffer(bytearray(archive.read(member)), dtype=dtype).reshape(shape)


def answer(question: ScriptFolder) -> list[str]:
    """Write the folder that the daemon asks for, and return the names of its files."""
    return assemble(Path(question.file), Path(question.run), Path(question.folder))
