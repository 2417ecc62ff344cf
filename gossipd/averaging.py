"""The client of the path `/average`: arrays and tensors to safetensors, and back (docs/average.md).

It imports neither numpy nor PyTorch: a caller that has an array or a tensor has imported them. The
bytes go from the caller's memory to the socket, and from there into the result, without a copy.
"""

from __future__ import annotations

import copy
import json
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from urllib.parse import urlencode

from gossipd.client import (
    MAX_TIMEOUT_S,
    NOT_ALLOWED,
    REFUSED,
    TIMED_OUT,
    USAGE,
    ControlError,
    Target,
    closed,
    connection_errors,
    request,
    text_of,
)

if TYPE_CHECKING:
    from http.client import HTTPResponse

    from gossipd.api.average import Why

T = TypeVar("T")

TIMEOUT_S = 60.0
GRACE_S = 2.0  # several round trips around the world, and little beside a round of training
SINGLE = "value"  # the name of a tensor that is not in a dictionary
# The names of the types in numpy and PyTorch, and in safetensors.
DTYPES = {
    "float64": "F64",
    "float32": "F32",
    "float16": "F16",
    "bfloat16": "BF16",
    "int64": "I64",
    "int32": "I32",
    "int16": "I16",
    "int8": "I8",
    "uint8": "U8",
    "bool": "BOOL",
}
EXIT_CODES = {"timeout": TIMED_OUT, "refused": NOT_ALLOWED, "invalid": USAGE}


@dataclass(frozen=True)
class Average(Generic[T]):
    """A weighted mean. `peers` names the members that are in it, this one included; `ids` and
    `weights` have the same order. `number` counts the means of the key, from 1; a daemon of 0.4.0
    does not count, and gives 0."""

    value: T
    peers: list[str]
    ids: list[str]
    weights: list[float]
    number: int = 0


class AverageFailed(ControlError):
    """A call of `average` has no mean."""

    @property
    def why(self) -> Why:
        """The kind of failure, such as 'late' or 'timeout'."""
        why: Why = self.data["why"]
        return why

    @property
    def peers(self) -> list[str]:
        """The names of the members that the message is about."""
        return list(self.data["peers"])


def average(target: Target, x: T, parameters: Mapping[str, Any]) -> Average[T]:
    """Carry out `Daemon.average`. `parameters` are those of the URL."""
    arrays = {name: _on_cpu(name, value) for name, value in _named(x).items()}
    body = _file(arrays)
    headers = {
        "Content-Type": "application/octet-stream",
        "Content-Length": str(sum(map(len, body))),
    }
    target = _outlasting(target, parameters["timeout"])
    path = f"/average?{urlencode(parameters, doseq=True)}"
    with request(target, "POST", path, body, headers) as response:
        if response.status != 200:
            raise _failure(target, response)
        with connection_errors(target):
            means, metadata = _read_file(response, arrays)
    return _result(x, means, metadata)


def last_mean(target: Target, like: T, parameters: Mapping[str, Any]) -> Average[T] | None:
    """Carry out `Daemon.last_mean`. `parameters` are those of the URL."""
    arrays = {name: _on_cpu(name, value) for name, value in _named(like).items()}
    target = _outlasting(target, parameters["timeout"])
    with request(target, "GET", f"/average?{urlencode(parameters, doseq=True)}") as response:
        if response.status == 204:
            return None
        if response.status != 200:
            raise _failure(target, response)
        with connection_errors(target):
            means, metadata = _read_file(response, arrays)
    return _result(like, means, metadata)


def _named(x: object) -> Mapping[str, Any]:
    return x if isinstance(x, Mapping) else {SINGLE: x}


def _outlasting(target: Target, timeout_s: float) -> Target:
    """Leave a call's timeout to the daemon, which can say who is missing, or refuse it."""
    return target._replace(timeout_s=min(MAX_TIMEOUT_S, max(0.0, timeout_s) + target.timeout_s))


def _result(x: T, means: Mapping[str, Any], metadata: Mapping[str, str]) -> Average[T]:
    """Return the means in the form of `x`."""
    given = _named(x)
    means = {name: _like(value, means[name]) for name, value in given.items()}
    value: Any
    if isinstance(x, dict):
        value = copy.copy(x)  # keeps its class, and the `_metadata` of a state_dict
        for name, mean in means.items():
            value[name] = mean
    else:
        value = means if isinstance(x, Mapping) else means[SINGLE]
    peers, ids, weights = (json.loads(metadata[name]) for name in ("peers", "ids", "weights"))
    return Average(value, peers, ids, weights, number=int(metadata.get("number", 0)))


