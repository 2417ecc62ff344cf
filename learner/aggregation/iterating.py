"""Aggregators that iterate.

Every iterate is a linear combination of the vectors, so a step only updates its weights [n]
(`distances`). The vectors are read once for their inner products and once for the result (CAF: once
more per step).
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

import torch
from torch import Tensor

from learner.aggregation.aggregator import Aggregator
from learner.aggregation.distances import (
    Gram,
    combine,
    exact_norm,
    gram,
    norms,
    projections,
    squares_from,
)
from learner.errors import LearnerError

# The smallest distance by which `GeometricMedian` divides; it matters only with nu = 0.
MIN_DISTANCE = 1e-150
# For this many steps, `CAF` takes max τ (see its formula) over all vectors, as ByzFL does. One very
# distant vector can then keep the other weights from falling, even when its own weight is 0. So
# later steps leave out vectors of weight 0. Each such step sets a weight to 0, so the loop ends.
STEPS_OVER_ALL = 64


@dataclass(frozen=True)
class GeometricMedian(Aggregator):
    """The smoothed Weiszfeld iteration towards the y with the least Σ ‖x_i − y‖.

    From y = 0, T times: y ← Σ x_i/β_i / Σ 1/β_i with β_i = max(nu, ‖x_i − y‖) (Weiszfeld, Tohoku
    Mathematical Journal, 1937). The exact geometric median tolerates f < n/2, but T steps only
    approach it.
    """

    nu: float = 0.1
    T: int = 3

    def of(self, vectors: Tensor, round: int) -> Tensor:
        weights = torch.zeros(len(vectors), dtype=torch.float64)
        if not self.T:
            return combine(weights, vectors)
        origin = torch.zeros(1).expand(vectors.shape[1])
        matrix = gram(vectors, point=origin)  # the origin is its last row and column
        squares = matrix.squares[:-1, -1]  # ‖x_i − y‖² for y = 0
        products = matrix.products[:-1, :-1]
        for _ in range(self.T):
            weights = 1 / squares.sqrt().clamp(min=max(self.nu, MIN_DISTANCE))
            weights /= weights.sum()
            squares = squares_from(products, weights)
        return combine(weights, vectors)


@dataclass(frozen=True)
class CenteredClipping(Aggregator):
    """Steps of bounded length from m: v ← v + (1/n) Σ min(1, tau/‖x_i − v‖)(x_i − v).

    It takes L steps from v = m, float32 [d], or from 0 if m is None. `tau` bounds the influence of
    each faulty vector (Karimireddy, He and Jaggi, "Learning from history for Byzantine robust
    optimization", ICML 2021). Unlike ByzFL's object, it does not keep v as m for the next call.
    """

    m: Tensor | None = field(default=None, compare=False)
    L: int = 1
    tau: float = 100.0

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.m is not None and not bool(torch.isfinite(self.m).all()):
            raise LearnerError(
                "job", "CenteredClipping: m must be finite: leave it out to start at 0"
            )

    def of(self, vectors: Tensor, round: int) -> Tensor:
        count = len(vectors)
        start = self._start(vectors.shape[1])
        # v is kept as weights: one for each vector, and a last one for m.
        weights = torch.zeros(count + 1, dtype=torch.float64)
        weights[-1] = 1
        # The lengths are ‖x_i − v‖. Only steps after the first need the costlier inner products.
        lengths = norms(vectors, None if self.m is None else start)
        products = gram(vectors, point=start).products if self.L > 1 else torch.empty(0)
        for step in range(self.L):
            if step:
                lengths = squares_from(products, weights)[:-1].sqrt()
            # Where x_i = v, the quotient can be 0/0.
            shares = (self.tau / lengths).nan_to_num(nan=1.0).clamp(max=1) / count
            # v ← (1 − Σ s_i) v + Σ s_i x_i, with the shares s_i.
            weights *= 1 - shares.sum()
            weights[:-1] += shares
        combined = combine(weights[:-1], vectors)
        return combined if self.m is None else combined.add_(start, alpha=float(weights[-1]))

    def _start(self, values: int) -> Tensor:
        if self.m is None:
            return torch.zeros(1).expand(values)
        if self.m.shape != (values,):
            shape = list(self.m.shape)
            raise LearnerError(
                "job", f"CenteredClipping: m {shape} must be as long as the vectors, [{values}]"
            )
        return self.m


@dataclass(frozen=True)
class CAF(Aggregator):
    """The covariance-bound agnostic filter: a weighted mean with the smallest weighted covariance.

    Weights c_i start at 1. While Σ c_i > n − 2f: with μ the weighted mean and v the direction of
    the largest eigenvalue of the weighted covariance, c_i ← c_i (1 − τ_i/max τ), where
    τ_i = ⟨x_i − μ, v⟩². The answer is the μ with the smallest such eigenvalue. Tolerates f < n/2
    (Allouah, Guerraoui and Stephan, "Towards trustworthy federated learning with untrusted
    participants", ICML 2025). Eigenvalue and direction are estimated by one step of power iteration
    from a random vector, which follows from `seed` in each call.
    """

    f: int = 0
    seed: int = 0
    needs_majority = True

    def of(self, vectors: Tensor, round: int) -> Tensor:
        trust = torch.ones(len(vectors), dtype=torch.float64)  # the c_i
        best_weights = trust / len(vectors)
        if self.f:
            matrix = gram(vectors)
            smallest_eigenvalue = math.inf
            steps = 0
            generator = torch.Generator().manual_seed(self.seed)
            while float(trust.sum()) > len(vectors) - 2 * self.f:
                direction = torch.randn(vectors.shape[1], generator=generator)
                weights = trust / trust.sum()
                eigenvalue, taus = _power_step(vectors, matrix, weights, direction)
                if eigenvalue < smallest_eigenvalue:
                    smallest_eigenvalue = eigenvalue
                    best_weights = weights
                if not float(taus[trust > 0].max()) > 0:  # all vectors with a weight are equal
                    break
                trust = _less_trust(trust, taus, over_all=steps < STEPS_OVER_ALL)
                steps += 1
        return combine(best_weights, vectors)


def _less_trust(trust: Tensor, taus: Tensor, *, over_all: bool) -> Tensor:
    """Return c_i (1 − τ_i/max τ), at least 0. STEPS_OVER_ALL explains `over_all`."""
    max_tau = taus.max() if over_all else taus[trust > 0].max()
    return trust * (1 - taus / max_tau).clamp(min=0)


def _power_step(
    rows: Tensor, matrix: Gram, weights: Tensor, direction: Tensor
) -> tuple[float, Tensor]:
    """Take one step of power iteration on the covariance of the rows, with `weights` [n] that sum
    to 1.

    With u = Σ w_i (x_i − μ) ⟨x_i − μ, direction⟩, return the estimated eigenvalue ‖u‖, and each
    row's τ_i = ⟨x_i − μ, u/‖u‖⟩².
    """
    along = projections(rows, direction, matrix.reference) / exact_norm(direction)
    # along_i − weights @ along = ⟨x_i − μ, direction⟩ at length 1. So u = Σ shares_i (x_i − μ).
    shares = weights * (along - weights @ along)
    with_mean = matrix.products @ weights  # each row's inner product with μ
    # centred[i, j] = ⟨x_i − μ, x_j − μ⟩
    centred = matrix.products - with_mean[:, None] - with_mean + weights @ with_mean
    onto_u = centred @ shares  # ⟨x_i − μ, u⟩
    u_squared = float(shares @ onto_u)
    if u_squared <= 0:
        return 0.0, torch.zeros_like(weights)
    return math.sqrt(u_squared), onto_u.square() / u_squared
