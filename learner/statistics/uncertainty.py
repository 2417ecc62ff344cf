"""The variances of a fitted regression, and the effects of the sites.

A site's intercept is its level at its own means, less those means times the coefficients. To
compare two sites, one must know the other's means. Only the reference site tells them; each other
site then computes its own effect, and tells only that and its variance.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from learner.statistics.computation import Computation, Group, Integers
from learner.statistics.fixed_point import Floats, total_of_floats, totals_of_floats
from learner.statistics.newton import Likelihood, State


@dataclass(frozen=True, slots=True)
class Covariance:
    """Of the `shared` coefficients, of this site's level at its `own` means, and `between` both."""

    shared: Floats
    own: float
    between: Floats


def by_model(state: State, dispersion: float) -> Covariance:
    """The inverse of the information."""
    own = dispersion / state.own.own_weight if state.own.own_weight else 0.0
    return Covariance(dispersion * state.solved.inverse, own, np.zeros_like(state.solved.x))


def sandwich(
    model: Likelihood, state: State, ids: Integers | None, factor: float
) -> Computation[Covariance]:
    """Huber and White's, times `factor`. Rows with the same id are one cluster."""
    scores = model.scores(state.point)
    if ids is not None:
        scores = np.column_stack([np.bincount(ids, column) for column in scores.T])
    influence, own = scores[:, :-1] @ state.solved.inverse, scores[:, -1]
    shared = yield from total_of_floats(influence.T @ influence)
    return Covariance(factor * shared, factor * float(own @ own), factor * own @ influence)


def site_effects(
    state: State, covariance: Covariance, zero: Floats, group: Group, shown: Sequence[int]
) -> Computation[Floats]:
    """[shown sites, 3]: the estimate, its variance, and its change in the last step. The first site
    has its intercept where the terms are `zero`; the others have their difference from it."""
    point, step = state.point + state.step, state.step
    own = [np.array([point[-1], step[-1], covariance.own]), state.own.means, covariance.between]
    is_reference = group.own == shown[0]
    (level, moved, variance), means, between = yield from totals_of_floats(
        *(part * is_reference for part in own)
    )
    if is_reference:
        level, moved, apart = level + zero @ point[:-1], moved + zero @ step[:-1], means - zero
    else:
        level, moved, apart = point[-1] - level, step[-1] - moved, state.own.means - means
        variance, between = variance + covariance.own, covariance.between - between
    variance += apart @ covariance.shared @ apart - 2 * apart @ between
    lines = np.zeros((len(shown), 3))
    lines[np.equal(shown, group.own)] = level, variance, moved
    return (yield from total_of_floats(lines))
