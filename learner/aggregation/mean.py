"""The weighted mean of flat models, their norms and distance, and checks of a round's input.

Inputs may be read-only views of a network buffer, and are never changed.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from typing import Any

import numpy
import torch
from numpy.typing import NDArray
from torch import Tensor

from learner.aggregation.pieces import PIECE_VALUES, Vector, map_pieces, pieces, read
from learner.errors import LearnerError
from learner.kernels.blocks import CHUNK_VALUES
from learner.kernels.threads import in_threads, one_thread

# The consensus distance reads at most SAMPLED_VALUES of a model, in blocks of BLOCK_VALUES.
SAMPLED_VALUES = 1 << 16
BLOCK_VALUES = 1 << 10
# It compares this many at a time, as float64 in numpy. For so few, numpy reuses freed memory, and
# BLAS starts no threads.
COMPARED_VALUES = 1 << 13
# A `Vector` that is no tensor decodes a message as it is read. Up to this length, one read of all
# its values is faster than a read of each sampled block.
DECODED_VALUES = 1 << 19


def weighted_mean(
    own: Tensor, received: Tensor, own_weight: float, weights: Sequence[float]
) -> Tensor:
    """own_weight · own + Σ weights[i] · received[i], a new float32 [d]. `received` is [n, d]."""
    mixed = own * own_weight
    if len(weights):
        mixed.addmv_(received.t(), torch.tensor(weights, dtype=mixed.dtype))
    return mixed


def exact_sum(vector: Tensor) -> float:
    """Sum a vector in float64. This works in pieces, because PyTorch would convert all values at
    once, and on the CPU, because some devices have no float64.
    """

    def sum_piece(part: slice) -> float:
        return vector[part].cpu().sum(dtype=torch.float64).item()

    # The worker threads must not use an accelerator.
    with nullcontext() if vector.is_cpu else one_thread():
        return float(sum(map_pieces(sum_piece, len(vector))))


def norm_of(vectors: Vector, size: int, *, peers: int = 1) -> Tensor:
    """Return the Euclidean norm of each peer's first `size` values, [n, 1]."""
    if not size:
        return torch.zeros(peers, 1)
    return joined_norm(map_pieces(lambda part: row_norms(read(vectors, part)), size, peers=peers))


def row_norms(rows: Tensor) -> Tensor:
    """Return the Euclidean norms of [n, k], as [n, 1]."""
    norms: Tensor = torch.linalg.vector_norm(rows, dim=1, keepdim=True)
    return norms


def joined_norm(norms: Sequence[Tensor]) -> Tensor:
    """Return the norms of whole vectors, from the `row_norms` of their pieces."""
    return row_norms(torch.cat(list(norms), 1))


def consensus_distance(vectors: Sequence[Vector], size: int) -> float | None:
    """Compute sqrt(mean ‖x_j − x̄‖²) / ‖x̄‖ over the first `size` values of the vectors, in
    float64. Return None for a single vector, or if x̄ is zero.

    Of a large model, only evenly spaced blocks are compared. Comparing all values would take longer
    than averaging the models.
    """
    if len(vectors) < 2:
        return None
    # A variance is a mean square minus a squared mean. For close models these two are nearly equal,
    # and the subtraction would lose all digits. So work with differences from the first vector x_0.
    count = len(vectors)
    spread = 0.0  # mean ‖x_j − x̄‖², computed as mean ‖x_j − x_0‖² − ‖x̄ − x_0‖²
    mean_square = 0.0  # ‖x̄‖²
    with numpy.errstate(all="ignore"):
        for piece, *others in zip(*(_sample(vector, size) for vector in vectors), strict=True):
            first = piece.astype(numpy.float64)
            mean = numpy.zeros(len(piece))
            for other in others:
                apart = other - first
                spread += float(apart @ apart) / count
                mean += apart
            mean /= count  # now x̄ − x_0
            spread -= float(mean @ mean)
            mean += first  # now x̄
            mean_square += float(mean @ mean)
    return math.sqrt(spread / mean_square) if mean_square > 0 else None


def _sample(x: Vector, size: int) -> Iterable[NDArray[Any]]:
    """At most SAMPLED_VALUES of a vector with `size` values, in pieces of COMPARED_VALUES."""
    if size <= SAMPLED_VALUES:
        values = x[slice(0, size)].numpy()
        return (values[at : at + COMPARED_VALUES] for at in range(0, size, COMPARED_VALUES))
    block_count = SAMPLED_VALUES // BLOCK_VALUES
    # `blocks` has the indices of the sampled blocks. A row of `by_piece` has those of one piece.
    blocks = numpy.arange(block_count) * size // block_count // BLOCK_VALUES
    by_piece = blocks.reshape(-1, COMPARED_VALUES // BLOCK_VALUES)
    if isinstance(x, Tensor) or size <= DECODED_VALUES:
        whole = x[slice(0, size - size % BLOCK_VALUES)].numpy().reshape(-1, BLOCK_VALUES)
        return (whole[piece].ravel() for piece in by_piece)
    return (
        torch.cat([x[slice(at, at + BLOCK_VALUES)] for at in starts]).numpy()
        for starts in (by_piece * BLOCK_VALUES).tolist()
    )


def finite_rows(received: Tensor) -> list[bool]:
    """For each row of [n, m] whether all of its values are finite."""
    # Fast path: if the sum is finite, so is every value.
    if math.isfinite(_rough_sum(received)):
        return [True] * received.shape[0]
    return [bool(torch.isfinite(row).all()) for row in received]


def _rough_sum(values: Tensor) -> float:
    """Sum [n, m] quickly, for a test of finiteness. Large tensors use numpy: PyTorch would wake
    its threads, which then spin for longer than the sum takes."""
    is_large = values.numel() > PIECE_VALUES
    if is_large and values.device.type == "cpu" and values.dtype == torch.float32:
        array = values.detach().numpy()
        chunks = [array[:, part] for part in pieces(0, array.shape[1], CHUNK_VALUES)]
        return sum(in_threads(lambda chunk: float(numpy.einsum("ij->", chunk)), chunks))
    return values.sum().item()


def check_weights(own_weight: float, weights: Sequence[float], *, push: bool = False) -> None:
    """Raise LearnerError (job) unless the weights are ≥ 0 and sum to 1. If `push` is true, they are
    push-sum weights: each is in [0, 1], `own_weight` is above 0, and their sum may be anything.
    """
    if push:
        if not (0 < own_weight <= 1 and all(0 <= weight <= 1 for weight in weights)):
            raise LearnerError("job", f"shares must be in [0, 1], not {own_weight}, {weights}")
        return
    total = math.fsum([own_weight, *weights])
    # Written with `not`, so that NaN fails too. 1e-6 is far above the rounding error of doubles.
    if not (min([own_weight, *weights]) >= 0 and abs(total - 1) <= 1e-6):
        raise LearnerError("job", f"mixing weights must be ≥ 0 and sum to 1, not to {total}")
