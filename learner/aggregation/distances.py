"""Distances between the rows x_i of a matrix [n, d], and linear combinations of these rows.

Most rules work with combinations y = Σ w_i x_i with Σ w_i = 1. All distances to y follow from the
rows' inner products, [n, n] numbers, which take one pass over the vectors:

    ‖x_i − y‖² = P_ii − 2 (P w)_i + wᵀ P w,   P_ij = ⟨x_i − r, x_j − r⟩ for any point r.

Rules kept here:
- r, the *reference*, is a row near the centre of the others, because distances much smaller than
  ‖x_i − r‖ are lost in rounding errors;
- the vectors are read in chunks of columns; extra memory is [n, CHUNK_COLUMNS] doubles;
- chunks are processed in one thread. torch's threads wait for each other after each small
  operation, which is very slow if another process uses the cores too.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from learner.kernels.threads import one_thread

# 20 rows of 2**12 doubles are 640 KiB, which fit into the L2 cache.
CHUNK_COLUMNS = 1 << 12
# The columns in a chunk of `norms` and `exact_norm`: 20 rows of float32 are 1.25 MiB.
FLOAT32_COLUMNS = 1 << 14
# ‖x_i − r‖² may be this many times as large as a typical squared distance between rows. The
# rounding error is about 1e-16 · ‖x_i − r‖², so such a distance still has ten correct digits.
RESOLUTION = 1e6


@dataclass(frozen=True, slots=True)
class Gram:
    """The Gram matrix of n rows, and their squared distances."""

    products: Tensor  # P, float64 [n, n]
    squares: Tensor  # ‖x_i − x_j‖², float64 [n, n]
    reference: int  # the index of the row r


def gram(vectors: Tensor, *, point: Tensor | None = None) -> Gram:
    """The Gram matrix of finite rows [n, d]; a `point` [d] is added as the last row."""
    row_count = len(vectors)
    reference = 0
    # A good reference is known only from the distances. So try row 0. If that is far from the
    # central row, which has the smallest median distance to the rows, compute again from there.
    for _ in range(row_count):
        products = _products(vectors, point, reference)
        squares = _squares(products)
        median_squares = squares[:row_count, :row_count].median(1).values
        centre = int(median_squares.argmin())
        if squares[reference, centre] <= RESOLUTION * median_squares[centre]:
            break
        reference = centre
    return Gram(products, squares, reference)


def projections(vectors: Tensor, direction: Tensor, reference: int) -> Tensor:
    """⟨x_i − x_reference, direction⟩ for every i: float64 [n]."""
    products = torch.zeros(len(vectors), dtype=torch.float64)
    with one_thread():
        for columns, chunk in _float64_chunks(vectors, point=None, reference=reference):
            products += chunk @ direction[columns].double()
    return products


def exact_norm(vector: Tensor, point: Tensor | None = None) -> float:
    """Compute ‖vector − point‖ in float64. This works in pieces, because PyTorch would convert all
    values at once, and on the CPU, because some devices have no float64.
    """
    parts = (
        vector[start : start + FLOAT32_COLUMNS].cpu().double()
        - (0 if point is None else point[start : start + FLOAT32_COLUMNS].cpu())
        for start in range(0, len(vector), FLOAT32_COLUMNS)
    )
    return math.hypot(*(float(torch.linalg.vector_norm(part)) for part in parts))


def norms(vectors: Tensor, point: Tensor | None = None) -> Tensor:
    """‖x_i − point‖ for every i, float64 [n]; `point` None is the origin."""
    if point is None:
        lengths: Tensor = torch.linalg.vector_norm(vectors, dim=1).double()
    else:
        squares = torch.zeros(len(vectors), dtype=torch.float64)
        buffer = torch.empty(len(vectors), min(FLOAT32_COLUMNS, len(point)))
        with one_thread():
            for start in range(0, len(point), FLOAT32_COLUMNS):
                columns = slice(start, start + FLOAT32_COLUMNS)
                differences = buffer[:, : len(point) - start]
                torch.sub(vectors[:, columns], point[columns], out=differences)
                squares += torch.linalg.vector_norm(differences, dim=1).double().square_()
        lengths = squares.sqrt_()
    # For speed, the squares above were float32, which holds only 1e-38 to 1e38. So compute extreme
    # lengths again in float64. A row that equals `point` really has the length 0.
    doubtful = ~((lengths > 1e-15) & (lengths < 1e18))
    for index in doubtful.nonzero().flatten().tolist():
        if point is None or not torch.equal(vectors[index], point):
            lengths[index] = exact_norm(vectors[index], point)
    return lengths


def squares_from(products: Tensor, weights: Tensor) -> Tensor:
    """‖x_i − y‖² for every row i and y = Σ w_i x_i, Σ w_i = 1: float64 [n]."""
    products_with_y: Tensor = products @ weights
    squares: Tensor = products.diagonal() - 2 * products_with_y + weights @ products_with_y
    return squares.clamp_(min=0)


def combine(weights: Tensor, vectors: Tensor) -> Tensor:
    """Σ w_i x_i, a new float32 [d]; for weights [m, n] a new float32 [m, d]."""
    combined: Tensor = weights.to(vectors.dtype) @ vectors
    return combined


def mean_of(indices: Sequence[int] | Tensor, vectors: Tensor) -> Tensor:
    """The mean of the rows at these indices, a new float32 [d]."""
    return combine(mean_weights(indices, len(vectors)), vectors)


def mean_weights(indices: Sequence[int] | Tensor, rows: int) -> Tensor:
    """The weights of the mean over `indices`: float64 [rows], 1 / len(indices) there, else 0."""
    weights = torch.zeros(rows, dtype=torch.float64)
    weights[torch.as_tensor(indices, dtype=torch.long)] = 1 / len(indices)
    return weights


def _products(vectors: Tensor, point: Tensor | None, reference: int) -> Tensor:
    row_count = len(vectors) if point is None else len(vectors) + 1
    products = torch.zeros(row_count, row_count, dtype=torch.float64)
    with one_thread():
        for _, chunk in _float64_chunks(vectors, point, reference):
            products.addmm_(chunk, chunk.T)
    return products


def _squares(products: Tensor) -> Tensor:
    """The squared distances ‖x_i − x_j‖² = P_ii + P_jj − 2 P_ij."""
    squared_norms = products.diagonal()
    squares = (squared_norms[:, None] + squared_norms - 2 * products).clamp_(min=0)
    squares = torch.minimum(squares, squares.T)  # exactly symmetric
    squares.fill_diagonal_(0)
    return squares


def _float64_chunks(
    vectors: Tensor, point: Tensor | None, reference: int
) -> Iterator[tuple[slice, Tensor]]:
    """Chunks of columns as float64 [n, ≤ CHUNK_COLUMNS], minus the reference row. All chunks share
    one buffer."""
    row_count = len(vectors)
    column_count = vectors.shape[1]
    step = min(column_count, CHUNK_COLUMNS)
    buffer = torch.empty(row_count if point is None else row_count + 1, step, dtype=torch.float64)
    for start in range(0, column_count, max(1, step)):
        columns = slice(start, min(start + step, column_count))
        chunk = buffer[:, : columns.stop - start]
        chunk[:row_count] = vectors[:, columns]
        if point is not None:
            chunk[row_count] = point[columns]
        chunk -= chunk[reference].clone()
        yield columns, chunk
