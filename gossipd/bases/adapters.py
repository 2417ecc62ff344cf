"""LoRA adapters on the frozen body of a base.

An exported file has the adapters, but not the base's weights. `with_adapters` rebuilds the full
weights from both.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import torch
from torch import Tensor, nn

from gossipd.bases.bodies import Body

RANK = 4
# In a state_dict, the layer "body.fc" has its adapter under "body.fc.parametrizations.weight.0.a"
# and "….b".
ORIGINALS = "parametrizations.weight."


class LowRank(nn.Module):
    """A parametrization that uses W + BA in place of the weight W [out, …], with B [out, r] and A
    [r, …] (Hu et al., "LoRA", ICLR 2022, section 4.1). B starts at 0, so the model is unchanged at
    first.
    """

    def __init__(self, weight: Tensor) -> None:
        super().__init__()
        values_per_output = weight[0].numel()
        rank = min(RANK, len(weight), values_per_output)
        self.a = nn.Parameter(torch.randn(rank, values_per_output) / math.sqrt(values_per_output))
        self.b = nn.Parameter(torch.zeros(len(weight), rank))

    def forward(self, weight: Tensor) -> Tensor:
        return weight + (self.b @ self.a).view_as(weight)

    def right_inverse(self, weight: Tensor) -> Tensor:
        """Return the W for which W + BA equals `weight`."""
        return weight - (self.b @ self.a).view_as(weight)


def with_adapters(
    module: nn.Module, body: Body, tensors: Mapping[str, Tensor]
) -> dict[str, Tensor]:
    """Return a full state_dict for `module`: the weights of the base's `body`, plus the product BA
    of each adapter in the exported `tensors`. Raises ValueError if an adapter does not fit.
    """
    # Tensors that belong to no adapter, such as the head's, are used as they are.
    state = {name: tensor for name, tensor in tensors.items() if ORIGINALS not in name}
    # Name the base's weights as `module` does, once for each place at which it has a Body.
    body_prefixes = [
        f"{name}." for name, layer in module.named_modules() if isinstance(layer, Body)
    ]
    base_weights = {
        place + name: tensor
        for place in body_prefixes
        for name, tensor in body.state_dict().items()
    }
    for layer_prefix in {name.partition(ORIGINALS)[0] for name in tensors.keys() - state}:
        try:
            a, b = (tensors[f"{layer_prefix}{ORIGINALS}0.{part}"] for part in "ab")
            weight = base_weights[f"{layer_prefix}weight"]
            state[f"{layer_prefix}weight"] = weight + (b @ a).view_as(weight)
        except (KeyError, RuntimeError):
            raise ValueError(f"the adapter of {layer_prefix!r:.80} does not fit the base") from None
    return base_weights | state
