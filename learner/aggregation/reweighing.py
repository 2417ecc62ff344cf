"""Robust rules that only change the weights of the neighbours' models.

A rule gets the distances d_j = ‖x_j − x_i‖ from this peer's model x_i and the usual weights w_j,
and returns new weights w'. The mixed model is x_i + Σ_j w'_j (x_j − x_i). So to clip a difference
to the norm τ, a rule multiplies its weight by τ/d_j. Formulas follow the authors' public code where
it exists.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from learner.job.settings import Robust


@dataclass(frozen=True, slots=True)
class Neighbourhood:
    """The input of a rule."""

    distances: Sequence[float]
    weights: Sequence[float]
    own_norm: float  # ‖x_i‖
    progress: float  # t/T, the fraction of the job's rounds that is done
    settings: Robust

    @property
    def liars(self) -> int:
        """The b of the formulas."""
        return self.settings.liars

    @property
    def by_distance(self) -> list[int]:
        """The neighbours' indices, nearest first; ties in the order of the input."""
        return sorted(range(len(self.distances)), key=self.distances.__getitem__)

    @property
    def near(self) -> list[int]:
        """All neighbours except the b farthest and those at an infinite distance."""
        nearest = self.by_distance[: max(0, len(self.distances) - self.liars)]
        return [j for j in nearest if math.isfinite(self.distances[j])]


Reweighing = Callable[[Neighbourhood], list[float]]


def nearest(neighbours: Neighbourhood) -> list[float]:
    """Nearest-neighbour averaging: the b farthest neighbours get weight 0; the others keep theirs.

    From Farhadkhani, Guerraoui, Gupta, Hoang, Pinot & Stephan, "Robust collaborative learning with
    linear gradient overhead", ICML 2023. It is the geometric trimmed sum of Gaucher, Dieuleveut &
    Hendrikx, "Unified breakdown analysis for Byzantine robust gossip", ICML 2025.
    """
    near = set(neighbours.near)
    return [weight if j in near else 0.0 for j, weight in enumerate(neighbours.weights)]


def monna(neighbours: Neighbourhood) -> list[float]:
    """Nearest-neighbour averaging in its authors' form: the unweighted mean of the own model and
    the nearest ones, independent of W (Farhadkhani et al., ICML 2023, Algorithm 1)."""
    near = set(neighbours.near)
    return [1 / (1 + len(near)) if j in near else 0.0 for j in range(len(neighbours.weights))]


def clipped_gossip(neighbours: Neighbourhood) -> list[float]:
    """ClippedGossip: each difference x_j − x_i is clipped to norm τ (He, Karimireddy & Jaggi,
    "Byzantine-robust decentralized learning via ClippedGossip", 2022, Algorithm 1), where
    τ² = Σ_{j near} w_j d_j² / δ and δ is the total weight of the b farthest. This is the
    paper's adaptive radius, with the nearest neighbours in place of the honest ones, as in the
    experiments of Gaucher et al. (2025)."""
    return _clipped(neighbours, _radius(neighbours), range(len(neighbours.weights)))


def clipped_sum(neighbours: Neighbourhood) -> list[float]:
    """Clipped summation, CS+: differences are clipped to the (2b + 1)-th largest distance, which
    shortens 2b of them (Gaucher, Dieuleveut & Hendrikx, ICML 2025). With 2b neighbours or fewer all
    weights are 0."""
    order = neighbours.by_distance
    kept = len(order) - 2 * neighbours.liars
    radius = neighbours.distances[order[kept - 1]] if kept > 0 else 0.0
    return _clipped(neighbours, radius, range(len(order)))


def remove_then_clip(neighbours: Neighbourhood) -> list[float]:
    """Remove the b farthest neighbours and clip the others to ClippedGossip's τ (Yang & Ghaderi,
    "Byzantine-robust decentralized learning via remove-then-clip aggregation", AAAI 2024)."""
    return _clipped(neighbours, _radius(neighbours), neighbours.near)


def balance(neighbours: Neighbourhood) -> list[float]:
    """BALANCE: accept neighbours with ‖x_j − x_i‖ ≤ γ·exp(−κ·t/T)·‖x_i‖ and give them the total
    weight 1 − α, independent of W; without any, the own model is kept (Fang, Zhang, Hairi,
    Khanduri, Liu, Lu, Liu & Gong, "Byzantine-robust decentralized federated learning", CCS 2024).
    The settings give γ, κ and α; b is not used."""
    robust = neighbours.settings
    bound = robust.gamma * math.exp(-robust.kappa * neighbours.progress) * neighbours.own_norm
    accepted = [distance <= bound for distance in neighbours.distances]
    share = (1 - robust.alpha) / max(1, sum(accepted))
    return [share if is_accepted else 0.0 for is_accepted in accepted]


def _radius(neighbours: Neighbourhood) -> float:
    """τ of `clipped_gossip`. It is 0 if no neighbour is near, because all may be Byzantine. It is
    infinite if δ is 0, as for b = 0, so that nothing is clipped.
    """
    near = neighbours.near
    if not near:
        return 0.0
    delta = math.fsum(neighbours.weights) - math.fsum(neighbours.weights[j] for j in near)
    spread = math.fsum(neighbours.weights[j] * neighbours.distances[j] ** 2 for j in near)
    return math.sqrt(spread / delta) if delta > 0 else math.inf


def _clipped(neighbours: Neighbourhood, radius: float, chosen: Sequence[int]) -> list[float]:
    """Return weights that clip each `chosen` neighbour's difference to `radius`; others get 0."""
    clipped = [0.0] * len(neighbours.weights)
    for j in chosen:
        if math.isinf(neighbours.distances[j]):  # weight 0, also with an infinite radius
            continue
        far = neighbours.distances[j] > radius
        clipped[j] = neighbours.weights[j] * (radius / neighbours.distances[j] if far else 1.0)
    return clipped
