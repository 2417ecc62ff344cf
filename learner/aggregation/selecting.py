"""Aggregators that select some of the vectors by their distances, and return the mean of these.

MDA and SMEA search for the best subset of n − f vectors (rows). Call two rows *far* if their
distance exceeds some D. Removing f rows so that no two of the others are far is the vertex cover
problem on the graph of far pairs.

A set of rows is stored as the bits of an integer. `far[i]` is the set of rows that are far from
row i: far[0] = 0b0110 says that rows 1 and 2 are far from row 0. `alive` is the set of rows that
are not removed, and `budget` says how many more may be removed.

Rules kept here:
- the selection uses [n, n] distances in float64; the vectors are read once for these and once for
  the mean;
- ties go to the lower index, and to the lexicographically first subset;
- n and f alone decide whether a search is refused as too long, so a sender cannot cause that.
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

# The largest f for MDA. `coverable` takes time exponential in f. For f = 16, one call visits about
# 2,200 sets, and MDA needs a few dozen calls.
MAX_LEFT_OUT = 16
MAX_SUBSETS = 200_000  # for SMEA; the eigenvalues of one subset take 15 µs
BATCH = 4096  # the number of subsets whose eigenvalues SMEA computes at once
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

    The diameter is the largest distance between two of them. Tolerates f < n/2 (El Mhamdi,
    Guerraoui, Guirguis, Hoang and Rouault, "Genuinely distributed Byzantine machine learning", PODC
    2020).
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
    trilemma in distributed learning", ICML 2023). Here the eigenvalues are exact; ByzFL takes one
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
    # The smallest diameter is one of the pairwise distances. Find it by binary search: a diameter D
    # can be reached if removing f rows leaves no pair that is further apart than D.
    diameters = sorted(set(squares.flatten().tolist()))
    low = 0
    high = len(diameters) - 1
    while low < high:
        middle = (low + high) // 2
        if coverable(_far_sets(squares, diameters[middle]), alive=all_rows, budget=f):
            high = middle
        else:
            low = middle + 1
    return _first_close_subset(_far_sets(squares, diameters[low]), len(squares), f)


def coverable(far: list[int], alive: int, budget: int) -> bool:
    """Return whether removing at most `budget` rows from `alive` can leave no far pair."""
    # A row's degree is the number of rows that are far from it. Each far pair is counted at both of
    # its rows, so there are sum(degrees) / 2 pairs.
    degrees = [(far[row] & alive).bit_count() for row in _rows_in(alive)]
    max_degree = max(degrees, default=0)
    # Two cases need no search, and in both the answer is whether pairs ≤ budget:
    # - no degree exceeds 1. Then each pair needs its own removal;
    # - there are more than budget · max_degree pairs. Then the answer is no, because one removal
    #   resolves at most `max_degree` pairs.
    if max_degree <= 1 or sum(degrees) > 2 * budget * max_degree:
        return sum(degrees) <= 2 * budget
    # Take the row with the most far pairs. Either it is removed, or all rows far from it are.
    row = next(row for row in _rows_in(alive) if (far[row] & alive).bit_count() == max_degree)
    if coverable(far, alive & ~(1 << row), budget - 1):
        return True
    return max_degree <= budget and coverable(
        far, alive & ~far[row] & ~(1 << row), budget - max_degree
    )


def least_spread(products: Tensor, squares: Tensor, f: int) -> list[int]:
    """The n − f rows with the least spread, as `SMEA` defines it.

    `products` are inner products relative to any point, `squares` squared distances, both [n, n].
    """
    size = len(squares) - f
    # Get an upper bound of the least spread from n likely subsets: each row with its nearest rows.
    first_guesses = squares.argsort(dim=1, stable=True)[:, :size].sort(1).values
    spread_bound = float(_spreads(products, first_guesses).min()) * (1 + EQUAL)
    best_spread = math.inf
    chosen = list(range(size))
    # The spread of two rows is half their squared distance, and adding a row never lowers it. So a
    # subset within the bound has no squared distance above twice the bound.
    candidates = _close_subsets(_far_sets(squares, 2 * spread_bound), len(squares), f)
    while batch := list(islice(candidates, BATCH)):
        spreads = _spreads(products, torch.tensor(batch))
        batch_minimum = float(spreads.min())
        if batch_minimum < best_spread * (1 - EQUAL):  # of equal subsets, the first stays
            best_spread = batch_minimum
            chosen = batch[int((spreads <= batch_minimum * (1 + EQUAL)).nonzero()[0])]
    return chosen


def _spreads(products: Tensor, indices: Tensor) -> Tensor:
    """Return the spread of each subset, float64 [subsets]. `indices` is [subsets, k]."""
    # Subtracting the means of the columns and of the rows gives the inner products of the centred
    # vectors. That [k, k] matrix has the same largest eigenvalue as Σ (x − μ)(x − μ)ᵀ.
    inner = products[indices[:, :, None], indices[:, None, :]]
    inner = inner - inner.mean(1, keepdim=True)
    inner = inner - inner.mean(2, keepdim=True)
    spreads: Tensor = torch.linalg.eigvalsh(inner)[:, -1]
    return spreads


def _far_sets(squares: Tensor, limit: float) -> list[int]:
    """Return, for each row, the set of rows whose squared distance from it exceeds `limit`."""
    return [
        sum(1 << index for index, far in enumerate(row) if far)
        for row in (squares > limit).tolist()
    ]


def _first_close_subset(far: list[int], row_count: int, f: int) -> list[int]:
    """The lexicographically first n − f rows of which no two are far apart. They must exist."""
    # Keeping a row removes all rows that are far from it. It is kept if a solution still exists.
    alive = (1 << row_count) - 1
    budget = f
    for row in range(row_count):
        if alive >> row & 1:
            alive_if_kept = alive & ~far[row]
            cost = (alive & far[row]).bit_count()
            if cost <= budget and coverable(far, alive_if_kept, budget - cost):
                alive = alive_if_kept
                budget = budget - cost
            else:
                alive = alive & ~(1 << row)
                budget = budget - 1
    return list(islice(_rows_in(alive), row_count - f))  # more are alive if some budget is left


def _close_subsets(far: list[int], row_count: int, f: int) -> Iterator[list[int]]:
    """All subsets of n − f rows of which no two are far apart, in lexicographic order."""

    def extend(chosen: list[int], start: int, excluded: int) -> Iterator[list[int]]:
        """Yield all ways to complete `chosen` with rows from `start` on. `excluded` is the set of
        rows that are far from a chosen row.
        """
        missing = row_count - f - len(chosen)
        if not missing:
            yield chosen
            return
        for row in range(start, row_count - missing + 1):
            if not excluded >> row & 1:
                # The rows after this one that could still be chosen with it. The shift drops the
                # rows up to `row`, and the mask drops the bits beyond the last row.
                mask = (1 << (row_count - row - 1)) - 1
                later_candidates = ((~excluded & ~far[row]) >> (row + 1)) & mask
                if later_candidates.bit_count() >= missing - 1:
                    yield from extend([*chosen, row], row + 1, excluded | far[row])

    return extend(chosen=[], start=0, excluded=0)


def _rows_in(rows: int) -> Iterator[int]:
    """Yield the indices of the bits that are set."""
    while rows:
        lowest = rows & -rows  # only the lowest bit that is set
        yield lowest.bit_length() - 1
        rows ^= lowest