def _failure(target: Target, response: HTTPResponse) -> ControlError:
    if response.status in (404, 405):
        lacking = "average" if response.status == 404 else "last_mean"
        message = f"this daemon has no {lacking}; upgrade gossipd there, and restart it"
        return ControlError(REFUSED, message)
    error = json.loads(text_of(target, response, also=422))["error"]
    data = error["data"]
    if data["kind"] != "average_failed":
        return ControlError(REFUSED, error["message"], data)
    return AverageFailed(EXIT_CODES.get(data["why"], REFUSED), error["message"], data)


# The format: the length of a JSON header in 8 bytes, the header, and the tensors' bytes.


def _file(arrays: Mapping[str, Any]) -> list[Any]:
    """Return the parts of a safetensors file."""
    header = {}
    parts = []
    end = 0
    for name, array in arrays.items():
        data = _bytes_of(array)
        offsets = [end, end + len(data)]
        header[name] = {"dtype": _dtype(array), "shape": array.shape, "data_offsets": offsets}
        parts.append(data)
        end += len(data)
    text = json.dumps(header).encode()
    return [len(text).to_bytes(8, "little") + text, *parts]


def _read_file(
    response: HTTPResponse, sent: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return new arrays like those that were `sent`, and the metadata. Raises ControlError."""

    def fill(memory: Any) -> Any:
        if len(memory) and response.readinto(memory) < len(memory):
            raise closed("the mean is not complete")
        return memory

    length = int.from_bytes(fill(bytearray(8)), "little")
    header = json.loads(fill(bytearray(length)))
    metadata = header.pop("__metadata__")
    _check_layout(header, sent)
    means = {}
    for name in sorted(header, key=lambda name: header[name]["data_offsets"]):
        library = sys.modules["torch" if _is_tensor(sent[name]) else "numpy"]
        means[name] = library.empty_like(sent[name])
        fill(_bytes_of(means[name]))
    return means, metadata


def _check_layout(header: Mapping[str, Any], arrays: Mapping[str, Any]) -> None:
    """Raise AverageFailed unless a mean has the names, types and shapes of `arrays`."""
    theirs = {name: f"{entry['dtype']}{entry['shape']}" for name, entry in header.items()}
    ours = {name: f"{_dtype(array)}{list(array.shape)}" for name, array in arrays.items()}
    if theirs == ours:
        return
    name = min(name for name in {*theirs, *ours} if theirs.get(name) != ours.get(name))
    message = (
        f"the tensor {name[:200]!r} is {ours.get(name, 'missing')} here, and"
        f" {theirs.get(name, 'missing')} in the mean; check the key and the model"
    )
    raise AverageFailed(REFUSED, message, {"kind": "average_failed", "why": "shapes", "peers": []})


# Arrays and tensors.


def _is_tensor(value: object) -> bool:
    torch = sys.modules.get("torch")
    return torch is not None and isinstance(value, torch.Tensor)


def _on_cpu(name: object, value: Any) -> Any:
    """Return a value as a contiguous array or tensor in this process. Raises TypeError."""
    if not isinstance(name, str) or name == "__metadata__":
        raise TypeError(f"{name!r} cannot be the name of a tensor; use another string")
    numpy = sys.modules.get("numpy")
    if _is_tensor(value):
        array = value.detach().cpu().to_dense().contiguous()
    elif numpy is not None and isinstance(value, numpy.ndarray | numpy.generic):
        if hasattr(value, "mask"):
            raise TypeError(f"{name!r} is a masked array; fill in its missing values first")
        array = numpy.asarray(value, value.dtype.newbyteorder("<"), order="C")
    else:
        raise TypeError(
            f"{name!r} is a {type(value).__name__}; average takes a numpy array, a PyTorch tensor,"
            " or a flat dictionary of them"
        )
    if _dtype(array) is None:
        raise TypeError(f"{name!r} has the type {array.dtype}; average takes {', '.join(DTYPES)}")
    return array


def _dtype(array: Any) -> str | None:
    return DTYPES.get(str(array.dtype).removeprefix("torch."))


def _bytes_of(array: Any) -> memoryview:
    """Return the memory of a contiguous array or tensor."""
    if _is_tensor(array):
        flat = array.as_strided([array.numel()], [1])  # one number may have had any stride
        return memoryview(flat.view(sys.modules["torch"].uint8).numpy())
    return memoryview(array.reshape(-1).view("uint8"))


def _like(given: Any, mean: Any) -> Any:
    """Return a mean on the device of what was `given`, or as a numpy scalar if that was one."""
    if _is_tensor(given):
        return mean.to(given.device)
    return mean[()] if isinstance(given, sys.modules["numpy"].generic) else mean
