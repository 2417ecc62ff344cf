"""Evaluate a plane on a grid: coarsely at first, and finely where the surface bends.

A cell is divided while the loss in its middle differs from the mean of its corners. The rest is
interpolated. Points that are known already are not evaluated again.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

Point = tuple[int, int]
Values = tuple[float, float]
"""Loss and accuracy."""

COARSE = 4  # steps between the first points
# How far the loss in the middle may be from the mean of the corners, as a part of the whole range
# (both as logarithms: losses differ by orders of magnitude).
BENT = 0.02

Evaluate = Callable[[list[Point]], Mapping[Point, Values]]


def explore(size: int, evaluate: Evaluate, known: Mapping[Point, Values]) -> dict[Point, Values]:
    """Evaluate a grid of size × size points; `size` − 1 is a multiple of 4, or every point is
    evaluated. Returns those that were evaluated, with the `known` ones."""
    evaluated = dict(known)

    def need(points: set[Point]) -> None:
        missing = sorted(points - evaluated.keys())
        if missing:
            evaluated.update(evaluate(missing))

    if size < 2 * COARSE + 1 or (size - 1) % COARSE:
        need({(i, j) for i in range(size) for j in range(size)})
        return evaluated
    corners = range(0, size, COARSE)
    need({(i, j) for i in corners for j in corners})
    cells = [(i, j) for i in corners[:-1] for j in corners[:-1]]
    step = COARSE
    while step > 1 and cells:
        half = step // 2
        need({(i + half, j + half) for i, j in cells})
        scale = _range(evaluated)
        bent = [cell for cell in cells if _is_bent(cell, step, evaluated, scale)]
        need(
            {
                (i + a, j + b)
                for i, j in bent
                for a, b in ((half, 0), (0, half), (half, step), (step, half))
            }
        )
        cells = [(i + a, j + b) for i, j in bent for a in (0, half) for b in (0, half)]
        step = half
    return evaluated


def filled(size: int, points: Mapping[Point, Values]) -> list[list[float]]:
    """The loss at all points of the grid, row by row (j, then i): evaluated, or interpolated
    linearly between those that were."""
    import numpy as np
    from scipy.interpolate import griddata

    places = np.array(list(points))
    losses = np.array([_log(loss) for loss, _ in points.values()])
    columns, rows = np.meshgrid(range(size), range(size))
    surface = griddata(places, losses, (columns, rows), method="linear")
    result: list[list[float]] = np.exp(surface).tolist()
    return result


def _is_bent(cell: Point, step: int, points: Mapping[Point, Values], scale: float) -> bool:
    i, j = cell
    corners = [_log(points[i + a, j + b][0]) for a in (0, step) for b in (0, step)]
    middle = _log(points[i + step // 2, j + step // 2][0])
    return abs(middle - sum(corners) / 4) > BENT * scale


def _range(points: Mapping[Point, Values]) -> float:
    losses = [_log(loss) for loss, _ in points.values()]
    return max(losses) - min(losses)


def _log(loss: float) -> float:
    """The logarithm of a loss, within limits. NaN, from a diverged model, counts as the largest
    loss."""
    return math.log(min(max(loss, 1e-12), 1e12)) if loss == loss else math.log(1e12)
