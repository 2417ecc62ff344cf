"""The weighted mean, the consensus distance, and checks of a round's input, on flat vectors.

Inputs may be read-only views of a network buffer and are never changed.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Protocol

import torch
from torch import Tensor

from learner.errors import LearnerError

SAMPLED_VALUES, BLOCK_VALUES = 1 << 16, 1 << 10
# Pieces of this size stay in the processor's cache, and PyTorch starts no threads for them, which
# would be slow if several learners share the cores.
PIECE_VALUES = 1 << 15


class Vector(Protocol):
    """A tensor [m], or anything else that can be read in pieces (`wire_format`)."""

    def __getitem__(self, part: slice) -> Tensor:
        """The values from part.start, a multiple of BLOCK_VALUES, to part.stop, as float32."""


def weighted_mean(
    own: Tensor, received: Tensor, own_weight: float, weights: Sequence[float]
) -> Tensor:
    """own_weight · own + Σ weights[i] · received[i]: a row of W @ X. A new float32 [d]."""
    mixed = own * own_weight
    if len(weights):
        mixed.addmv_(received.t(), torch.tensor(weights, dtype=mixed.dtype))
    return mixed


def weighted_sum(size: int, terms: Sequence[tuple[float, Vector]]) -> Tensor:
    """Σ weight · vector, float32 [size], in one pass over all vectors."""
    mixed = torch.empty(size)
    (first, own), others = terms[0], terms[1:]
    for start in range(0, size, PIECE_VALUES):
        part = slice(start, min(size, start + PIECE_VALUES))
        piece = mixed[part]
        torch.mul(own[part], first, out=piece)
        for weight, vector in others:
            piece.add_(vector[part], alpha=weight)
    return mixed


def exact_sum(vector: Tensor) -> float:
    """The sum of [m] in float64. In pieces, because PyTorch would convert all values at once, and
    on the CPU, because some devices have no float64."""
    pieces = torch.split(vector, PIECE_VALUES)
    return float(sum(piece.cpu().sum(dtype=torch.float64) for piece in pieces))


def stacked(vectors: Sequence[Vector], size: int) -> Tensor:
    """A copy of the vectors, float32 [n, size]."""
    rows = torch.empty(len(vectors), size)
    for row, vector in zip(rows, vectors, strict=True):
        row.copy_(vector[slice(0, size)])
    return rows


def consensus_distance(vectors: Sequence[Vector], size: int) -> float | None:
    """sqrt(mean ‖x_j − x̄‖²) / ‖x̄‖ of the first `size` values, in float64. Of large models only
    SAMPLED_VALUES are compared, in blocks at equal distances: all of them would take longer than to
    mix the models.

    None for a single vector, or if x̄ is zero and the ratio is undefined.
    """
    if len(vectors) < 2:
        return None
    models = torch.stack([_sample(vector, size) for vector in vectors]).double()
    mean = models.mean(0)
    mean_square = float(mean.square().sum())
    spread = float((models - mean).square().sum()) / len(models)
    return math.sqrt(spread / mean_square) if mean_square > 0 else None


def read(vector: Vector, part: slice) -> Tensor:
    """The values of any part of a vector."""
    start = part.start - part.start % BLOCK_VALUES
    return vector[slice(start, part.stop)][part.start - start :]


def _sample(x: Vector, size: int) -> Tensor:
    """At most SAMPLED_VALUES of a vector with `size` values."""
    if size <= SAMPLED_VALUES:
        return x[slice(0, size)]
    number = SAMPLED_VALUES // BLOCK_VALUES
    starts = (block * size // number // BLOCK_VALUES * BLOCK_VALUES for block in range(number))
    return torch.cat([x[slice(start, start + BLOCK_VALUES)] for start in starts])


def finite_rows(received: Tensor) -> list[bool]:
    """For each row of [n, m] whether all of its values are finite."""
    # Fast path: a sum with NaN or infinity is not finite.
    if math.isfinite(received.sum().item()):
        return [True] * len(received)
    return [bool(torch.isfinite(row).all()) for row in received]


def check_weights(own_weight: float, weights: Sequence[float], *, push: bool = False) -> None:
    """Raises LearnerError (job) unless the weights are ≥ 0 and sum to 1. With `push` they are
    push-sum weights: each is in [0, 1], the own one is above 0, and their sum is free."""
    if push:
        if not (0 < own_weight <= 1 and all(0 <= weight <= 1 for weight in weights)):
            raise LearnerError("job", f"shares must be in [0, 1], not {own_weight}, {weights}")
        return
    total = math.fsum([own_weight, *weights])
    # NaN fails both comparisons. Weights are doubles made by 1 / (1 + degree); 1e-6 is generous.
    if not (min([own_weight, *weights]) >= 0 and abs(total - 1) <= 1e-6):
        raise LearnerError("job", f"mixing weights must be ≥ 0 and sum to 1, not to {total}")
