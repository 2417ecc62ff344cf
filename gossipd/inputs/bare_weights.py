"""Loads an exported model without facts, as releases up to protocol version 12 wrote it.

The built-in networks (linear, mlp, cnn) are recognised by the names and shapes of their tensors.
The shape of an input is taken from the records that the caller passes. Records get the first
version of the preparation (AS_STORED), as in those releases.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from gossipd.inputs.model_file import Model
from gossipd.inputs.preparation import AS_STORED

WEIGHTS_ONLY = "this file has only weights"
# The indices of the two convolutions and the two linear layers in the network `cnn`.
CNN_LAYERS = [0, 2, 6, 8]
CNN_LAYERS_WITH_DROPOUT = [0, 2, 7, 10]


class BareModel(Model):
    """A model whose `facts` are guessed from its tensors.

    If a built-in network has several outputs, they are assumed to be classes. To correct that, set
    `facts["target"]` to "value" or "labels".
    """

    def __init__(self, tensors: dict[str, Tensor]) -> None:
        facts = {"model": {"name": "", "options": {}}, "preparation": AS_STORED}
        super().__init__(facts | _guess_facts(tensors), tensors)
        self.facts: dict[str, Any]

    def inputs(self, given: Any) -> Tensor:
        """Convert one record to the network's input; see `Model.inputs`.

        Raises ValueError for a table's row unless `facts["inputs"]` has the names of the columns,
        and for a picture unless `facts["images"]` has its size.
        """
        is_picture = isinstance(given, str | Path) or hasattr(given, "convert")
        if is_picture or isinstance(given, Mapping):
            if ("images" if is_picture else "inputs") not in self.facts:
                raise ValueError(f"{WEIGHTS_ONLY}: give an array like those of the training data")
            return super().inputs(given)
        x = given if isinstance(given, Tensor) else torch.from_numpy(numpy.array(given))
        x = x.float() / 255 if x.dtype == torch.uint8 else x.float()
        x = x[None] if x.ndim == 2 else x  # a grey picture gets a dimension for its channel
        self.take_shape(tuple(x.shape))
        return x[None]

    def take_shape(self, shape: tuple[int, ...]) -> None:
        """Set the shape of the inputs. Raises ValueError if the weights cannot take it."""
        known = self.facts.get("shape")
        is_flat = self.facts["model"]["name"] in ("linear", "mlp")
        if is_flat and known and math.prod(shape) != math.prod(known):
            raise ValueError(f"the model needs {math.prod(known)} values a record, not {shape}")
        if self.facts["model"]["name"] == "cnn" and known != shape:
            self._network = None  # its last layers depend on the shape
        self.facts["shape"] = shape

    def predict(self, given: Any) -> dict[str, float]:
        """Return the model's answer for one record."""
        x = self.inputs(given)
        with torch.no_grad():
            return self.answer(self.network()(x))

    def _maker(self, factory: Any) -> Any:
        """Return the function with which `Model.network` builds the network."""
        if "outputs" not in self.facts:  # no built-in network was recognised
            raise ValueError(f"{WEIGHTS_ONLY}: give their module, model.network(module)")
        return super()._maker(factory)


def _guess_facts(tensors: Mapping[str, Tensor]) -> dict[str, Any]:
    """Guess the facts of a built-in network from its tensors; {} if they fit none."""
    layers = (name.removesuffix(".weight") for name in tensors)
    # The built-in networks are `nn.Sequential`s, so their tensors have names such as "1.weight".
    layer_indices = sorted({int(layer) for layer in layers if layer.isdecimal()})
    if not layer_indices or tensors.keys() != {
        f"{p}.{kind}" for p in layer_indices for kind in ("weight", "bias")
    }:
        return {}
    shapes = [tuple(tensors[f"{place}.weight"].shape) for place in layer_indices]
    dimensions = [len(shape) for shape in shapes]
    gaps = {b - a for a, b in itertools.pairwise(layer_indices)}
    if not all(math.prod(shape) for shape in shapes):
        return {}
    # In `linear` and `mlp`, index 0 is Flatten. Linear layers are 2 indices apart, or 3 with
    # dropout. Dropout is rebuilt only to give the later layers their indices, so any probability
    # above 0 will do.
    if layer_indices[0] == 1 and set(dimensions) == {2} and gaps in (set(), {2}, {3}):
        facts = _linear_or_mlp_facts(shapes, has_dropout=3 in gaps)
    elif layer_indices in (CNN_LAYERS, CNN_LAYERS_WITH_DROPOUT) and dimensions == [4, 4, 2, 2]:
        facts = _cnn_facts(shapes, has_dropout=layer_indices == CNN_LAYERS_WITH_DROPOUT)
    else:
        return {}
    outputs = shapes[-1][0]
    return facts | {"outputs": outputs, "target": "class" if outputs > 1 else "value"}


def _linear_or_mlp_facts(shapes: list[tuple[int, ...]], *, has_dropout: bool) -> dict[str, Any]:
    """Describe a network of linear layers, whose weights have the `shapes` [outputs, inputs]."""
    options = {
        "hidden": [shape[0] for shape in shapes[:-1]],
        "dropout": 0.5 if has_dropout else 0.0,
    }
    is_mlp = len(shapes) > 1
    model = {"name": "mlp", "options": options} if is_mlp else {"name": "linear", "options": {}}
    inputs = shapes[0][1]
    facts: dict[str, Any] = {"model": model, "shape": (inputs,)}
    # If the number of inputs is 3·side², assume square colour pictures.
    side = math.isqrt(inputs // 3)
    if 3 * side**2 == inputs:
        facts["images"] = {"size": side}
    return facts


def _cnn_facts(shapes: list[tuple[int, ...]], *, has_dropout: bool) -> dict[str, Any]:
    """Describe the network `cnn` from the `shapes` of its four weights, for square pictures."""
    first, second, hidden, _ = (shape[0] for shape in shapes)
    options = {
        "channels": [first, second],
        "hidden": hidden,
        "dropout": 0.5 if has_dropout else 0.0,
    }
    # The first linear layer gets `second` channels of pooled pixels. The pooling has halved the
    # side, and the convolutions have removed 4 pixels. The true side may be one pixel longer.
    pooled_side = math.isqrt(shapes[2][1] // second)
    side = 2 * pooled_side + 4
    return {"model": {"name": "cnn", "options": options}, "shape": (shapes[0][1], side, side)}
