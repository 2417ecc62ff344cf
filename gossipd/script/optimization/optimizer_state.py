"""Reads, changes and copies the state of a script's optimizers, whichever library has made them.

The guard needs this to undo steps. Rules kept here:
- a *wrapper* is a subclass of Tensor with its own operations, such as torchao's. It may support
  only a few, so its values are changed in a plain copy, and written back;
- bitsandbytes stores 8-bit codes, and a scale for each block of codes. This module treats the
  scales as the state's values: changing a scale scales its whole block;
- `ExactCopy` copies the stored bits, because quantizing the values again could change them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.optimizers import MOMENTUM_KEYS
from gossipd.script.model.buckets import MAX_VALUES, on_host
from gossipd.script.model.passing_copies import empty_tensors
from gossipd.script.model.selection import is_ordinary
from gossipd.script.model.tensors import local_shard
from gossipd.script.subclasses import is_wrapper, plain
from gossipd.system.scratch import IN_MEMORY, Scratch

if TYPE_CHECKING:
    from torch import Tensor

# torch's name for the tensor `state1` of a bitsandbytes optimizer, by `optimizer_name`. In all
# other optimizers of bitsandbytes, `state1` is the momentum.
BITSANDBYTES_FIRST_STATES = {"rmsprop": "square_avg", "adagrad": "sum"}


@dataclass(frozen=True)
class WeightState:
    """An optimizer's state for one weight."""

    weight: Tensor
    entries: dict[str, Any]  # the optimizer's own dictionary
    # This process's shards of the float tensors among the entries, under torch's names for them.
    floats: dict[str, Tensor]


def weight_states(optimizers: Iterable[Any]) -> Iterator[WeightState]:
    """Yield the optimizers' state for each weight."""
    for optimizer in optimizers:
        names = _torch_names(optimizer)
        for weight, entries in optimizer.state.items():
            if not isinstance(entries, dict):
                continue
            # bitsandbytes' 8-bit codes are integers, so only their scales pass this filter.
            floats = {
                names.get(key, key): tensor
                for key, tensor in dense_tensors(entries).items()
                if tensor.is_floating_point()
            }
            yield WeightState(weight, entries, floats)


def dense_tensors(entries: dict[str, Any]) -> dict[str, Tensor]:
    """Return this process's non-empty shards of a state's dense, real-valued tensors."""
    import torch

    parts = {
        key: local_shard(value)
        for key, value in entries.items()
        if isinstance(value, torch.Tensor) and is_ordinary(value)
    }
    return {key: part for key, part in parts.items() if part.numel()}


def drop_momentum(optimizers: Iterable[Any]) -> None:
    """Set the optimizers' momentum to zero."""
    for state in weight_states(optimizers):
        for name in state.floats.keys() & MOMENTUM_KEYS:
            with editing(state.floats[name]) as values:
                values.zero_()


@contextlib.contextmanager
def editing(tensor: Tensor) -> Iterator[Tensor]:
    """Yield a tensor's values, to be changed in place, even if the tensor is quantized."""
    values = plain(tensor)
    yield values
    if is_wrapper(tensor):
        tensor.copy_(values)


class ExactCopy:
    """A copy on the CPU of this process's shard of a tensor."""

    def __init__(self, parts: list[Tensor]) -> None:
        self._parts = parts  # copies of the tensor's `_stored_parts`

    @classmethod
    def of(cls, tensor: Tensor) -> ExactCopy:
        """Copy one tensor."""
        return cls([part.to("cpu", copy=True) for part in _stored_parts(tensor)])

    @classmethod
    def of_all(cls, tensors: Sequence[Tensor], scratch: Scratch = IN_MEMORY) -> list[ExactCopy]:
        """Copy many tensors in large buckets, so that the CPU seldom waits for the device."""
        stored = [_stored_parts(tensor) for tensor in tensors]
        # `on_host` moves only dense, plain tensors.
        dense = [
            part for parts in stored for part in parts if is_ordinary(part) and not is_wrapper(part)
        ]
        places = empty_tensors(scratch, [(part.shape, part.dtype) for part in dense])
        for values, place in on_host(zip(dense, places, strict=True), MAX_VALUES // 4):
            place.copy_(values)
        copies = dict(zip(map(id, dense), places, strict=True))
        # A tensor with a part that could not be moved in a bucket is copied by itself.
        return [
            cls([copies[id(part)] for part in parts])
            if all(id(part) in copies for part in parts)
            else cls.of(tensor)
            for tensor, parts in zip(tensors, stored, strict=True)
        ]

    def write_to(self, tensor: Tensor) -> None:
        """Write the copied bits into a tensor, unless its shape has changed."""
        parts = _stored_parts(tensor)
        if [part.shape for part in parts] == [copy.shape for copy in self._parts]:
            for part, copy in zip(parts, self._parts, strict=True):
                part.copy_(copy)


def _stored_parts(tensor: Tensor) -> list[Tensor]:
    """List the plain tensors in which a tensor has its values."""
    local = local_shard(tensor)
    if not hasattr(local, "__tensor_flatten__"):
        return [local]
    # A subclass names its inner tensors, such as codes and scales. They may be subclasses too.
    names, _ = local.__tensor_flatten__()
    return [part for name in names for part in _stored_parts(getattr(local, name))]


def _torch_names(optimizer: Any) -> dict[str, str]:
    """Map the keys of a bitsandbytes optimizer's state to torch's names for the same tensors."""
    if not hasattr(optimizer, "optimizer_name"):
        return {}
    first = BITSANDBYTES_FIRST_STATES.get(optimizer.optimizer_name, "exp_avg")
    # With 8-bit states, `state1` and `state2` have the codes, and `absmax1` and `absmax2` the
    # scales.
    return {"state1": first, "absmax1": first, "state2": "exp_avg_sq", "absmax2": "exp_avg_sq"}
