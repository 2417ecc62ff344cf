"""Byzantine-robust aggregators that select some of n vectors by their distances, and return the
mean of these. The parameter f is the number of vectors that may be Byzantine.

MDA and SMEA search the best subset of n − f vectors (rows). Call two rows *far* if their distance
exceeds some D. Removing f rows so that no two of the others are far is the vertex cover problem on
the graph of far pairs. A set of rows is stored as the bits of an integer; `far[i]` is the set of
rows that are far from row i.

Rules kept here:
- the selection uses [n, n] distances in float64; the vectors are read once for these and once for
  the mean;
- ties go to the lower index, and to the lexicographically first subset;
- sizes that could take too long are refused at the start, independent of the vectors: a sender
  cannot make the others compute longer.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

import torch
from torch import Tensor

from gossipd.messages import Message
from learner.aggregation.aggregator import Aggregator
from learner.aggregation.distances import gram, mean_of, norms
from learner.errors import LearnerError

# The largest f for MDA. Its search branches into f − 1 and at most f − 2. For f = 16, that visits
# about 2,200 sets, a few dozen times.
MAX_LEFT_OUT = 16
MAX_SUBSETS = 200_000  # for SMEA; the eigenvalues of one subset take 15 µs
BATCH = 4096
EQUAL = 1e-12  # eigenvalues with a smaller relative difference count as equal


@dataclass(frozen=True)
class Krum(Aggregator):
    """The vector with the least sum of squared distances to its n − f nearest, itself included.

    Tolerates f < n/2 (Blanchard, El Mhamdi, Guerraoui and Stainer, "Machine learning with
    adversaries", NeurIPS 2017, which takes one neighbour less).
    """

    f: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        return vectors[int(_krum_scores(vectors, self.f).argmin())].clone()


@dataclass(frozen=True)
class MultiKrum(Aggregator):
    """The mean of the n − f vectors with the least Krum scores.

    Tolerates f < n/2 (Blanchard et al., NeurIPS 2017, as Krum).
    """

    f: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        return mean_of(nearest(_krum_scores(vectors, self.f), self.f), vectors)


@dataclass(frozen=True)
class MoNNA(Aggregator):
    """The mean of the n − f vectors nearest to vector `idx`, which is trusted and one of them.

    Tolerates f < n/2 (Farhadkhani, Guerraoui, Gupta, Hoang, Pinot and Stephan, "Robust
    collaborative learning with linear gradient overhead", ICML 2023).
    """

    f: int = 0
    idx: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        if self.idx >= len(vectors):
            raise LearnerError(
                "job",
                f"MoNNA: idx = {self.idx} must be below the number of vectors, {len(vectors)}",
            )
        return mean_of(nearest(norms(vectors, vectors[self.idx]), self.f), vectors)


@dataclass(frozen=True)
class MDA(Aggregator):
    """Minimum-diameter averaging: the mean of the n − f vectors with the smallest diameter.

    Of several such subsets it takes the lexicographically first. Tolerates f < n/2 (El Mhamdi,
    Guerraoui, Guirguis, Hoang and Rouault, "Genuinely distributed Byzantine machine learning", PODC
    2020). `least_diameter` does not enumerate all subsets.
    """

    f: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        if self.f > MAX_LEFT_OUT:
            raise LearnerError(
                "job",
                Message(
                    f"MDA: f = {self.f} takes too long", f"use f ≤ {MAX_LEFT_OUT}, or MultiKrum"
                ),
            )
        return mean_of(least_diameter(gram(vectors).squares, self.f), vectors)


@dataclass(frozen=True)
class SMEA(Aggregator):
    """Smallest maximum eigenvalue averaging: the mean of the n − f vectors with the least spread.

    The spread of a subset is the largest eigenvalue of its Σ (x − μ)(x − μ)ᵀ. Tolerates
    f < n/2 (Allouah, Guerraoui, Gupta, Pinot and Stephan, "On the privacy-robustness-utility
    trilemma in distributed learning", ICML 2023). Here the eigenvalues are exact; byzfl takes one
    step of power iteration from a random vector.
    """

    f: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        subsets = math.comb(len(vectors), self.f)
        if subsets > MAX_SUBSETS:
            raise LearnerError(
                "job",
                Message(
                    f"SMEA: {len(vectors)} vectors have {subsets} subsets without f = {self.f} of"
                    f" them, and at most {MAX_SUBSETS} are tried",
                    "lower f, or use MDA or MultiKrum",
                ),
            )
        matrix = gram(vectors)
        return mean_of(least_spread(matrix.products, matrix.squares, self.f), vectors)


def _krum_scores(vectors: Tensor, f: int) -> Tensor:
    return gram(vectors).squares.sort(1).values[:, : len(vectors) - f].sum(1)


def nearest(numbers: Tensor, f: int) -> Tensor:
    """The indices of all but the f largest values of [n]; for [m, n], row by row: [m, n − f]."""
    return numbers.argsort(dim=-1, stable=True)[..., : numbers.shape[-1] - f]


def least_diameter(squares: Tensor, f: int) -> list[int]:
    """The n − f rows with the smallest diameter; `squares` are squared distances [n, n]."""
    all_rows = (1 << len(squares)) - 1
    diameters = sorted(set(squares.flatten().tolist()))
    low = 0
    high = len(diameters) - 1
    while low < high:
        middle = (low + high) // 2
        if coverable(_far(squares, diameters[middle]), all_rows, f):
            high = middle
        else:
            low = middle + 1
    return _first_apart(_far(squares, diameters[low]), len(squares), f)


def coverable(far: list[int], alive: int, budget: int) -> bool:
    """Whether removing at most `budget` rows from the set `alive` can leave no far pair."""
    degrees = [(far[row] & alive).bit_count() for row in _members(alive)]
    most = max(degrees, default=0)
    # Removing a row resolves at most `most` pairs.
    if most <= 1 or sum(degrees) > 2 * budget * most:
        return sum(degrees) <= 2 * budget
    # Take the row with the most far pairs. Either remove it, or remove all rows that are far from
    # it.
    row = next(row for row in _members(alive) if (far[row] & alive).bit_count() == most)
    if coverable(far, alive & ~(1 << row), budget - 1):
        return True
    return most <= budget and coverable(far, alive & ~far[row] & ~(1 << row), budget - most)


def least_spread(products: Tensor, squares: Tensor, f: int) -> list[int]:
    """The n − f rows whose scatter matrix has the smallest largest eigenvalue.

    `products` are inner products relative to any point, `squares` squared distances, both [n, n].
    Adding a row never lowers the eigenvalue, and a pair's eigenvalue is half its squared distance.
    So a pair whose eigenvalue exceeds that of a known subset cannot be in a better one.
    """
    size = len(squares) - f
    tries = squares.argsort(dim=1, stable=True)[:, :size].sort(1).values
    reached = float(_spreads(products, tries).min()) * (1 + EQUAL)
    best = math.inf
    chosen = list(range(size))
    candidates = _apart(_far(squares, 2 * reached), len(squares), f)
    while batch := list(islice(candidates, BATCH)):
        spreads = _spreads(products, torch.tensor(batch))
        least = float(spreads.min())
        if least < best * (1 - EQUAL):
            best = least
            chosen = batch[int((spreads <= least * (1 + EQUAL)).nonzero()[0])]
    return chosen


def _spreads(products: Tensor, indices: Tensor) -> Tensor:
    """The largest eigenvalue of the scatter matrix of each subset [b, k]: float64 [b]."""
    inner = products[indices[:, :, None], indices[:, None, :]]
    inner = inner - inner.mean(1, keepdim=True)
    inner = inner - inner.mean(2, keepdim=True)
    spreads: Tensor = torch.linalg.eigvalsh(inner)[:, -1]
    return spreads


def _far(squares: Tensor, limit: float) -> list[int]:
    return [
        sum(1 << index for index, far in enumerate(row) if far)
        for row in (squares > limit).tolist()
    ]


def _first_apart(far: list[int], rows: int, f: int) -> list[int]:
    """The lexicographically first n − f rows of which no two are far apart. They must exist."""
    alive = (1 << rows) - 1
    budget = f
    for row in range(rows):
        if alive >> row & 1:
            apart = alive & ~far[row]
            cost = (alive & far[row]).bit_count()
            if cost <= budget and coverable(far, apart, budget - cost):
                alive = apart
                budget = budget - cost
            else:
                alive = alive & ~(1 << row)
                budget = budget - 1
    return list(islice(_members(alive), rows - f))


def _apart(far: list[int], rows: int, f: int) -> Iterator[list[int]]:
    """All subsets of n − f rows of which no two are far apart, in lexicographic order."""

    def extend(chosen: list[int], start: int, excluded: int) -> Iterator[list[int]]:
        missing = rows - f - len(chosen)
        if not missing:
            yield chosen
        for row in range(start, rows - missing + 1) if missing else ():
            if not excluded >> row & 1:
                left = (~excluded & ~far[row]) >> (row + 1) & ((1 << (rows - row - 1)) - 1)
                if left.bit_count() >= missing - 1:
                    yield from extend([*chosen, row], row + 1, excluded | far[row])

    return extend([], 0, 0)


def _members(rows: int) -> Iterator[int]:
    """Yield the indices of the bits that are set."""
    while rows:
        lowest = rows & -rows
        yield lowest.bit_length() - 1
        rows ^= lowest
