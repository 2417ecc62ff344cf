"""Reads and writes weights that are subclasses of Tensor, such as torchao's quantized ones.

A *wrapper* is a subclass that looks like a float tensor, but keeps its values in other tensors. It
supports only the operations that its library needs. So gossipd computes with a plain copy, one
tensor at a time, and writes the result back with `copy_`. For a DTensor, pass these functions a
local shard or the gathered tensor.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

from gossipd.script.protocol import Refused

if TYPE_CHECKING:
    from torch import Tensor

# What libraries raise for an operation that their wrapper lacks.
UNSUPPORTED = (RuntimeError, TypeError, AttributeError, AssertionError, ValueError)
CANNOT = (
    "gossipd cannot {} the values of a {}. Use ordinary tensors for the weights that you train, and"
    " list a frozen one in personal=[…]"
)


def is_wrapper(tensor: Tensor) -> bool:
    """Whether the tensor's class implements the operations itself."""
    import torch

    return type(tensor).__torch_dispatch__ is not torch.Tensor.__torch_dispatch__


def is_quantized(tensor: Tensor) -> bool:
    """Whether it is a wrapper that keeps its values in 8 bits or less, or in packed integers."""
    return any(
        inner.element_size() == 1 or not inner.is_floating_point() or is_quantized(inner)
        for inner in _inner_tensors(tensor)
    )


def plain(tensor: Tensor) -> Tensor:
    """Return the values as a `torch.Tensor`, which is a copy only for a wrapper. Raises Refused."""
    import torch

    if not is_wrapper(tensor):
        values = tensor.detach()
        return values if type(values) is torch.Tensor else values.as_subclass(torch.Tensor)
    # Libraries differ in how a wrapper can be read. Use the first way that gives a plain tensor.
    wrapper: Any = tensor
    for read in (
        lambda: torch.empty(tensor.shape, dtype=tensor.dtype, device=tensor.device).copy_(tensor),
        lambda: wrapper.dequantize(),
        lambda: wrapper.get_original_weight(),  # torchao's NF4
    ):
        with contextlib.suppress(*UNSUPPORTED), torch.no_grad():
            if not is_wrapper(values := read()):
                return plain(values).to(tensor.dtype)
    raise Refused(CANNOT.format("read", type(tensor).__name__))


def comparable(tensor: Tensor) -> Tensor:
    """Return a plain tensor to hash: the values, or the bytes of a wrapper that only its own
    kernels can read. Raises Refused."""
    import torch

    try:
        return plain(tensor)
    except Refused:
        if not (parts := _inner_tensors(tensor)):
            raise
    return torch.cat([comparable(part).contiguous().flatten().view(torch.uint8) for part in parts])


def assign(tensor: Tensor, values: Tensor) -> None:
    """Copy plain values into a detached tensor. Raises Refused."""
    if not is_wrapper(tensor):
        tensor.copy_(values)
    # Equal values are not written, because the wrapper would round them again.
    elif not plain(tensor).equal(values := values.to(tensor.dtype)):
        try:
            tensor.copy_(values)
        except UNSUPPORTED as error:
            raise Refused(CANNOT.format("write", type(tensor).__name__)) from error


def add_to(tensor: Tensor, values: Tensor, *, alpha: float = 1) -> None:
    """Add `alpha` times plain values to a detached tensor. Raises Refused."""
    if is_wrapper(tensor):
        assign(tensor, plain(tensor).add(values, alpha=alpha))
    else:
        tensor.add_(values, alpha=alpha)


def _inner_tensors(tensor: Tensor) -> list[Tensor]:
    import torch

    names = tensor.__tensor_flatten__()[0] if hasattr(tensor, "__tensor_flatten__") else []
    return [inner for name in names if isinstance(inner := getattr(tensor, name), torch.Tensor)]
