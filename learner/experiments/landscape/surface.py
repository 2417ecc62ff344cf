"""Evaluates a landscape on a square grid: coarsely at first, and finely only where it bends.

Each evaluation is a pass over many samples, so this saves much time. A cell of the grid is divided
while the loss in its middle differs from the mean of its corners. The remaining points are
interpolated.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping

Point = tuple[int, int]  # the indices (i, j) in the grid
Values = tuple[float, float]
"""Loss and accuracy."""

COARSE = 4  # the grid steps between the first points
# A cell is bent if the loss in its middle differs from the mean of its corners by more than this
# fraction of the whole range. Both are measured in logarithms, because losses differ by orders of
# magnitude.
BENT = 0.02

Evaluate = Callable[[list[Point]], Mapping[Point, Values]]


def explore(size: int, evaluate: Evaluate, known: Mapping[Point, Values]) -> dict[Point, Values]:
    """Evaluate the points that a grid of size × size needs, except the `known` ones, and return
    both. A grid that is small, or does not divide into coarse cells, needs every point.
    """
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
    # A cell is a square of `step` grid steps, named by its lowest corner.
    cells = [(i, j) for i in corners[:-1] for j in corners[:-1]]
    step = COARSE
    while step > 1 and cells:
        half = step // 2
        need({(i + half, j + half) for i, j in cells})
        scale = _range(evaluated)
        bent = [cell for cell in cells if _is_bent(cell, step, evaluated, scale)]
        # Divide each bent cell into four. Their new corners are the middles of its edges.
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
    """Return the loss at every point of the grid, indexed [j][i]. Points that were not evaluated
    are interpolated, linearly in the logarithm of the loss.
    """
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
    return math.log(1e12 if math.isnan(loss) else min(max(loss, 1e-12), 1e12))
