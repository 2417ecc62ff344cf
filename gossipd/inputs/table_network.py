"""The layers of the built-in network `table`: linear([features, relu(linear(features))]).

The features are the inputs, plus some *bends* for each continuous input (a *number*). A bend is a
piecewise linear function of the number, as in Gorishniy et al., "On embeddings for numerical
features in tabular deep learning", NeurIPS 2022. There are two kinds. A *ramp* rises linearly over
one interval, and is constant outside it. A *hat* is a triangle: it peaks at one point, and is 0
from the neighbouring points on. Bends are computed batch by batch, so that a table in memory stays
as small as its inputs.

The numbers arrive standardized, so their unit is the column's `spread`, about one standard
deviation. Each kind of feature is multiplied by a scale. Under a weight penalty, a feature with a
larger scale is cheaper to use. So the model prefers the number itself, then the coarse ramps, and
then the fine hats. Exported models depend on the constants below, so these must never change.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor, nn

LIMIT = 5.0  # numbers are clamped to this many spreads from 0
SPAN = 3.75  # the width, in spreads, of the range around 0 that has bends
# The ramps and hats for each number.
RAMPS = 5
HATS = 24
NUMBER_SCALE = 1.3
RAMP_SCALE = 0.7
HAT_SCALE = 0.5
# The most bends for all numbers together. A table with very many numbers gets no hats, and with
# still more numbers no ramps either.
MAX_BENDS = 4096


def bends_of(numbers: int) -> tuple[int, int]:
    """Return how many ramps and hats each number gets, in a table with that many `numbers`."""
    ramps = RAMPS if numbers * RAMPS <= MAX_BENDS else 0
    hats = HATS if numbers * (RAMPS + HATS) <= MAX_BENDS else 0
    return ramps, hats


class Bends(nn.Module):
    """Maps inputs [..., i] to features [..., `features`]. The features are, in this order: the
    inputs that are not continuous, the numbers, their ramps, and their hats.
    """

    def __init__(self, inputs: int, numbers: Sequence[int]) -> None:
        """`inputs` counts all inputs, and `numbers` has the positions of the continuous ones."""
        super().__init__()
        self.ramps, self.hats = bends_of(len(numbers))
        self.features = inputs + len(numbers) * (self.ramps + self.hats)
        # These are plain attributes, not buffers: peers would average buffers, and exported files
        # would contain them.
        self._numbers = torch.tensor(numbers, dtype=torch.long)
        self._others = torch.tensor(sorted({*range(inputs)} - {*numbers}), dtype=torch.long)

    def forward(self, x: Tensor) -> Tensor:
        z = x.index_select(-1, self._numbers.to(x.device)).clamp(-LIMIT, LIMIT)
        ramps = _offsets(z, self.ramps).clamp(-0.5, 0.5).mul_(RAMP_SCALE)
        # HAT_SCALE · max(0, 1 − |offset|), in place: a copy takes as long as the arithmetic.
        hats = _offsets(z, self.hats).abs_().mul_(-HAT_SCALE).add_(HAT_SCALE).relu_()
        others = x.index_select(-1, self._others.to(x.device))
        return torch.cat([others, NUMBER_SCALE * z, ramps, hats], -1)


def _offsets(z: Tensor, count: int) -> Tensor:
    """Compute the offset of each number in z [..., m] from each of `count` points that are spread
    evenly over SPAN. The unit is the distance between two points. Returns [..., m * count].
    """
    points = torch.arange(count, dtype=z.dtype, device=z.device) - (count - 1) / 2
    return ((z * (count / SPAN))[..., None] - points).flatten(-2)


class Beside(nn.Module):
    """A hidden layer that appends its activations to its input: [..., f] → [..., f + units]."""

    def __init__(self, features: int, units: int) -> None:
        super().__init__()
        self.layer = nn.Linear(features, units)
        nn.init.normal_(self.layer.weight, std=features**-0.5)
        nn.init.zeros_(self.layer.bias)

    def forward(self, x: Tensor) -> Tensor:
        return self.joined(x, self.layer(x))

    @staticmethod
    def joined(x: Tensor, sums: Tensor) -> Tensor:
        """Concatenate the features `x` with the ReLU of `sums`, the linear layer's outputs."""
        return torch.cat([x, sums.relu().to(x.dtype)], -1)
