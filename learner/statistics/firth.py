"""Firth's correction, which keeps logistic estimates finite under separation.

It adds half the log determinant of the information to the log likelihood (Heinze and Schemper, "A
solution to the problem of separation in logistic regression", 2002). That is as if each row had
both outcomes once more, with half its leverage as the weight. The leverages need all sites'
information, so a step takes two totals.
"""

from __future__ import annotations

import numpy as np

from learner.statistics.computation import Computation
from learner.statistics.fixed_point import Floats
from learner.statistics.generalized import Generalized
from learner.statistics.newton import State, totalled


def penalized(
    model: Generalized, floor: Floats, sites: int, point: Floats
) -> Computation[State | None]:
    """As `totalled`, with the correction."""
    value, residuals, weights = model.parts(point)
    plain = yield from totalled(point, model.derivatives_of(value, residuals, weights), floor)
    if plain is None or (plain.solved.kept != np.isfinite(floor)).any():
        return None
    x, solved = model.x - plain.own.means, plain.solved
    leverages = weights * ((x @ solved.inverse) * x).sum(1)
    value += np.log(solved.pivots[solved.kept]).sum() / 2 / sites
    if model.has_own_intercept:
        leverages += weights / plain.own.own_weight
        value += np.log(plain.own.own_weight) / 2
    pull = leverages * (0.5 - model.y + residuals)
    own = model.derivatives_of(value, residuals + pull, weights * (1 + leverages))
    return (yield from totalled(point, own, floor))
