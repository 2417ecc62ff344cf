"""Firth's correction, which keeps logistic estimates finite under separation.

The correction adds half the log determinant of the information to the log likelihood (Heinze and
Schemper, "A solution to the problem of separation in logistic regression", 2002). That is as if
each row had both outcomes once more, with half its leverage as the weight. The leverages need all
sites' information, so a step sums over the sites twice: without, and then with the correction.
"""

from __future__ import annotations

import numpy as np

from gossipd_study.statistics.computation import Computation
from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.generalized import Generalized
from gossipd_study.statistics.newton import State, pooled_state


def penalized(
    model: Generalized, min_pivots: Floats, site_count: int, point: Floats
) -> Computation[State | None]:
    """Evaluate the corrected likelihood of all sites at `point`, and solve for the Newton step.

    `model` is this site's logistic likelihood, and `point` is as in `newton`.

    `min_pivots` is infinite for the columns that were dropped as dependent before. Returns None if
    the sums are not finite at this point, or if a further column has become dependent."""
    log_likelihood, residuals, weights = model.fit_at(point)
    derivatives = model.derivatives_of(log_likelihood, residuals, weights)
    uncorrected = yield from pooled_state(point, derivatives, min_pivots)
    if uncorrected is None:
        return None
    solution = uncorrected.solution
    if (solution.kept != np.isfinite(min_pivots)).any():
        return None

    # The leverages [rows] are the diagonal of the hat matrix: w xᵀ I⁻¹ x for the information I.
    centred = model.x - derivatives.means
    leverages = weights * ((centred @ solution.inverse) * centred).sum(1)
    # The sites' likelihoods are summed, so each adds an equal share of the penalty.
    log_determinant = np.log(solution.pivots[solution.kept]).sum()
    log_likelihood += log_determinant / 2 / site_count
    if model.has_own_intercept:  # it is not in the shared information matrix, so add its part
        leverages += weights / derivatives.intercept_information
        log_likelihood += np.log(derivatives.intercept_information) / 2

    # Each residual y − p gains leverage × (1/2 − p), where p is the fitted probability.
    correction = leverages * (0.5 - model.y + residuals)
    corrected = model.derivatives_of(
        log_likelihood, residuals + correction, weights * (1 + leverages)
    )
    return (yield from pooled_state(point, corrected, min_pivots))
