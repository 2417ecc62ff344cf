"""Reads a model from an untrusted file, and checks all of it before using any of it.

Start at `read`. The file is either a state_dict or a checkpoint of gossipd.

A safetensors file has the length of its header (PREFIX_BYTES), the header, and then the values. For
each tensor, the header has the dtype, the shape, and `data_offsets`: where its bytes begin and end,
counted from the end of the header.

Rules kept here:
- only safetensors files are read: nothing is ever unpickled;
- the header is compared with the job's model before any value is read. So a file cannot make this
  module read more values than the model has;
- every mismatch is listed at once, and values that are not finite are refused;
- of a checkpoint only the model is read, not the optimizer's and the algorithm's state. It must fit
  its checksums.
"""

from __future__ import annotations

import errno
import json
import os
import stat
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

import torch
from torch import Tensor, nn

from gossipd.bases.pin import Base
from gossipd.inputs.metadata_keys import CHECKPOINT, METADATA
from gossipd.messages import Message, Remedy
from gossipd.system.files import open_no_link
from learner.errors import LearnerError
from learner.metadata.checkpoint_metadata import (
    CHECKSUMS,
    DAMAGED,
    MAX_HEADER_BYTES,
    MEANING,
    PREFIX_BYTES,
    CheckpointMetadata,
    NoCheckpoint,
    parse_checkpoint_metadata,
)
from learner.model.checkpoint import bytes_of
from learner.model.state_names import COUNTER, names_in_file
from learner.model.trained_part import (
    effective_state,
    from_effective,
    has_base_with_adapters,
    own_state,
    with_adapters,
)
from learner.model.vector import Layout

MAX_LISTED = 100  # the most tensors that an error message names
# safetensors' codes for the dtypes.
_CODES = {
    torch.float64: "F64", torch.float32: "F32", torch.float16: "F16", torch.bfloat16: "BF16",
    torch.int64: "I64", torch.int32: "I32", torch.int16: "I16", torch.int8: "I8",
    torch.uint8: "U8", torch.bool: "BOOL",
}  # fmt: skip
_TYPES = {code: kind for kind, code in _CODES.items()}
_FLOATS = ("F64", "F32", "F16", "BF16")

# In a checkpoint: the name of the flat vector, float32 [1, d], and the prefix of the kept buffers.
VECTOR = "x"
KEPT = "gradients.kept."

# A tensor's dtype, as its code in safetensors, and its shape.
Form = tuple[object, object]
# Makes the error for a damaged file, from the path and the reason.
Damaged = Callable[[Path, str], LearnerError]


@dataclass(frozen=True, slots=True)
class Found:
    """The model that was read from a file."""

    vector: Tensor  # float32 [d]
    kept: dict[str, Tensor]
    # The number of rounds that have trained it. It is 1 if the file does not say, because an
    # imported model never counts as untrained.
    trained: int


def read(path: Path, model: nn.Module, layout: Layout) -> Found:
    """Read a checkpoint, or a safetensors file of a state_dict. The file must fit `model`, whose
    layout is `layout`. Raises LearnerError as `load` does.
    """
    stored_metadata = checkpoint_metadata(path)
    if stored_metadata is None:
        # The file is a state_dict. Add the tensors of the model's LoRA adapters, which it lacks.
        tensors = with_adapters(model, _read_own_state(path, model, layout))
        kept = {name: tensors.get(name, buffer) for name, buffer in layout.kept(model).items()}
        return Found(layout.gather(tensors), kept, trained=1)
    wanted = {KEPT + name: buffer for name, buffer in layout.kept(model).items()}
    wanted[VECTOR] = torch.empty(1, layout.dimension)
    tensors = load_checkpoint(path, wanted, layout=layout.digest)
    return Found(tensors[VECTOR][0], kept_in(tensors, model, layout), stored_metadata.trained)


def _read_own_state(path: Path, model: nn.Module, layout: Layout) -> dict[str, Tensor]:
    """Read the model's state_dict as gossipd exports it (`own_state`): with any adapters merged
    into the weights.

    Files of earlier releases may have the `effective_state` instead, in which every parametrized
    weight (such as with weight_norm) is stored as its computed value. Such a file is converted.
    """
    own = own_state(model)
    effective = effective_state(model)
    if layout.own_names:  # for a training script, only the exchanged tensors are needed
        return load(path, {name: own[name] for name in layout.names}, may_have_more=True)
    # If the two states have different names, the names in the file show which one it has.
    if own.keys() != effective.keys() and not has_base_with_adapters(model):
        with _reading(path) as file:
            names = _parse_header(_read_header_bytes(file, path), path).keys()
        if len(names_in_file(names, effective)) == len(effective):
            return from_effective(model, load(path, effective))
    return load(path, own)


