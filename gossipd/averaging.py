"""Implements `Daemon.average` and `Daemon.last_mean`, which average tensors outside any job.

The caller's value `x` is an array, a tensor, or a dictionary of them (docs/programming/average.md).
It is posted as a safetensors file to the daemon's HTTP path `/average`. Large files go through
shared memory where that is possible (`daemon.api.tensor_body`). The result is always in ordinary
memory of this process.

This module imports neither numpy nor PyTorch, because a caller that has an array or a tensor has
imported them already.
"""

from __future__ import annotations

import copy
import ctypes
import json
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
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
from gossipd.kept_memory import memory_with
from gossipd.system.passed_memory import prefer_large_pages

if TYPE_CHECKING:
    from http.client import HTTPResponse
    from io import BufferedIOBase

    from gossipd.api.average import Why

T = TypeVar("T")

TIMEOUT_S = 60.0
# The default time for which further peers may still join a mean. It allows several round trips
# around the world, and is short compared with a round of training.
GRACE_S = 2.0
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
SHARED_PATH = "/average/shared"
SHARED_LENGTH = "Shared-Length"  # a header: the size of a file in shared memory
MIN_SHARED_BYTES = 1 << 20  # measured: fewer bytes pass the socket just as fast
# The exit code of a ControlError, by the daemon's reason for a failed mean.
EXIT_CODES = {"timeout": TIMED_OUT, "refused": NOT_ALLOWED, "invalid": USAGE}


@dataclass(frozen=True)
class Average(Generic[T]):
    """A weighted mean over several peers.

    - `value`: the mean, in the form of the value that was passed;
    - `peers`: the names of the peers that are in the mean, including this peer;
    - `ids`, `weights`: the ids and weights of these peers, in the same order;
    - `number`: counts the means with this key, from 1.
    """

    value: T
    peers: list[str]
    ids: list[str]
    weights: list[float]
    number: int = 0


class AverageFailed(ControlError):
    """A call of `average` has ended without a mean."""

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
    """Carry out `Daemon.average`. `parameters` has its options for the URL's query, such as the
    `timeout` and the `key`, which names the series of means.
    """
    arrays = {name: _on_cpu(name, value) for name, value in _named(x).items()}
    target = _with_longer_timeout(target, parameters["timeout"])
    query = urlencode(parameters, doseq=True)
    with _post_file(target, query, _safetensors_buffers(arrays)) as (response, file):
        if response.status != 200:
            raise _failure(target, response)
        with connection_errors(target):
            means, metadata = _read_file(file, arrays)
    return _result(x, means, metadata)


def last_mean(target: Target, like: T, parameters: Mapping[str, Any]) -> Average[T] | None:
    """Carry out `Daemon.last_mean`: fetch the key's newest mean, in the form of `like`."""
    arrays = {name: _on_cpu(name, value) for name, value in _named(like).items()}
    target = _with_longer_timeout(target, parameters["timeout"])
    with request(target, "GET", f"/average?{urlencode(parameters, doseq=True)}") as response:
        if response.status == 204:  # "No Content": the daemon has no mean to return
            return None
        if response.status != 200:
            raise _failure(target, response)
        with connection_errors(target):
            means, metadata = _read_file(response, arrays)
    return _result(like, means, metadata)


def _named(x: object) -> Mapping[str, Any]:
    return x if isinstance(x, Mapping) else {SINGLE: x}


def _with_longer_timeout(target: Target, timeout_s: float) -> Target:
    """Return a target whose connection waits longer than the call's `timeout_s`. So the daemon
    times out first, and can say which peers are missing. An invalid `timeout_s` is left for the
    daemon to refuse.
    """
    return target._replace(timeout_s=min(MAX_TIMEOUT_S, max(0.0, timeout_s) + target.timeout_s))


def _result(x: T, means: Mapping[str, Any], metadata: Mapping[str, str]) -> Average[T]:
    """Return the means in the form of `x`."""
    originals = _named(x)
    means = {name: _placed_like(value, means[name]) for name, value in originals.items()}
    value: Any
    if isinstance(x, dict):
        value = copy.copy(x)  # keeps its class, and the `_metadata` of a state_dict
        for name, mean in means.items():
            value[name] = mean
    else:
        value = means if isinstance(x, Mapping) else means[SINGLE]
    peers, ids, weights = (json.loads(metadata[name]) for name in ("peers", "ids", "weights"))
    return Average(value, peers, ids, weights, number=int(metadata.get("number", 0)))


