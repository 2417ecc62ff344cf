"""Names a script's personal tensors and arrays, copies them to the CPU, and writes copies back.

A tensor of the model has the name that it has in an export. Any other, such as a head outside the
attached model, has OUTSIDE and a number as its name.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from gossipd.script.model.declarations import Declarations
from gossipd.script.model.names import unwrapped_name
from gossipd.script.model.weights import modules_of
from gossipd.script.optimization.optimizer_state import ExactCopy
from gossipd.script.personal.files import OUTSIDE, Values
from gossipd.script.subclasses import is_wrapper

Copies = dict[str, Values | ExactCopy]
"""By name. A sharded or quantized tensor has an `ExactCopy`."""


class PersonalTensors:
    """The personal part of a script's model."""

    def __init__(self, declared: Declarations) -> None:
        self._declared = declared

    def named(self) -> dict[str, Any]:
        """Return the current tensors and arrays by name. A tied tensor has several names."""
        if not (personal := self._declared.personal()):
            return {}
        named = {name: value for name, value in self._state() if id(value) in personal}
        in_model = set(map(id, named.values()))
        outside = [value for number, value in personal.items() if number not in in_model]
        named |= {f"{OUTSIDE}{number}": value for number, value in enumerate(outside)}
        return {name: value for name, value in named.items() if hasattr(value, "dtype")}

    def copy(self) -> Copies:
        """Copy all of them, except those of lazy layers that have no values yet."""
        return {name: _copy_of(value) for name, value in self.named().items() if not is_lazy(value)}

    def write(self, copies: Copies) -> None:
        """Write copies back. A tensor without a copy of its shape keeps its values."""
        for name, value in self.named().items():
            copy = copies.get(name)
            if isinstance(copy, ExactCopy):
                copy.write_to(value)
            elif copy is None or not fits(copy, value):
                continue
            elif _is_tensor(value):
                _write_tensor(copy, value)
            else:
                self._write_array(copy, name, value)

    def _write_array(self, copy: Values, name: str, array: Any) -> None:
        import numpy as np

        from gossipd.script.model.arrays import overwritten

        written = overwritten(array, np.frombuffer(copy.data, copy.dtype).reshape(copy.shape))
        if written is not array and not name.startswith(OUTSIDE):
            self._declared.model[name] = written

    def _state(self) -> Iterator[tuple[str, Any]]:
        """Yield the entries of the model's state_dict, or of the attached dictionary."""
        model = self._declared.model
        modules = modules_of(model)
        if not modules:
            yield from model.items()
            return
        prefixes = [""]
        if isinstance(model, Mapping | list | tuple):
            keys = model if isinstance(model, Mapping) else range(len(model))
            prefixes = [f"{key}." for key in keys]
        for prefix, module in zip(prefixes, modules, strict=True):
            for name, tensor in module.state_dict(keep_vars=True).items():
                yield prefix + unwrapped_name(module, name), tensor


def fits(copy: Values, value: Any) -> bool:
    """Whether a copy can be written into a tensor or an array."""
    return is_lazy(value) or copy.shape == tuple(value.shape)


def is_lazy(value: Any) -> bool:
    return hasattr(value, "materialize")


def is_dense(value: Any) -> bool:
    """Whether a tensor's or an array's copy is `Values`."""
    if not _is_tensor(value):
        return True
    import torch

    is_special = is_wrapper(value) or value.is_quantized or value.is_meta
    return value.layout == torch.strided and not is_special


def has_nan(value: Any) -> bool:
    """Whether a tensor or an array has a NaN, which alone differs from itself."""
    return not is_lazy(value) and bool((value != value).any())


def _is_tensor(value: Any) -> bool:
    return hasattr(value, "detach")


def _copy_of(value: Any) -> Values | ExactCopy:
    if not is_dense(value):
        return ExactCopy.of(value)
    if not _is_tensor(value):
        from gossipd.script.model.arrays import as_numpy

        array = as_numpy(value)
        return Values(array.dtype.name, array.shape, bytearray(array.tobytes()))
    size_bytes = value.numel() * value.element_size()
    copy = Values(str(value.dtype).removeprefix("torch."), (*value.shape,), bytearray(size_bytes))
    if size_bytes:
        _as_tensor(copy).copy_(value.detach())
    return copy


def _write_tensor(copy: Values, tensor: Any) -> None:
    if is_lazy(tensor):
        tensor.materialize(copy.shape)
    if copy.data:
        tensor.detach().copy_(_as_tensor(copy))


def _as_tensor(copy: Values) -> Any:
    """Return a view of the copy's bytes."""
    import torch

    return torch.frombuffer(copy.data, dtype=getattr(torch, copy.dtype)).view(copy.shape)
