"""Finds the head of a model, for a job that trains only the head or keeps it personal.

The order in which a model's code assigns its layers does not show the head, so a forward pass is
traced. The head is the last layer with a weight matrix on each path to the outputs, and the weights
that follow it, such as a norm or a temperature. For example, in Linear → ReLU → Linear → LayerNorm,
it is the second Linear and the LayerNorm.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakIdKeyDictionary

# In these element-wise operations, a weight with several dimensions is a bias or a scale, and does
# not count as a layer's matrix.
BY_ELEMENT = ("add", "sub", "mul", "div", "true_divide")


@dataclass(frozen=True, slots=True)
class Origin:
    """How a tensor was computed."""

    has_inputs: bool  # whether it depends on the model's inputs, and not only on weights
    # The last weight matrix that was applied, and the weights after it.
    weights: frozenset[str] = frozenset()
    has_matrix: bool = False  # whether `weights` contains a matrix


class _Watch(TorchFunctionMode):
    """Notes the Origin of every tensor that is computed. While this mode is active, PyTorch calls
    `__torch_function__` in place of each tensor operation.
    """

    def __init__(self, model: nn.Module, x: Tensor) -> None:
        super().__init__()
        # The Origins, by the tensors' identities. A parameter with several dimensions is a matrix.
        self.origins: Any = WeakIdKeyDictionary()
        self.origins[x] = Origin(has_inputs=True)
        for name, weight in model.named_parameters():
            self.origins[weight] = Origin(False, frozenset([name]), weight.dim() > 1)

    def __torch_function__(
        self, func: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Any = None
    ) -> Any:
        """Run one operation, and derive the Origin of its results from those of its arguments."""
        result = func(*args, **(kwargs or {}))
        argument_origins = [
            self.origins[tensor] for tensor in _tensors([args, kwargs]) if tensor in self.origins
        ]
        # If this operation applies a weight matrix, the head begins anew here: the weights of
        # earlier layers are forgotten. Any other operation passes on the weights of all its
        # arguments. An argument that does not depend on the inputs is a weight, or is computed from
        # weights.
        passed_on = [source for source in argument_origins if not source.has_inputs]
        is_by_element = getattr(func, "__name__", "").strip("_") in BY_ELEMENT
        if is_by_element or not any(source.has_matrix for source in passed_on):
            passed_on = argument_origins
        origin = Origin(
            any(source.has_inputs for source in argument_origins),
            frozenset().union(*(source.weights for source in passed_on)),
            any(source.has_matrix for source in passed_on),
        )
        # `tensor[i] = value` returns nothing, and changes its first argument. A parameter always
        # keeps the Origin that it got at the start.
        for computed in _tensors(args[0] if func is Tensor.__setitem__ else result):
            if not isinstance(computed, nn.Parameter):
                self.origins[computed] = origin
        return result


def _tensors(nested: Any) -> Iterator[Tensor]:
    """Yield all tensors in nested lists, tuples and dictionaries."""
    if isinstance(nested, Tensor):
        yield nested
    elif isinstance(nested, list | tuple | Mapping):
        for element in nested.values() if isinstance(nested, Mapping) else nested:
            yield from _tensors(element)


def head_of(model: nn.Module, x: Tensor) -> frozenset[str]:
    """Return the names of the head's parameters, by running the model on the inputs x [n, …]. The
    result is empty if the forward pass cannot be traced, as in TorchScript. The model is left in
    evaluation mode.
    """
    model.eval()
    watch = _Watch(model, x)
    with torch.no_grad(), watch:
        outputs = model(x)
    head: frozenset[str] = watch.origins.get(outputs, Origin(has_inputs=True)).weights
    return head