def kept_in(tensors: Mapping[str, Tensor], model: nn.Module, layout: Layout) -> dict[str, Tensor]:
    """The model's kept buffers, as a checkpoint's `tensors` have them."""
    return {name: tensors.get(KEPT + name, own) for name, own in layout.kept(model).items()}


def load(
    path: Path, expected: Mapping[str, Tensor], *, may_have_more: bool = False
) -> dict[str, Tensor]:
    """Read the tensors of the safetensors file `path`, with the names, shapes and dtypes of
    `expected`, a module's state_dict.

    The file may have another floating-point type, and its names may have prefixes such as
    `module.`. If `may_have_more` is true, the file may have further tensors.

    Raises LearnerError of the kind disk (the file cannot be read), model (it is not a safetensors
    file, or has values that are not finite), or layout (it belongs to another model).
    """
    with _reading(path) as file:
        header = _parse_header(_read_header_bytes(file, path), path)
        start = file.tell()
        header.pop("__metadata__", None)
        forms = {name: _form_in_header(entry) for name, entry in header.items()}
        # `names` maps each of the model's names to the name that this tensor has in the file.
        names = names_in_file(forms, expected)
        file_forms = {name: forms[file_name] for name, file_name in names.items()}
        if not may_have_more:
            # Add the file's surplus tensors, so that they are reported as mismatches. COUNTER is no
            # tensor of the model: torch's AveragedModel adds it.
            surplus = forms.keys() - {*names.values(), COUNTER}
            file_forms |= {name: forms[name] for name in forms if name in surplus}
        _refuse_mismatches(path, file_forms, expected, any_float=True)
        _refuse_gaps(path, header, os.fstat(file.fileno()).st_size - start)
        # Read each tensor in the file's dtype, and then convert it. A meta tensor has no memory.
        tensors = {}
        for name, like in expected.items():
            stored = torch.empty(like.shape, dtype=_TYPES[str(file_forms[name][0])], device="meta")
            offsets = header[names[name]].get("data_offsets")
            values = _tensor(file, path, start, offsets, stored, _no_safetensors)
            tensors[name] = values.to(like.dtype)
    _refuse_values(path, tensors, expected)
    return tensors


def checkpoint_metadata(path: Path) -> CheckpointMetadata | None:
    """The checkpoint's metadata, or None if the file is not a checkpoint of gossipd.
    Raises LearnerError as `load` does."""
    with _reading(path) as file:
        metadata = _parse_header(_read_header_bytes(file, path), path).get("__metadata__")
    if not isinstance(metadata, dict) or "gossipd" not in metadata:
        return None
    try:
        return parse_checkpoint_metadata(metadata)
    except NoCheckpoint as error:
        raise _no_checkpoint(path, str(error)) from None


def is_without_privacy(path: Path) -> bool:
    """Whether the file says that a job without privacy has trained its model. Raises LearnerError
    as `load` does."""
    with _reading(path) as file:
        metadata: Any = _parse_header(_read_header_bytes(file, path), path).get("__metadata__")
    try:
        # A checkpoint and an exported model store their job under different keys.
        if CHECKPOINT in metadata:
            job = json.loads(parse_checkpoint_metadata(metadata).job)
        else:
            job = json.loads(metadata[METADATA])["job"]
        return bool(job.get("privacy", {}).get("mechanism", "none") == "none")
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return False  # it names no job


def base_in(path: Path) -> Base | None:
    """The base that the file names, if any. Raises LearnerError as `load` does."""
    with _reading(path) as file:
        metadata: Any = _parse_header(_read_header_bytes(file, path), path).get("__metadata__")
    try:
        # An exported model has its description under METADATA, and a checkpoint under MEANING.
        return Base.read(json.loads(metadata.get(METADATA) or metadata[MEANING])["base"])
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return None


