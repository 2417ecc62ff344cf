"""Converts a module to one flat float32 vector and back.

The names under the vector's regions are attributes of its `Layout`:

    | trained weights             | fixed weights     | averaged buffers |
    0                             trained - fixed     trained            dimension

Rules kept here:
- within a region, the order is the module's own. A tied tensor occurs once;
- two modules are compatible if and only if their layout digests are equal;
- personal layers stay in their places. So a job with personal layers can continue from the model of
  a job without them;
- floating-point buffers are in the vector if the job averages them. Integer buffers (counters),
  non-persistent buffers and those of frozen layers never are;
- the frozen weights of a base are not in it, so that adapters need little memory and small
  checkpoints.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from gossipd.messages import Message
from gossipd.quantities import counted
from learner.errors import LearnerError

ANOTHER_MODEL = Message(
    "the saved state belongs to another model than the job's",
    "move the checkpoint folder away to start from the beginning",
)


@dataclass(frozen=True, slots=True)
class Entry:
    """One tensor of the vector."""

    name: str
    shape: tuple[int, ...]
    dtype: str

    @property
    def values(self) -> int:
        return math.prod(self.shape)


@dataclass(frozen=True)
class Layout:
    """The tensors in the vector, in order."""

    entries: tuple[Entry, ...]
    parameters: int  # the number of entries that are parameters; buffers follow
    fixed: int = 0  # the number of frozen values, if they are placed after the trained values
    personal: tuple[slice, ...] = field(default=(), compare=False)  # the values that are never sent
    has_other_head: bool = field(default=False, compare=False)
    """Whether the head is personal, and earlier releases would take another layer for it. Their
    peers then send other layers than this one."""
    own_names: tuple[str, ...] = field(default=(), compare=False)
    """Only for a script: the tensors' names in its state_dict. These may have the prefixes of
    wrappers, such as `module.`. `entries` has the names without them, which peers compare."""
    rest: Mapping[str, Mapping[str, Any]] = field(default_factory=dict, compare=False)
    """What else an export of a script's model needs
    (`gossipd.script.model.tensors.StateExtras`)."""

    @classmethod
    def of(
        cls,
        model: nn.Module,
        buffers: str = "average",
        *,
        frozen_last: bool = False,
        personal: Collection[str] = (),
        constant: Collection[str] = (),
    ) -> Layout:
        """Build the layout of `model`.

        - `buffers`: 'average' puts the statistics into the vector, and 'keep' does not.
        - `frozen_last`: whether to place frozen parameters after the trained parameters.
        - `personal`: the names of the tensors that are never sent.
        - `constant`: the names of the tensors to leave out, because they never change.

        Raises LearnerError (layout) if the model has no weights, or has weights that are not
        floating-point.
        """
        weights = {n: w for n, w in model.named_parameters() if n not in constant}
        fixed = 0
        if frozen_last:
            weights = dict(sorted(weights.items(), key=lambda item: not item[1].requires_grad))
            fixed = sum(weight.numel() for weight in weights.values() if not weight.requires_grad)
        tensors: dict[str, Tensor] = {**weights}
        parameters = len(tensors)
        if buffers == "average":
            tensors |= {n: b for n, b in _averaged_buffers(model).items() if n not in constant}
        for name, tensor in tensors.items():
            if is_lazy(tensor):
                raise LearnerError(
                    "layout", f"{name} has no shape: the model never calls its layer"
                )
            if not tensor.dtype.is_floating_point:
                raise LearnerError(
                    "layout",
                    Message(
                        f"{name} is {tensor.dtype}",
                        "only floating-point weights can be mixed. Make it a buffer"
                        " (register_buffer)",
                    ),
                )
        if not any(tensor.numel() for tensor in tensors.values()):
            raise LearnerError("layout", "the model has no weights: there is nothing to train")
        return cls(
            tuple(
                Entry(name, tuple(tensor.shape), str(tensor.dtype).removeprefix("torch."))
                for name, tensor in tensors.items()
            ),
            parameters,
            fixed,
            _places(tensors, personal),
        )

    @property
    def has_buffers(self) -> bool:
        return self.parameters < len(self.entries)

    @cached_property
    def trained(self) -> int:
        """The number of values that are parameters, including the `fixed` ones."""
        return sum(entry.values for entry in self.entries[: self.parameters])

    @cached_property
    def dimension(self) -> int:
        return sum(entry.values for entry in self.entries)

    @property
    def shapes(self) -> list[tuple[str, tuple[int, ...]]]:
        """The tensors' names and shapes, in order."""
        return [(entry.name, entry.shape) for entry in self.entries]

    @property
    def names(self) -> tuple[str, ...]:
        """The tensors' names in the model's state_dict."""
        return self.own_names or tuple(entry.name for entry in self.entries)

    @property
    def digest(self) -> str:
        """The first 16 hex digits of the SHA-256 over names, shapes and dtypes."""
        text = json.dumps([[e.name, list(e.shape), e.dtype] for e in self.entries])
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    @property
    def text(self) -> str:
        """A description: '6 tensors, 9,098 values'."""
        count = len(self.entries)
        return f"{counted(count, 'tensor')}, {self.dimension:,} values"

    def flatten(self, model: nn.Module) -> Tensor:
        """A copy of the model's values: float32 [dimension] on the model's device."""
        tensors = self.tensors(model)
        flat = torch.empty(self.dimension, device=tensors[0].device)
        with torch.no_grad():
            for view, tensor in zip(self.parts(flat), tensors, strict=True):
                view.copy_(tensor)
        return flat

    def gather(self, tensors: Mapping[str, Tensor]) -> Tensor:
        """The vector, float32 [dimension], from the tensors of a state_dict."""
        return torch.cat([tensors[name].float().flatten() for name in self.names])

    def assign(self, model: nn.Module, vector: Tensor) -> None:
        """Copy `vector` (float32 [dimension]) into the model.

        Raises LearnerError (layout) for a wrong length or dtype, and then does not change the
        model.
        """
        if tuple(vector.shape) != (self.dimension,) or vector.dtype != torch.float32:
            raise LearnerError(
                "layout",
                f"a vector of {self.dimension} float32 values is needed, not "
                f"{vector.dtype} {tuple(vector.shape)}: the peers' models differ",
            )
        tensors = self.tensors(model)
        with torch.no_grad():
            for view, tensor in zip(self.parts(vector), tensors, strict=True):
                tensor.copy_(view)

    def parts(self, vector: Tensor) -> list[Tensor]:
        """Views of the vector, float32 [dimension], with the tensors' shapes."""
        pieces = torch.split(vector, [entry.values for entry in self.entries])
        return [piece.view(entry.shape) for piece, entry in zip(pieces, self.entries, strict=True)]

    def stacked(self, vectors: Tensor) -> dict[str, Tensor]:
        """Views of n vectors, float32 [n, dimension], by name: [n, …] each."""
        pieces = torch.split(vectors, [entry.values for entry in self.entries], dim=1)
        return {
            entry.name: piece.reshape(len(vectors), *entry.shape)
            for piece, entry in zip(pieces, self.entries, strict=True)
        }

    def frozen(self, model: nn.Module) -> Tensor | None:
        """Which values belong to parameters with requires_grad = False, bool [dimension]; None if
        there are none."""
        names = {entry.name for entry in self.entries}
        parameters = {name: weight for name, weight in model.named_parameters() if name in names}
        if all(parameter.requires_grad for parameter in parameters.values()):
            return None
        frozen = {name for name, p in parameters.items() if not p.requires_grad}
        flags = [entry.name in frozen for entry in self.entries]
        sizes = torch.tensor([entry.values for entry in self.entries])
        return torch.tensor(flags).repeat_interleave(sizes)

    def kept(self, model: nn.Module) -> dict[str, Tensor]:
        """Copies of the model's buffers that are not in the vector."""
        names = {entry.name for entry in self.entries}
        return {
            name: buffer.detach().clone()
            for name, buffer in model.named_buffers()
            if name not in names
        }

    def put_kept(self, model: nn.Module, kept: dict[str, Tensor]) -> None:
        """The inverse of `kept`. Raises LearnerError (checkpoint) for another model's buffers."""
        names = {entry.name for entry in self.entries}
        buffers = {name: b for name, b in model.named_buffers() if name not in names}
        if buffers.keys() != kept.keys() or any(
            kept[n].shape != b.shape for n, b in buffers.items()
        ):
            raise LearnerError("checkpoint", ANOTHER_MODEL)
        with torch.no_grad():
            for name, buffer in buffers.items():
                buffer.copy_(kept[name])

    def tensors(self, model: nn.Module) -> list[Tensor]:
        """The model's tensors in the layout's order. Raises LearnerError for another model."""
        named: dict[str, Tensor] = {**dict(model.named_parameters()), **dict(model.named_buffers())}
        candidates = [named.get(entry.name) for entry in self.entries]
        fitting = [
            tensor
            for tensor, entry in zip(candidates, self.entries, strict=True)
            if tensor is not None and tuple(tensor.shape) == entry.shape
        ]
        if len(fitting) != len(self.entries):
            raise LearnerError("layout", "the model does not have this layout's tensors")
        return fitting


def _places(tensors: Mapping[str, Tensor], chosen: Collection[str]) -> tuple[slice, ...]:
    """Return the slices of the `chosen` tensors in the vector of all `tensors`."""
    ends = itertools.accumulate(tensor.numel() for tensor in tensors.values())
    return tuple(
        slice(end - tensor.numel(), end)
        for end, (name, tensor) in zip(ends, tensors.items(), strict=True)
        if name in chosen and tensor.numel()
    )


def _averaged_buffers(model: nn.Module) -> dict[str, Tensor]:
    """Return the buffers that are statistics. A buffer with infinite values is a constant, such as
    an attention mask.
    """
    persistent = model.state_dict().keys()
    return {
        name: buffer
        for name, buffer in model.named_buffers()
        if name in persistent and buffer.dtype.is_floating_point and bool(buffer.isfinite().all())
    }
