"""*Adapters* are small trained additions to the frozen weights of a pretrained model (LoRA).

The export of such a model has only the adapters. This module adds them to the weights again.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import torch
from torch import Tensor, nn

from gossipd.bases.bodies import Body

RANK = 4
ORIGINALS = "parametrizations.weight."  # the tensors of a parametrized weight, in its layer


class LowRank(nn.Module):
    """W + BA in place of the weight W [out, …], with B [out, r] and A [r, …] (Hu et al., "LoRA",
    ICLR 2022, section 4.1). B is 0 at first, so the model begins as it was."""

    def __init__(self, weight: Tensor) -> None:
        super().__init__()
        rest = weight[0].numel()
        rank = min(RANK, len(weight), rest)
        self.a = nn.Parameter(torch.randn(rank, rest) / math.sqrt(rest))
        self.b = nn.Parameter(torch.zeros(len(weight), rank))

    def forward(self, weight: Tensor) -> Tensor:
        return weight + (self.b @ self.a).view_as(weight)

    def right_inverse(self, weight: Tensor) -> Tensor:
        """The original weight that gives this one."""
        return weight - (self.b @ self.a).view_as(weight)


def with_adapters(
    module: nn.Module, body: Body, tensors: Mapping[str, Tensor]
) -> dict[str, Tensor]:
    """Return an export's tensors as a state_dict of the module: the weights of the base's `body`,
    plus what the adapters add to them. Raises ValueError if they do not fit."""
    state = {name: tensor for name, tensor in tensors.items() if ORIGINALS not in name}
    bodies = [f"{name}." for name, layer in module.named_modules() if isinstance(layer, Body)]
    base_weights = {
        place + name: tensor for place in bodies for name, tensor in body.state_dict().items()
    }
    for place in {name.partition(ORIGINALS)[0] for name in tensors.keys() - state}:
        try:
            a, b = (tensors[f"{place}{ORIGINALS}0.{part}"] for part in "ab")
            weight = base_weights[f"{place}weight"]
            state[f"{place}weight"] = weight + (b @ a).view_as(weight)
        except (KeyError, RuntimeError):
            raise ValueError(f"the adapter of {place!r:.80} does not fit the base") from None
    return base_weights | state