def load_checkpoint(
    path: Path, expected: Mapping[str, Tensor], *, layout: str
) -> dict[str, Tensor]:
    """Read the tensors that `expected` names from the checkpoint `path`, with the same shapes and
    dtypes. The checkpoint's layout must have the digest `layout`. Raises LearnerError as `load`
    does.
    """
    stored_metadata = checkpoint_metadata(path)
    if stored_metadata is None or stored_metadata.layout != layout:
        file_kind = (
            "no checkpoint"
            if stored_metadata is None
            else f"a checkpoint of layout {stored_metadata.layout}"
        )
        raise LearnerError(
            "layout",
            Message(
                f"{path} is {file_kind}, the job's model has layout {layout}",
                "submit the job that the checkpoint is of, or import a model of this one",
            ),
        )
    with _reading(path) as file:
        header = _parse_header(_read_header_bytes(file, path), path)
        forms = {name: _form_in_header(header[name]) for name in expected if name in header}
        _refuse_mismatches(path, forms, expected, any_float=False)
        start = file.tell()
        tensors = {
            name: _tensor(file, path, start, header[name].get("data_offsets"), like, _no_checkpoint)
            for name, like in expected.items()
        }
    _refuse_wrong_checksums(path, header["__metadata__"], tensors)
    _refuse_values(path, tensors, expected)
    return tensors


def _refuse_wrong_checksums(path: Path, metadata: Any, tensors: Mapping[str, Tensor]) -> None:
    """A checkpoint of format 1 has no checksums of single tensors, and passes."""
    if CHECKSUMS not in metadata:
        return
    try:
        checksums = json.loads(metadata[CHECKSUMS])
        crcs = {name: checksums[name]["crc32"] for name in tensors}
    except DAMAGED:
        raise _no_checkpoint(path, "its checksums cannot be read") from None
    for name, tensor in tensors.items():
        if zlib.crc32(bytes_of(tensor)) != crcs[name]:
            raise _no_checkpoint(path, f"the checksum of {name} does not fit")


def _tensor(
    file: IO[bytes], path: Path, start: int, offsets: Any, like: Tensor, damaged: Damaged
) -> Tensor:
    """Read the tensor at `offsets` after the file position `start`. It must have the shape and
    dtype of `like`."""
    match offsets:
        case [int(begin), int(end)] if begin >= 0 and end - begin == like.nbytes:
            file.seek(start + begin)
            data = bytearray(file.read(like.nbytes))
        case _:
            raise damaged(path, "its header does not fit its tensors")
    if len(data) != like.nbytes:
        raise damaged(path, "it is shorter than its header says")
    if not data:
        return torch.empty(like.shape, dtype=like.dtype)
    return torch.frombuffer(data, dtype=like.dtype).reshape(like.shape)


def _no_checkpoint(path: Path, reason: str) -> LearnerError:
    return LearnerError(
        "model",
        Message(
            f"{path} is a damaged checkpoint ({reason:.200})",
            Remedy("copy it again, or take another: gossipctl model list", page="copy it again"),
        ),
    )


@contextmanager
def _reading(path: Path) -> Iterator[IO[bytes]]:
    """Open the file, and turn any error in reading it into LearnerError (disk)."""
    try:
        with _opened(path) as file:
            yield file
    except OSError as error:
        raise LearnerError("disk", f"{path} cannot be read: {error.strerror or error}") from error


def _opened(path: Path) -> IO[bytes]:
    """Open a regular file, without following a symbolic link or waiting for a pipe's writer."""
    try:
        descriptor = open_no_link(path, os.O_RDONLY)
    except FileNotFoundError:
        raise LearnerError(
            "disk", Message(f"{path}: there is no such file", "check the path")
        ) from None
    except OSError as error:
        # ELOOP is the error with which `open_no_link` refuses a symbolic link.
        if error.errno != errno.ELOOP:
            if os.path.isdir(path):  # Windows cannot open folders
                raise _not_regular(path) from None
            raise
        raise LearnerError(
            "disk", Message(f"{path} is a symbolic link", "name the file that it points to")
        ) from None
    file = os.fdopen(descriptor, "rb") if _is_regular(descriptor) else None
    if file is None:
        os.close(descriptor)
        raise _not_regular(path)
    return file


def _not_regular(path: Path) -> LearnerError:
    return LearnerError("disk", f"{path} is a folder or a device, not a safetensors file")


def _is_regular(descriptor: int) -> bool:
    return stat.S_ISREG(os.fstat(descriptor).st_mode)


def _refuse_gaps(path: Path, header: Mapping[str, Any], size: int) -> None:
    """Raise LearnerError unless the tensors fill `size` bytes, without a gap or an overlap."""
    places: list[Any] = [
        entry.get("data_offsets") if isinstance(entry, dict) else None for entry in header.values()
    ]
    if not all(isinstance(place, list) and [*map(type, place)] == [int, int] for place in places):
        raise _no_safetensors(path, "its header does not fit its tensors")
    end = 0
    for begin, stop in sorted(places):
        if begin != end or stop < begin:
            raise _no_safetensors(path, "its tensors overlap, or have gaps between them")
        end = stop
    if end != size:
        raise _no_safetensors(path, f"it holds {size} bytes of values, not {end}")


