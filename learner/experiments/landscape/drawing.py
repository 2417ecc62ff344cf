"""Computes the loss landscape of a stored run.

There are three kinds of plane:
- `random`: two random directions around the average model;
- `models`: the plane through the average and the two peers' models that are furthest apart before
  the last exchange;
- `paths`: the plane that best shows how all models moved during training.

Every evaluated point is stored, so an interrupted computation continues, and drawing again costs
nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor

from learner.errors import LearnerError
from learner.experiments.landscape.evaluator import (
    AT_ONCE,
    HELD_OUT,
    SAMPLES,
    ModelLosses,
    SamplesT,
)
from learner.experiments.landscape.planes import Plane, plane_through, principal_plane, random_plane
from learner.experiments.landscape.script_evaluator import open_evaluator
from learner.experiments.landscape.surface import Point, Values, explore, filled
from learner.experiments.store.results import Results, StoredRun
from learner.lab.run import Snapshot

SIZE = 25  # grid points in each direction
AVERAGE = "average"  # the name of the peers' average model among the `positions`


@dataclass(frozen=True, slots=True)
class Landscape:
    """The losses on a grid in a plane of models."""

    name: str
    a: list[float]  # the grid's coordinates along the first axis
    b: list[float]  # the grid's coordinates along the second axis
    losses: list[list[float]]  # `losses[j][i]` is the loss at the coordinates (a[i], b[j]).
    positions: dict[str, list[tuple[float, float]]]  # The coordinates of named models.
    # For a plane of paths: the fraction of the models' variance that lies in it. Otherwise None.
    variance: float | None
    evaluated: int  # The number of points that were evaluated and not interpolated.


def compute(
    results: Results,
    stored: StoredRun,
    kind: str,
    *,
    on: str = HELD_OUT,
    size: int = SIZE,
    samples: int = SAMPLES,
    on_points: Callable[[int], None] = lambda count: None,
) -> Landscape:
    """Compute a run's landscape of this `kind`. `on` names the data: "held-out" or "peer:K".
    `samples` is how many samples are used. `on_points(count)` is called after each batch of `count`
    new points. Raises LearnerError.
    """
    snapshots = results.snapshots(stored)
    with open_evaluator(stored) as evaluator:
        chosen = evaluator.samples(on, samples)
        plane, variance = _plane(snapshots, kind, evaluator)
        plane = replace(plane, buffer_range=_buffer_range(snapshots, evaluator.layout.trained))
        # The description with which `read` can rebuild the landscape without the models. `low` and
        # `high` are the grid's corners, and "marks" is the stored name of the positions.
        about = {
            "kind": kind, "on": on, "size": size, "samples": samples, "low": plane.low,
            "high": plane.high, "marks": plane.positions, "variance": variance,
        }  # fmt: skip
        surface = results.surface(stored.run, f"{kind} on {on}", about)

        def store(new_points: dict[Point, Values]) -> None:
            results.add_points(surface, new_points)
            on_points(len(new_points))

        _explore(evaluator, plane, chosen, size, results.points(surface), store)
    return read(results, surface, f"{kind} on {on}", about)


def on_plane(
    evaluator: ModelLosses[SamplesT],
    plane: Plane,
    samples: SamplesT,
    name: str,
    size: int,
    variance: float | None = None,
) -> Landscape:
    """The landscape of a plane, without a store."""
    points = _explore(evaluator, plane, samples, size, {}, lambda new_points: None)
    return _landscape(name, plane.low, plane.high, plane.positions, size, points, variance)


def _explore(
    evaluator: ModelLosses[SamplesT],
    plane: Plane,
    samples: SamplesT,
    size: int,
    known: Mapping[Point, Values],
    store: Callable[[dict[Point, Values]], None],
) -> dict[Point, Values]:
    """Return (loss, accuracy) at a plane's grid points (i, j). `explore` chooses the points that
    are needed, and skips the `known` ones. `store` is called with each batch of new points.
    """

    def evaluate(points: list[Point]) -> Mapping[Point, Values]:
        evaluated: dict[Point, Values] = {}
        for start in range(0, len(points), AT_ONCE):
            batch = points[start : start + AT_ONCE]
            where = torch.tensor(
                [[_at(plane, 0, i, size), _at(plane, 1, j, size)] for i, j in batch]
            )
            evaluations = evaluator.evaluate(plane.at(where), samples)
            nan = float("nan")
            values = [
                (nan if e.loss is None else e.loss, nan if e.accuracy is None else e.accuracy)
                for e in evaluations
            ]
            of_batch = dict(zip(batch, values, strict=True))
            store(of_batch)
            evaluated |= of_batch
        return evaluated

    return explore(size, evaluate, known)


def read(results: Results, surface: int, name: str, about: dict[str, Any]) -> Landscape:
    """Load a stored landscape. `about` is its stored description."""
    positions = {model: [(a, b) for a, b in places] for model, places in about["marks"].items()}
    low, high = ((a, b) for a, b in (about["low"], about["high"]))
    points = results.points(surface)
    return _landscape(name, low, high, positions, about["size"], points, about["variance"])


def _landscape(
    name: str,
    low: tuple[float, float],
    high: tuple[float, float],
    positions: dict[str, list[tuple[float, float]]],
    size: int,
    points: Mapping[Point, Values],
    variance: float | None,
) -> Landscape:
    """Build a landscape on a grid of `size` × `size` points between the corners `low` and `high`.
    Grid points that are not in `points` are interpolated.
    """
    steps = [k / (size - 1) for k in range(size)]
    a, b = ([low[k] + step * (high[k] - low[k]) for step in steps] for k in (0, 1))
    return Landscape(name, a, b, filled(size, points), positions, variance, len(points))


def _at(plane: Plane, axis: int, number: int, size: int) -> float:
    """Return the coordinate of grid point `number` along an axis."""
    low = plane.low[axis]
    high = plane.high[axis]
    return low + number / (size - 1) * (high - low)


def _plane(
    snapshots: list[Snapshot], kind: str, evaluator: ModelLosses[Any]
) -> tuple[Plane, float | None]:
    """Return the plane of this kind, and `Landscape.variance`. Raises LearnerError (job)."""
    last = snapshots[-1]
    average = last.mixed.mean(0)
    if kind == "random":
        return random_plane(average, evaluator.layout, evaluator.job.seed), None
    if kind == "models":
        if len(last.local) < 2:
            raise LearnerError("job", "a plane through models needs two peers or more")
        first, second = _furthest(last.local)
        names = [f"peer {first}", f"peer {second}", AVERAGE]
        return plane_through(
            torch.stack([last.local[first], last.local[second], average]), names
        ), None
    if kind == "paths":
        paths = {
            f"peer {peer}": torch.stack([snapshot.local[peer] for snapshot in snapshots])
            for peer in range(len(last.local))
        }
        start = snapshots[0].start.mean(0)
        paths[AVERAGE] = torch.stack([start, *(snapshot.mixed.mean(0) for snapshot in snapshots)])
        return principal_plane(paths)
    raise LearnerError("job", f"{kind!r} is no landscape; known: random, models, paths")


def _buffer_range(snapshots: list[Snapshot], trained: int) -> Tensor:
    """Return each buffer's least and largest value in all models, float32 [2, d − trained].

    Buffers, such as BatchNorm statistics, follow the `trained` weights. The plane clamps them to
    this range, because extrapolation could make a variance negative."""
    stages = [
        stage
        for snapshot in snapshots
        for stage in (snapshot.start, snapshot.local, snapshot.mixed)
    ]
    buffers = torch.cat([models[:, trained:] for models in stages])
    return torch.stack([buffers.amin(0), buffers.amax(0)])


def _furthest(models: Tensor) -> tuple[int, int]:
    """Return the indices of the two models with the largest distance, the smaller first."""
    distances = torch.cdist(models, models)
    place = int(distances.argmax())
    first, second = divmod(place, len(models))
    return min(first, second), max(first, second)
