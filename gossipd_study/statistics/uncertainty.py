"""Estimates the covariance of a fitted regression, and the effects of the sites.

The sites share the coefficients β, and each may have its own intercept (see `newton`). A site's
*level* is its linear predictor at the weighted means m of its own columns, so its intercept is
level − m·β. The difference between the intercepts of two sites, a *site effect*, therefore has the
variance

    Var(level₁) + Var(level₂) + dᵀ Cov(β) d − 2 dᵀ Cov(β, level₁ − level₂),  with d = m₁ − m₂.

This needs the other site's means. Only one site, the reference, reveals them. Each other site then
computes its own effect, and reveals only that and its variance. To reveal values, a site puts them
into a total to which the others add zeros.

`state` is always the last iteration of Newton's method.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from gossipd_study.statistics.computation import Computation, Group, Integers
from gossipd_study.statistics.fixed_point import Floats, total_of_floats, totals_of_floats
from gossipd_study.statistics.newton import Likelihood, State


@dataclass(frozen=True, slots=True)
class Covariance:
    """The covariance of the shared coefficients β and this site's level."""

    coefficients: Floats  # Cov(β), [coefficients, coefficients]
    level: float  # Var(level); 0 if the site has no intercept of its own
    cross: Floats  # Cov(β, level), [coefficients]


def by_model(state: State, dispersion: float) -> Covariance:
    """Return the model-based covariance: the inverse of the information, times `dispersion`."""
    information = state.own.intercept_information
    return Covariance(
        coefficients=dispersion * state.solution.inverse,
        level=dispersion / information if information else 0.0,
        cross=np.zeros_like(state.solution.x),
    )


def sandwich(
    model: Likelihood, state: State, ids: Integers | None, factor: float
) -> Computation[Covariance]:
    """Return Huber and White's robust covariance, times `factor`.

    Rows with the same patient number in `ids` form one cluster; without `ids`, each row is one."""
    scores = model.scores(state.point)  # each row's share of the gradient and the level's step
    if ids is not None:
        scores = np.column_stack([np.bincount(ids, weights=column) for column in scores.T])
    # How far each cluster moves the estimates.
    influence = scores[:, :-1] @ state.solution.inverse  # [clusters, coefficients]
    level_influence = scores[:, -1]  # [clusters]
    covariance = yield from total_of_floats(influence.T @ influence)
    return Covariance(
        coefficients=factor * covariance,
        level=factor * float(level_influence @ level_influence),
        cross=factor * level_influence @ influence,
    )


def site_effects(
    state: State, covariance: Covariance, zero_row: Floats, group: Group, shown: Sequence[int]
) -> Computation[Floats]:
    """Return, for each `shown` site, its estimate, variance and last Newton step: [shown, 3].

    The first shown site is the reference. Its estimate is its prediction for `zero_row`, the
    design's row for a record whose columns are all 0. The others have their difference from it."""
    step = state.step
    point = state.point + step
    own_intercept = point[-1]
    own_step = step[-1]

    # The reference site reveals its values.
    is_reference = group.own == shown[0]
    weight = 1.0 if is_reference else 0.0
    scalars, reference_means, reference_cross = yield from totals_of_floats(
        weight * np.array([own_intercept, own_step, covariance.level]),
        weight * state.own.means,
        weight * covariance.cross,
    )
    reference_intercept, reference_step, reference_variance = scalars

    if is_reference:
        estimate = reference_intercept + zero_row @ point[:-1]
        last_step = reference_step + zero_row @ step[:-1]
        distance = reference_means - zero_row
        variance = reference_variance
        cross = reference_cross
    else:
        estimate = own_intercept - reference_intercept
        last_step = own_step - reference_step
        distance = state.own.means - reference_means
        variance = reference_variance + covariance.level
        cross = covariance.cross - reference_cross
    variance += distance @ covariance.coefficients @ distance - 2 * distance @ cross

    # Each shown site reveals its own line.
    effects = np.zeros((len(shown), 3))
    if group.own in shown:
        effects[shown.index(group.own)] = (estimate, variance, last_step)
    return (yield from total_of_floats(effects))
