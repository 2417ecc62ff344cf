"""Chooses the plane of weights in which a loss landscape is drawn.

Source: Li et al., "Visualizing the loss landscape of neural nets", NeurIPS 2018, sections 4 (filter
normalisation) and 7 (principal components of a trajectory).
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from learner import seeds
from learner.errors import LearnerError
from learner.model.vector import Layout

MARGIN = 0.25  # around the models that a plane shows, as a fraction of their extent


@dataclass(frozen=True, slots=True)
class Plane:
    """The plane of the vectors origin + a·u + b·v. All three are float32 [d]."""

    origin: Tensor
    u: Tensor
    v: Tensor
    low: tuple[float, float]  # the corner of the shown area with the lowest (a, b)
    high: tuple[float, float]  # the opposite corner
    positions: dict[str, list[tuple[float, float]]]  # the coordinates of named models
    # A vector ends with buffers, such as BatchNorm statistics. `at` clamps them to this minimum and
    # maximum, float32 [2, buffer values], because extrapolation could make a variance negative.
    buffer_range: Tensor | None = None

    def at(self, points: Tensor) -> Tensor:
        """The vectors, float32 [k, d], at coordinates [k, 2]."""
        points = points.to(self.origin.dtype)
        vectors = self.origin + points[:, :1] * self.u + points[:, 1:] * self.v
        if self.buffer_range is not None:
            low, high = self.buffer_range
            vectors[:, len(self.origin) - len(low) :].clamp_(low, high)
        return vectors


def random_plane(model: Tensor, layout: Layout, seed: int) -> Plane:
    """Two random directions around a model, float32 [d]; a and b go from −1 to 1.

    The directions are `normalised`, so that the picture does not depend on the weights' scale.
    """
    random = seeds.generator(seed, seeds.SHARED, "directions")
    u, v = (normalised(torch.randn(len(model), generator=random), model, layout) for _ in "uv")
    return Plane(model, u, v, (-1.0, -1.0), (1.0, 1.0), {"model": [(0.0, 0.0)]})


def normalised(direction: Tensor, model: Tensor, layout: Layout) -> Tensor:
    """Scale each *filter* of a direction, the weights of one output channel or neuron, to the norm
    of the model's filter. Both are float32 [d]. As in Li et al., the result is 0 for buffers, and
    for tensors with one dimension, such as biases.
    """
    pieces = []
    # `parts` cuts a vector into its tensors: first `layout.parameters` parameters, then buffers.
    for number, (part, weights) in enumerate(
        zip(layout.parts(direction), layout.parts(model), strict=True)
    ):
        if number >= layout.parameters or weights.dim() < 2:
            pieces.append(torch.zeros(weights.numel()))
            continue
        rows = part.flatten(1)
        wanted = weights.flatten(1).norm(dim=1, keepdim=True)
        pieces.append((rows * wanted / rows.norm(dim=1, keepdim=True).clamp_min(1e-12)).flatten())
    return torch.cat(pieces)


def plane_through(models: Tensor, names: list[str]) -> Plane:
    """The plane through three models, float32 [3, d], with orthonormal axes: distances in the
    picture are those of the weights. Raises LearnerError if they lie on a line."""
    origin, first, second = models.double()
    u = first - origin
    length = u.norm()
    # Gram-Schmidt: v is the way to the third model, without its component along u.
    v = (second - origin) - ((second - origin) @ u) / length.square().clamp_min(1e-300) * u
    height = v.norm()
    if not length or height <= 1e-6 * length:
        raise LearnerError("job", "three models on a line, or equal ones, have no plane")
    return _showing(origin, u / length, v / height, models, names)


def principal_plane(paths: dict[str, Tensor]) -> tuple[Plane, float]:
    """Find the plane of the two largest principal components of all models. Each named path has a
    model's course over k rounds, float32 [k, d]. Also return the fraction of the variance that lies
    in the plane.
    """
    models = torch.cat(list(paths.values())).double()
    origin = models.mean(0)
    centred = models - origin
    # The covariance matrix would be d × d. The Gram matrix has the same nonzero eigenvalues, and
    # only one row for each model.
    values, vectors = torch.linalg.eigh(centred @ centred.T)
    total = float(values.clamp_min(0).sum())
    if len(models) < 3 or total <= 0:
        raise LearnerError("job", "a plane of paths needs at least three different models")
    # The eigenvalues ascend. Turn the last two eigenvectors into unit directions of the weights.
    axes = [centred.T @ vectors[:, -k] / values[-k].clamp_min(1e-300).sqrt() for k in (1, 2)]
    names = [name for name, path in paths.items() for _ in path]
    shown = _showing(origin, axes[0], axes[1], models.float(), names)
    return shown, float(values[-2:].clamp_min(0).sum()) / total


def _showing(origin: Tensor, u: Tensor, v: Tensor, models: Tensor, names: list[str]) -> Plane:
    """Build a plane from orthonormal axes, with an area that shows all models' projections."""
    centred = models.double() - origin
    points = torch.stack([centred @ u, centred @ v], dim=1)
    low = points.min(0).values
    high = points.max(0).values
    margin = MARGIN * (high - low).max()
    positions: dict[str, list[tuple[float, float]]] = {}
    for name, (a, b) in zip(names, points.tolist(), strict=True):
        positions.setdefault(name, []).append((a, b))
    corners = [tuple(corner.tolist()) for corner in (low - margin, high + margin)]
    return Plane(origin.float(), u.float(), v.float(), corners[0], corners[1], positions)
