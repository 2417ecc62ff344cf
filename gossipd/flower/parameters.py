"""Converts a Flower client's parameters to the floating-point arrays that peers mix, and back.

Rules kept here:
- the client gets copies of the arrays, and its results are copied too, because either side may
  later change its arrays in place;
- the client gets each array in the dtype in which it has last returned that array. Integers, such
  as BatchNorm's counters, are averaged as floats and then rounded.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from gossipd.script.protocol import Refused

Array = np.ndarray[Any, np.dtype[Any]]
# A model's parameters by name.
Named = dict[str, Array]
# Peers exchange float32, which represents all integers exactly up to this value.
LARGEST_WHOLE = 2**24


def named(parameters: Any) -> Named:
    """Copy a list or dictionary of arrays or tensors into a dictionary of numpy arrays. The arrays
    of a list are named by their positions. Raises Refused for anything but real numbers.
    """
    if not isinstance(parameters, Mapping | list | tuple):
        raise Refused(
            f"parameters are a list or dictionary of arrays, not {type(parameters).__name__}"
        )
    arrays: Named = {}
    for name, value in (
        parameters.items() if isinstance(parameters, Mapping) else enumerate(parameters)
    ):
        if hasattr(value, "detach"):  # of torch
            value = value.detach().cpu()
        array = np.array(value.numpy() if hasattr(value, "numpy") else value)
        if array.dtype.kind not in "fiub":  # floats, signed and unsigned integers, booleans
            raise Refused(f"parameter {name} is {array.dtype}; only real numbers can be averaged")
        if array.dtype.kind in "iu" and (np.abs(array.astype(float)) > LARGEST_WHOLE).any():
            raise Refused(
                f"parameter {name} has whole numbers above {LARGEST_WHOLE}, which an exchange in"
                " float32 would change; leave it out of the client's parameters"
            )
        arrays[str(name)] = array
    return arrays


def shapes(arrays: Named) -> list[tuple[int, ...]]:
    """The shapes in their order."""
    return [array.shape for array in arrays.values()]


class Parameters:
    """The current parameters of one client."""

    def __init__(self, first: Named) -> None:
        self.exchanged: Named = dict(first)
        """The floating-point arrays that are given to `gossipd.attach`. The averaging changes them
        in place.
        """
        self._client_dtypes: list[np.dtype[Any]] = []
        self.take(first)

    def take(self, arrays: Named) -> None:
        """Make `arrays` the current parameters. They are matched by their order, not by their
        names. Raises Refused if their number or a shape differs.
        """
        if len(arrays) != len(self.exchanged):
            raise Refused(f"fit has returned {len(arrays)} arrays, not {len(self.exchanged)}")
        for (name, old), new in zip(self.exchanged.items(), arrays.values(), strict=True):
            if new.shape != old.shape:
                raise Refused(
                    f"fit has changed the shape of parameter {name} from {list(old.shape)} to"
                    f" {list(new.shape)}; only arrays of one shape can be averaged"
                )
            self.exchanged[name] = new.astype(np.promote_types(new.dtype, np.float32))
        self._client_dtypes = [array.dtype for array in arrays.values()]

    def for_client(self) -> Named:
        """Return copies of the parameters, in the client's dtypes."""
        return {
            name: np.array(array if dtype.kind == "f" else np.rint(array), dtype=dtype)
            for (name, array), dtype in zip(
                self.exchanged.items(), self._client_dtypes, strict=True
            )
        }

    def are(self, arrays: Named) -> bool:
        """Whether `arrays` equal the current parameters in float32, as peers exchange them."""
        return shapes(arrays) == shapes(self.exchanged) and all(
            np.array_equal(new.astype(np.float32), current.astype(np.float32))
            for new, current in zip(arrays.values(), self.exchanged.values(), strict=True)
        )