def _read_header_bytes(file: IO[bytes], path: Path) -> bytes:
    """The header's JSON; the values come next in the file."""
    size = os.fstat(file.fileno()).st_size
    prefix = file.read(PREFIX_BYTES)
    claimed = int.from_bytes(prefix, "little")
    if len(prefix) < PREFIX_BYTES or claimed > size - PREFIX_BYTES:
        raise _no_safetensors(path, f"its {size} bytes begin with a header of {claimed}")
    if claimed > MAX_HEADER_BYTES:
        raise _no_safetensors(path, f"its header of {claimed} bytes is over {MAX_HEADER_BYTES}")
    return file.read(claimed)


def _parse_header(header_bytes: bytes, path: Path) -> dict[str, Any]:
    try:
        table = json.loads(header_bytes)
    except (ValueError, RecursionError):
        raise _no_safetensors(path, "its header is not JSON") from None
    if not isinstance(table, dict):
        raise _no_safetensors(path, "its header is no table")
    return table


def _form_in_header(entry: Any) -> Form:
    """Return the form in a header's entry. An invalid entry gives one that fits no tensor."""
    if not isinstance(entry, dict):
        return None, None
    shape = entry.get("shape")
    return entry.get("dtype"), tuple(shape) if isinstance(shape, list) else None


def _form(tensor: Tensor) -> Form:
    return _CODES.get(tensor.dtype, str(tensor.dtype)), tuple(tensor.shape)


def _fits(stored: Form, wanted: Form, any_float: bool) -> bool:
    """Whether two forms are equal. With `any_float`, their floating-point types may differ."""
    is_float = any_float and stored[0] in _FLOATS and wanted[0] in _FLOATS
    return stored == wanted or (is_float and stored[1] == wanted[1])


def _refuse_mismatches(
    path: Path, stored: Mapping[str, Form], expected: Mapping[str, Tensor], *, any_float: bool
) -> None:
    wanted = {name: _form(tensor) for name, tensor in expected.items()}
    wrong = [f"{name} is missing" for name in wanted if name not in stored]
    wrong += [f"{name!r:.100} is not in this model" for name in stored if name not in wanted]
    wrong += [
        f"{name} is {_format_form(stored[name])}, here {_format_form(form)}"
        for name, form in wanted.items()
        if name in stored and not _fits(stored[name], form, any_float)
    ]
    if not wrong:
        return
    more = f"; and {len(wrong) - MAX_LISTED} more" if len(wrong) > MAX_LISTED else ""
    raise LearnerError(
        "layout", f"{path} is not of the job's model: {'; '.join(wrong[:MAX_LISTED])}{more}"
    )


def _format_form(form: Form) -> str:
    code, shape = form
    sizes = ", ".join(map(str, shape)) if isinstance(shape, tuple) else "?"
    return f"{code!s:.20} [{sizes:.100}]"


def _refuse_values(
    path: Path, tensors: Mapping[str, Tensor], expected: Mapping[str, Tensor]
) -> None:
    """Refuse values that are not finite in float32, and tied tensors that differ in the file."""
    # NaN or infinity would spoil the neighbours' models. But a tensor that equals the model's own
    # is a constant, such as an attention mask, and may be infinite.
    floats = {name: tensor for name, tensor in tensors.items() if tensor.is_floating_point()}
    not_finite = [name for name, t in floats.items() if not bool(torch.isfinite(t.float()).all())]
    broken = [name for name in not_finite if not torch.equal(floats[name], expected[name].cpu())]
    if broken:
        names = ", ".join(broken[:MAX_LISTED])
        raise LearnerError("model", f"{path} holds NaN, infinity or more than float32 in {names}")
    # Tied tensors of the model have the same address and shape. Compare each one's values in the
    # file with those under the first name of that tensor.
    first_names: dict[tuple[int, torch.Size], str] = {}
    for name, tensor in expected.items():
        first = first_names.setdefault((tensor.data_ptr(), tensor.shape), name)
        if not torch.equal(tensors[first], tensors[name]) and tensor.numel():
            raise LearnerError(
                "layout", f"{path}: {first} and {name} are one tensor in the job's model, but two"
                " different ones there",
            )  # fmt: skip


def _no_safetensors(path: Path, reason: str) -> LearnerError:
    return LearnerError(
        "model",
        Message(
            f"{path} is no whole safetensors file ({reason:.200})",
            "pickled models (torch.save) are never read: write it with safetensors.torch.save_file",
        ),
    )
