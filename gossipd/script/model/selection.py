"""Selects the tensors of a torch module that peers exchange, and describes the rest for exports.

By default, these are the trained parameters and the floating-point buffers of the state_dict. The
script's declarations add some, and take others out.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from gossipd.script.model.names import by_unwrapped_name, unwrapped_name
from gossipd.script.model.pruning import mask_names
from gossipd.script.subclasses import is_quantized, is_wrapper, plain

if TYPE_CHECKING:
    import torch

StateExtras = dict[str, dict[str, Any]]
"""What a state_dict has besides the exchanged tensors. It has these keys:
- `tied`: maps each further name of a tied tensor to the tensor's first name;
- `constants`: the dtype and the values of each small buffer that is not exchanged, such as
  BatchNorm's counters;
- `integers`, if there are any: the dtype of each exchanged tensor that has no floats.
"""
# Constant buffers go to the daemon as JSON, only for exports. Those with more values are left out.
MAX_CONSTANT_VALUES = 4096
ORDINARY_DTYPES = (
    *("float64", "float32", "float16", "bfloat16", "bool"),
    *(f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)),
)
# Up to here, a float32 mean of equal integers rounds to that integer in spite of its noisy bits.
MAX_INTEGER = 1 << 20


@dataclass(frozen=True)
class Roles:
    """The ids of the tensors that a script has declared (`gossipd.script.model.declarations`)."""

    shared: Container[int] = ()  # the frozen parameters among them are exchanged as buffers
    fixed: Container[int] = ()  # further tensors that are exchanged as buffers
    personal: Container[int] = ()  # never exchanged


UNDECLARED = Roles()


@dataclass(frozen=True)
class Selection:
    """The exchanged tensors, by their names without wrappers. `attributes` has the path in the
    model of each buffer that is a plain attribute."""

    parameters: dict[str, torch.Tensor]
    buffers: dict[str, torch.Tensor]
    attributes: dict[str, str]
    state_extras: StateExtras


def select(model: torch.nn.Module, roles: Roles) -> Selection:
    """Raises Refused if two tensors have the same name."""
    parameters = by_unwrapped_name(model, without(_trained_parameters(model), roles.personal))
    attributes = _fixed(_plain_attributes(model), roles.fixed)
    buffers = by_unwrapped_name(
        model,
        [
            *without(averaged_buffers(model), roles.personal),
            *_shared_frozen_parameters(model, roles.shared),
            *_fixed([*model.named_parameters(), *model.named_buffers()], roles.fixed),
            *attributes,
        ],
    )
    paths = {unwrapped_name(model, path): path for path, _ in attributes}
    extras = _state_extras(model, parameters | buffers, roles.personal)
    return Selection(parameters, buffers, paths, extras)


def _trained_parameters(model: torch.nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    return ((name, weight) for name, weight in model.named_parameters() if weight.requires_grad)


def _shared_frozen_parameters(
    model: torch.nn.Module, shared: Container[int]
) -> Iterator[tuple[str, torch.Tensor]]:
    for name, weight in model.named_parameters():
        if not weight.requires_grad and id(weight) in shared and weight.is_floating_point():
            yield name, weight


def _plain_attributes(model: torch.nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    import torch

    for path, layer in model.named_modules():
        for name, value in vars(layer).items():
            if isinstance(value, torch.Tensor):
                yield f"{path}.{name}".lstrip("."), value


def without(
    tensors: Iterable[tuple[str, torch.Tensor]], ids: Container[int]
) -> list[tuple[str, torch.Tensor]]:
    return [(name, tensor) for name, tensor in tensors if id(tensor) not in ids]


def _fixed(
    tensors: Iterable[tuple[str, torch.Tensor]], ids: Container[int]
) -> list[tuple[str, torch.Tensor]]:
    """Select the tensors with these ids whose values the float32 vector can carry."""
    return [(name, tensor) for name, tensor in tensors if id(tensor) in ids and _fits(tensor)]


def _fits(tensor: torch.Tensor) -> bool:
    if not is_ordinary(tensor) or is_wrapper(tensor):
        return False
    if tensor.is_floating_point():
        return is_finite(tensor)
    return bool((tensor.float().abs() <= MAX_INTEGER).all())


def averaged_buffers(model: torch.nn.Module) -> Iterator[tuple[str, torch.Tensor]]:
    """Yield the floating-point buffers of the state_dict, such as BatchNorm's statistics. Three
    kinds are taken for constants and left out: those with infinite values (attention masks), sparse
    ones, and quantized weights of 8 bits or less.
    """
    persistent = model.state_dict().keys()
    for name, buffer in model.named_buffers():
        is_float = buffer.dtype.is_floating_point and is_ordinary(buffer)
        if name in persistent and is_float and not is_quantized(buffer) and is_finite(buffer):
            yield name, buffer


def is_finite(tensor: torch.Tensor) -> bool:
    values = tensor if hasattr(tensor, "to_local") else plain(tensor)
    return bool(values.isfinite().all())


def is_ordinary(tensor: torch.Tensor) -> bool:
    """Whether a tensor is dense, with real numbers that torch computes with."""
    import torch

    return (
        tensor.layout == torch.strided
        and str(tensor.dtype).removeprefix("torch.") in ORDINARY_DTYPES
    )


def _state_extras(
    model: torch.nn.Module, exchanged: Mapping[str, torch.Tensor], personal: Container[int]
) -> StateExtras:
    first_names = {id(tensor): name for name, tensor in exchanged.items()}
    buffers = {
        id(buffer)
        for buffer in model.buffers()
        if buffer.numel() <= MAX_CONSTANT_VALUES and is_ordinary(buffer) and not is_wrapper(buffer)
    }
    # Personal statistics are no constants: an export would have their values from before training.
    buffers -= {id(buffer) for _, buffer in averaged_buffers(model) if id(buffer) in personal}
    extras: StateExtras = {"tied": {}, "constants": {}}
    masks = set(mask_names(exchanged, exchanged))
    for name, tensor in exchanged.items():
        if not tensor.is_floating_point() or name in masks:
            extras.setdefault("integers", {})[name] = str(tensor.dtype).removeprefix("torch.")
    for name, tensor in model.state_dict(keep_vars=True).items():
        unwrapped = unwrapped_name(model, name)
        if id(tensor) in first_names:
            if unwrapped not in exchanged:
                extras["tied"][unwrapped] = first_names[id(tensor)]
        elif id(tensor) in buffers:
            dtype = str(tensor.dtype).removeprefix("torch.")
            extras["constants"][unwrapped] = [dtype, tensor.tolist()]
    return extras