@contextmanager
def _post_file(
    target: Target, query: str, file: list[Any]
) -> Iterator[tuple[HTTPResponse, BufferedIOBase]]:
    """Post a file, given as a list of buffers. Yields the response, and the stream from which to
    read the returned file: the response itself, or the shared memory. Raises ControlError.
    """
    size_bytes = sum(map(len, file))
    if size_bytes < MIN_SHARED_BYTES:
        file = [b"".join(file)]  # the daemon then wakes once, and not for each tensor
    # Without a `url`, the daemon is on the local socket, so try shared memory. That request has no
    # body, and passes the memory's file descriptor.
    elif not target.url:
        with memory_with(file) as memory, ExitStack() as stack:
            if memory is not None:  # the system may provide no shared memory
                path = f"{SHARED_PATH}?{query}"
                headers = {SHARED_LENGTH: str(size_bytes)}
                posting = request(target, "POST", path, b"", headers, descriptor=memory.descriptor)
                response = stack.enter_context(posting)
                # With this header, the daemon has written the mean into the same memory.
                if response.getheader(SHARED_LENGTH):
                    yield response, stack.enter_context(memory.as_file())
                    return
                # A 404 means that the descriptor has not arrived, as behind a proxy. Then the file
                # is sent through the socket after all. Any other response is a failure.
                if response.status != 404:
                    yield response, response
                    return
    headers = {"Content-Type": "application/octet-stream", "Content-Length": str(size_bytes)}
    with request(target, "POST", f"/average?{query}", file, headers) as response:
        yield response, response


def _failure(target: Target, response: HTTPResponse) -> ControlError:
    """Return the error for a response that has no mean. Raises ControlError for an unexpected HTTP
    status.
    """
    # The daemon reports a failure with the status 422, and describes it in JSON.
    error = json.loads(text_of(target, response, also=422))["error"]
    data = error["data"]
    if data["kind"] != "average_failed":
        return ControlError(REFUSED, error["message"], data)
    return AverageFailed(EXIT_CODES.get(data["why"], REFUSED), error["message"], data)


# A safetensors file has the length of a JSON header in 8 bytes, the header, and the tensors' bytes.


def _safetensors_buffers(arrays: Mapping[str, Any]) -> list[Any]:
    """Return a safetensors file as a list of buffers. `arrays` are contiguous, on the CPU."""
    header = {}
    buffers = []
    end = 0
    for name, array in arrays.items():
        data = _bytes_of(array)
        offsets = [end, end + len(data)]
        header[name] = {"dtype": _dtype(array), "shape": array.shape, "data_offsets": offsets}
        buffers.append(data)
        end += len(data)
    text = json.dumps(header).encode()
    return [len(text).to_bytes(8, "little") + text, *buffers]


def _read_file(
    stream: BufferedIOBase, sent: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, str]]:
    """Read a safetensors file into new arrays of the same kinds as those in `sent`. Returns the
    arrays and the file's metadata. Raises ControlError.
    """

    def fill(memory: Any) -> Any:
        """Read exactly as many bytes as `memory` holds into it, and return it."""
        prefer_large_pages(memoryview(memory))
        if len(memory) and stream.readinto(memory) < len(memory):
            raise closed("the mean is not complete")
        return memory

    length = int.from_bytes(fill(bytearray(8)), "little")
    header = json.loads(fill(bytearray(length)))
    metadata = header.pop("__metadata__")
    _check_layout(header, sent)
    means = {}
    # Each tensor is read straight into its final memory.
    for name in sorted(header, key=lambda name: header[name]["data_offsets"]):
        library = sys.modules["torch" if _is_tensor(sent[name]) else "numpy"]
        means[name] = library.empty_like(sent[name])
        fill(_bytes_of(means[name]))
    return means, metadata


def _check_layout(header: Mapping[str, Any], arrays: Mapping[str, Any]) -> None:
    """Raise AverageFailed unless a mean has the names, types and shapes of `arrays`."""
    mean_layout = {name: f"{entry['dtype']}{entry['shape']}" for name, entry in header.items()}
    own_layout = {name: f"{_dtype(array)}{list(array.shape)}" for name, array in arrays.items()}
    if mean_layout == own_layout:
        return
    name = min(
        name
        for name in {*mean_layout, *own_layout}
        if mean_layout.get(name) != own_layout.get(name)
    )
    message = (
        f"the tensor {name[:200]!r} is {own_layout.get(name, 'missing')} here, and"
        f" {mean_layout.get(name, 'missing')} in the mean; check the key and the model"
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
        array = value.detach().cpu().to_dense().resolve_neg().contiguous()
    elif numpy is not None and isinstance(value, numpy.ndarray | numpy.generic):
        if hasattr(value, "mask"):
            raise TypeError(f"{name!r} is a masked array; fill in its missing values first")
        # safetensors stores little-endian values in row-major order.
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
    """Return the safetensors name of an array's type, or None if that type is not supported."""
    return DTYPES.get(str(array.dtype).removeprefix("torch."))


def _bytes_of(array: Any) -> memoryview:
    """Return the memory of a contiguous array or tensor."""
    if _is_tensor(array):
        # Not `Tensor.numpy`: the caller may lack numpy.
        memory = (ctypes.c_char * array.nbytes).from_address(array.data_ptr())
        vars(memory)["tensor"] = array  # keeps it alive
        return memoryview(memory).cast("B")
    return memoryview(array.reshape(-1).view("uint8"))


def _placed_like(original: Any, mean: Any) -> Any:
    """Move a mean to the device of the `original` tensor. For a numpy scalar, return a scalar."""
    if _is_tensor(original):
        return mean.to(original.device)
    return mean[()] if isinstance(original, sys.modules["numpy"].generic) else mean
