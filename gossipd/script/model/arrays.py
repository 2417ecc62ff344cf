"""Copies a dictionary of arrays of numpy, JAX, CuPy or another framework to the vector, and back.

Arrays of some frameworks cannot be changed in place. So the script and gossipd share the
dictionary: `Peer.step` reads the current arrays from it, and puts new arrays into it.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Container, Iterator, MutableMapping
from typing import Any

import numpy as np

from gossipd.script.model.selection import StateExtras
from gossipd.script.model.tensors import Ranges, Shapes, overlaps
from gossipd.script.protocol import Refused

Vector = np.ndarray[Any, np.dtype[np.float32]]


class Arrays:
    """Implements `gossipd.script.model.tensors.Weights`, which documents the methods."""

    def __init__(self, arrays: MutableMapping[str, Any], personal: Container[int] = ()) -> None:
        """`personal` has the ids of the arrays that are not exchanged."""
        self._names = [name for name, value in arrays.items() if id(value) not in personal]
        for name in self._names:
            value = arrays[name]
            dtype = getattr(value, "dtype", None)
            if dtype is None:
                raise Refused(
                    f"{name} is a {type(value).__name__}, not an array; attach takes a dictionary"
                    " of arrays without further levels"
                )
            # numpy does not know bfloat16, and reports its kind as "V".
            if as_numpy(value).dtype.kind not in "fV":
                raise Refused(f"{name} is {dtype}; only floating-point arrays can be averaged")
        self._arrays = arrays
        self.parameters = [(name, np.shape(arrays[name])) for name in self._names]
        self.buffers: Shapes = []
        self.state_extras: StateExtras = {}
        if not sum(np.size(arrays[name]) for name in self._names):
            raise Refused("the dictionary has no arrays: there is nothing to train")

    def write(self, out: memoryview | None, *, buffers: bool, is_loaded: bool = False) -> bool:
        is_changed = False
        for name, part in self._parts(out):
            before = part if is_changed else part.copy()  # after one change, no copy is needed
            values = as_numpy(self._arrays[name])
            if is_loaded and values.itemsize < 4:
                values = _with_remainders(values, part)
            part[...] = values
            is_changed = is_changed or not np.array_equal(part, before)
        return is_changed

    def replace(
        self, source: memoryview | None, *, buffers: bool, ranges: Ranges | None = None
    ) -> None:
        for name, part in self._parts(source, ranges):
            self._put(name, part)

    def add(
        self, source: memoryview | None, sent: memoryview | None, *, buffers: bool, ranges: Ranges
    ) -> None:
        pairs = zip(self._parts(source, ranges), self._parts(sent, ranges), strict=True)
        for (name, new), (_, old) in pairs:
            values = as_numpy(self._arrays[name])
            if values.itemsize < 4:  # the remainders stay in the vector
                change = _rounded(new, values) - _rounded(old, values)
            else:
                change = new - old
            self._put(name, values.astype(np.float32) + change)

    def are_finite(self, *, buffers: bool, parameters: bool = True) -> bool:
        names = self._names if parameters else []
        return all(bool(np.isfinite(as_numpy(self._arrays[name])).all()) for name in names)

    def distance(self, source: memoryview | None) -> float:
        with np.errstate(over="ignore", invalid="ignore"):
            distances = [
                float(np.linalg.norm(np.asarray(as_numpy(self._arrays[name]), np.float32) - part))
                for name, part in self._parts(source)
            ]
        return math.hypot(*distances)

    def sample(self) -> Vector:
        largest = max(self._names, key=lambda name: int(np.size(self._arrays[name])))
        return np.ravel(as_numpy(self._arrays[largest]))[:64].astype(np.float32)

    def _parts(
        self, vector: memoryview | None, ranges: Ranges | None = None
    ) -> Iterator[tuple[str, Vector]]:
        """Yield each array's name with its part of the vector, if that overlaps `ranges`."""
        flat = np.frombuffer(vector or b"", np.float32)
        offset = 0
        for name, shape in self.parameters:
            size = int(np.prod(shape, dtype=np.int64))
            if overlaps(offset, offset + size, ranges):
                yield name, flat[offset : offset + size].reshape(shape)
            offset += size

    def _put(self, name: str, value: Vector) -> None:
        old = self._arrays[name]
        if (new := overwritten(old, value)) is not old:
            self._arrays[name] = new


def as_numpy(array: Any) -> np.ndarray[Any, Any]:
    """Return an array's values on the CPU. They may be the array's own memory."""
    return np.asarray(array.get() if _is_cupy(array) else array)


def _is_cupy(array: Any) -> bool:
    """CuPy copies to and from the GPU only if it is asked to, and lacks the array API."""
    cupy = sys.modules.get("cupy")
    return cupy is not None and isinstance(array, cupy.ndarray)


def overwritten(old: Any, value: np.ndarray[Any, Any]) -> Any:
    """Overwrite an array of numpy or CuPy, and return it. For any other, return a new one of the
    same framework and dtype."""
    if isinstance(old, np.ndarray):
        old[...] = value
        return old
    if _is_cupy(old):
        with old.device:
            # Without `blocking`, the GPU could read `value` after the learner has changed it.
            old[...] = sys.modules["cupy"].asarray(value, blocking=True)
        return old
    # The array API standard (https://data-apis.org/array-api) has __array_namespace__; arrays
    # without it are made by their own type.
    namespace = getattr(old, "__array_namespace__", None)
    make_array = namespace().asarray if namespace is not None else type(old)
    return make_array(np.array(value), dtype=old.dtype)


def _rounded(values: Vector, coarse: np.ndarray[Any, Any]) -> Vector:
    """Return float32 values as the 16-bit array `coarse` would hold them."""
    return values.astype(coarse.dtype).astype(np.float32)


def _with_remainders(coarse: np.ndarray[Any, Any], loaded: Vector) -> Vector:
    """Return a 16-bit array plus what was rounded away when it was `loaded`, by the rule in
    `gossipd.script.model.tensors`."""
    values = coarse.astype(np.float32)
    with np.errstate(over="ignore", invalid="ignore"):
        precise = loaded - _rounded(loaded, coarse) + values
        return np.where(_rounded(precise, coarse) == values, precise, values)
