"""The layers of the network `table`: outputs = linear([features, relu(linear(features))]).

The features are the inputs, and for each number some *bends*: piecewise linear functions of it, as
in Gorishniy et al., "On embeddings for numerical features in tabular deep learning", NeurIPS 2022.
A bend is a *ramp* (a step with a slope) or a *hat* (1 at one place, 0 at the next ones). They are
computed here, batch by batch, so that a table in memory stays as small as its inputs.

A feature's scale says how much a penalty lets it count: most the number itself, then coarse bends,
then fine ones. The constants are part of what an exported model means, and must not change.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor, nn

LIMIT = 5.0  # spreads from the typical number
SPAN = 3.75  # the spreads around the typical number that have bends
RAMPS = 5
HATS = 24
NUMBER_SCALE = 1.3
RAMP_SCALE = 0.7
HAT_SCALE = 0.5
# The limit for all numbers together. A table with very many gets no hats, and then no ramps.
MAX_BENDS = 4096


def bends_of(numbers: int) -> tuple[int, int]:
    """How many ramps and hats each of so many numbers gets."""
    ramps = RAMPS if numbers * RAMPS <= MAX_BENDS else 0
    hats = HATS if numbers * (RAMPS + HATS) <= MAX_BENDS else 0
    return ramps, hats


class Bends(nn.Module):
    """Inputs [..., i] to features [..., `features`]: the inputs that are no numbers, the numbers,
    their ramps (steps with a slope), and their hats (1 at one place, 0 at the next ones)."""

    def __init__(self, inputs: int, numbers: Sequence[int]) -> None:
        """`numbers`: the positions of the inputs that are continuous."""
        super().__init__()
        self.ramps, self.hats = bends_of(len(numbers))
        self.features = inputs + len(numbers) * (self.ramps + self.hats)
        # No buffers: peers would mix them, and files would have them.
        self._numbers = torch.tensor(numbers, dtype=torch.long)
        self._others = torch.tensor(sorted({*range(inputs)} - {*numbers}), dtype=torch.long)

    def forward(self, x: Tensor) -> Tensor:
        z = x.index_select(-1, self._numbers.to(x.device)).clamp(-LIMIT, LIMIT)
        # In place: a copy of the hats takes as long as their arithmetic.
        ramps = _offsets(z, self.ramps).clamp(-0.5, 0.5).mul_(RAMP_SCALE)
        hats = _offsets(z, self.hats).abs_().mul_(-HAT_SCALE).add_(HAT_SCALE).relu_()
        others = x.index_select(-1, self._others.to(x.device))
        return torch.cat([others, NUMBER_SCALE * z, ramps, hats], -1)


def _offsets(z: Tensor, count: int) -> Tensor:
    """How far each of the numbers z [..., m] is from each of `count` places that share the SPAN
    evenly, in distances between two places: [..., m * count]."""
    places = torch.arange(count, dtype=z.dtype, device=z.device) - (count - 1) / 2
    return ((z * (count / SPAN))[..., None] - places).flatten(-2)


class Beside(nn.Module):
    """Features [..., f] to the same with a hidden layer's units beside them, [..., f + units]."""

    def __init__(self, features: int, units: int) -> None:
        super().__init__()
        self.layer = nn.Linear(features, units)
        nn.init.normal_(self.layer.weight, std=features**-0.5)
        nn.init.zeros_(self.layer.bias)

    def forward(self, x: Tensor) -> Tensor:
        return self.joined(x, self.layer(x))

    @staticmethod
    def joined(x: Tensor, sums: Tensor) -> Tensor:
        """The output for the features x and the layer's outputs."""
        return torch.cat([x, sums.relu().to(x.dtype)], -1)
