"""The decorators that compile a function with numba."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

import numba

Function = TypeVar("Function", bound=Callable[..., Any])

ELEMENTS = {
    "Floats": numba.float32,
    "Halves": numba.uint16,
    "Bytes": numba.uint8,
    "Levels": numba.int8,
}
# Numba's type for each annotation. All arrays are contiguous, and only `Out` ones are written.
TYPES = {
    "float": numba.float32,
    **{name: numba.types.Array(kind, 1, "C", readonly=True) for name, kind in ELEMENTS.items()},
    **{f"{name}Out": numba.types.Array(kind, 1, "C") for name, kind in ELEMENTS.items()},
}


def kernel(function: Function) -> Function:
    """Compile now, for the annotated types only. So no later call waits for the compiler."""
    annotations = function.__annotations__
    signature = tuple(TYPES[annotations[name]] for name in annotations if name != "return")
    try:
        compiled = numba.njit([signature], nogil=True, cache=True)(function)
    except Exception:  # no folder is writable, the disk is full, or the cache is damaged
        compiled = numba.njit([signature], nogil=True)(function)
    return cast("Function", compiled)


def inner(function: Function) -> Function:
    """Compile a function as a part of the kernels that call it."""
    return cast("Function", numba.njit(function))
