"""The pre-aggregators of ByzFL: float32 [n, d] → [m, d].

Clipping and ARC scale a few rows in place, which is many times faster than writing a new [n, d].
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from learner import seeds
from learner.aggregation.aggregator import Aggregator
from learner.aggregation.distances import combine, gram, mean_weights, norms
from learner.aggregation.selecting import nearest
from learner.errors import LearnerError


@dataclass(frozen=True)
class NNM(Aggregator):
    """Nearest neighbour mixing: replace each vector by the mean of its n − f nearest, itself
    included.

    Makes most rules optimally robust for f < n/2 on heterogeneous data (Allouah, Farhadkhani,
    Guerraoui, Gupta, Pinot and Stephan, "Fixing by mixing", AISTATS 2023).
    """

    f: int = 0

    def of(self, vectors: Tensor, round: int) -> Tensor:
        if self.f >= len(vectors):
            raise LearnerError(
                "job", f"NNM: f = {self.f} must be below the number of vectors, {len(vectors)}"
            )
        neighbours = nearest(gram(vectors).squares, self.f)  # indices, [n, n − f]
        return combine(
            torch.stack([mean_weights(row, len(vectors)) for row in neighbours]), vectors
        )


@dataclass(frozen=True)
class Bucketing(Aggregator):
    """Put the vectors into random buckets of s and average each; the last bucket may be smaller.

    This reduces the differences between honest vectors, but up to f of only ⌈n/s⌉ results are
    faulty (Karimireddy, He and Jaggi, "Byzantine-robust learning on heterogeneous datasets via
    bucketing", ICLR 2022).
    """

    s: int = 1
    seed: int = 0

    def of(self, vectors: Tensor, round: int) -> Tensor:
        # In round 0 the order is the one that ByzFL draws after torch.manual_seed(seed).
        random = torch.Generator().manual_seed(self.seed)
        if round:
            random = seeds.generator(self.seed, round, "bucketing")
        order = torch.randperm(len(vectors), generator=random)
        buckets = [mean_weights(bucket, len(vectors)) for bucket in torch.split(order, self.s)]
        return combine(torch.stack(buckets), vectors)


@dataclass(frozen=True)
class Clipping(Aggregator):
    """Scale each vector down to norm c at most: min(1, c/‖x_i‖) x_i."""

    c: float = 2.0
    is_in_place = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        return _clip(vectors, norms(vectors), self.c)


@dataclass(frozen=True)
class ARC(Aggregator):
    """Adaptive robust clipping: scale the k = ⌊2 (f/n) (n − f)⌋ longest vectors down to the norm of
    the next longest.

    Keeps the guarantees of the rule after it for f < n/2 (Allouah, Guerraoui, Gupta, Jellouli, Rizk
    and Stephan, "The vital role of gradient clipping in Byzantine-resilient distributed learning",
    2024, arXiv:2405.14432).
    """

    f: int = 0
    is_in_place = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        count = len(vectors)
        if self.f > count:
            raise LearnerError(
                "job", f"ARC: f = {self.f} must be at most the number of vectors, {count}"
            )
        lengths = norms(vectors)
        # In floating point, as ByzFL does it: rounding may turn a whole k into k − 1.
        clipped_count = int(2 * self.f / count * (count - self.f))
        return _clip(vectors, lengths, float(lengths.sort().values[count - clipped_count - 1]))


def _clip(vectors: Tensor, lengths: Tensor, longest: float) -> Tensor:
    for index in (lengths > longest).nonzero().flatten().tolist():
        vectors[index] *= longest / float(lengths[index])
    return vectors
