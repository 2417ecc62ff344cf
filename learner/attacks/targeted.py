"""Attacks that send each victim a different forged message.

In the formulas, x_i is the true message (the model) of victim i, and W is the mixing matrix.
W_attackers is the total weight that the victim gives to attackers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from learner.attacks.attack import Knowledge
from learner.attacks.common import deviation


@dataclass(frozen=True, slots=True)
class Dissensus:
    """x_i − ε Σ_k W_ik (x_k − x_i) / W_attackers. With ε = 1 the plain average leaves victim i
    where it is; with a larger ε it moves away from its honest neighbours (He, Karimireddy & Jaggi,
    "Byzantine-robust decentralized learning via ClippedGossip", 2022; ε = 1.5 in their training
    runs)."""

    varies: ClassVar[bool] = False
    epsilon: float = 1.5

    def forge(self, known: Knowledge) -> Tensor:
        own = known.honest[list(known.victims)]
        pull = known.weights @ known.honest - known.weights.sum(1, keepdim=True) * own
        return own - self.epsilon * pull / known.attacker_weight[:, None]


@dataclass(frozen=True, slots=True)
class Spectral:
    """Amplifies the disagreement that gossip averages out most slowly (Gaucher, Dieuleveut &
    Hendrikx, "Unified breakdown analysis for Byzantine robust gossip", ICML 2025).

    The signs of the Fiedler vector f split the honest peers into two loosely connected halves.
    Their models differ in the direction Σ_k f_k x_k. Victim i gets its own model, moved in that
    direction away from the other half.

    The move's length is `scale` times the victim's median distance to its honest neighbours, so
    that rules based on distances do not detect it. The authors search for the best length instead.
    """

    varies: ClassVar[bool] = False
    scale: float = 1.0

    def forge(self, known: Knowledge) -> Tensor:
        victims = list(known.victims)
        own = known.honest[victims]
        fiedler = _fiedler(known)
        mode = fiedler @ known.honest
        away = torch.where(fiedler[victims] < 0, -1.0, 1.0)[:, None]
        return own + self.scale * _typical_distances(known)[:, None] * away * _unit(mode)


@dataclass(frozen=True, slots=True)
class Equivocation:
    """Mean + τ standard deviations to one half of the neighbours, mean − τ to the other, which
    drives the two halves apart. ALittleIsEnough in both directions; not from a paper."""

    varies: ClassVar[bool] = False
    tau: float = 1.5

    def forge(self, known: Knowledge) -> Tensor:
        count = len(known.victims)
        sides = torch.where(torch.arange(count) % 2 == 0, 1.0, -1.0)[:, None]
        return known.honest.mean(0) + self.tau * sides * deviation(known.honest)


def _fiedler(known: Knowledge) -> Tensor:
    """Return the Fiedler vector, float32 [h]: the eigenvector of the second smallest eigenvalue of
    the honest graph's Laplacian. If the weight of an edge is known in only one direction, it is
    assumed for both.
    """
    count = len(known.honest)
    weights = torch.zeros(count, count, dtype=torch.float64)
    weights[list(known.victims)] = known.weights.double()
    edges = torch.maximum(weights, weights.T).fill_diagonal_(0)
    laplacian = torch.diag(edges.sum(1)) - edges
    vectors: Tensor = torch.linalg.eigh(laplacian).eigenvectors
    return vectors[:, min(1, count - 1)].float()


def _typical_distances(known: Knowledge) -> Tensor:
    """The median distance of each victim to the honest messages that it mixes, float32 [v]."""
    # cdist's faster way by matrix products is too inexact for models near each other.
    exact = "donot_use_mm_for_euclid_dist"
    distances = torch.cdist(known.honest[list(known.victims)], known.honest, compute_mode=exact)
    seen = torch.where(known.weights > 0, distances, torch.nan)
    seen[torch.arange(len(seen)), list(known.victims)] = torch.nan
    return seen.nanmedian(1).values.nan_to_num(0.0)


def _unit(vector: Tensor) -> Tensor:
    norm = vector.norm()
    return vector / norm if norm > 0 else vector
