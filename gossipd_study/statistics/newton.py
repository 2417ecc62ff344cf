"""Maximises the sum of the sites' log likelihoods by Newton's method.

In each step, every site computes the gradient and the information matrix of its own rows. These
are summed in one total, and each site solves the same equations for the next step.

The sites share the coefficients, and each may have an intercept of its own. As a column of the
design, that intercept would put the site's sums into every total. So each site eliminates it from
its equations first (a Schur complement), which gives the same steps.

A `point` is the shared coefficients, followed by this site's intercept.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

import numpy as np

from gossipd.messages import Message, Remedy
from gossipd_study.statistics.computation import Computation
from gossipd_study.statistics.elimination import MIN_PIVOT_SHARE, Solution, solve
from gossipd_study.statistics.fixed_point import Floats, totals_of_floats
from gossipd_study.statistics.rows import Mask

MAX_STEPS = 200
# Limits for the Newton decrement: the squared length of the next step, in standard errors.
CONVERGED_DECREMENT = 1e-13
FLAT_DECREMENT = 1e-7  # the looser limit that applies while a coefficient diverges
# If the likelihood is flat and a step still raises a coefficient's variance by this share, its
# estimate is infinite. Each full step then multiplies the variance by e.
DIVERGING_GROWTH = 0.5
RELATIVE_NOISE = 1e-10  # the rounding error of a log likelihood


class NotEstimable(Exception):
    """The regression cannot be fitted. This follows from totals, so all sites raise it together."""


@dataclass(frozen=True, slots=True)
class Derivatives:
    """One site's log likelihood and its derivatives, after its own intercept is eliminated."""

    log_likelihood: float
    gradient: Floats  # [coefficients]
    information: Floats  # [coefficients, coefficients]
    # These three are zero if the site has no intercept of its own.
    means: Floats  # the weighted means of the design's columns, [coefficients]
    intercept_step: float = 0.0  # the intercept's Newton step if the coefficients stayed fixed
    intercept_information: float = 0.0


class Likelihood(Protocol):
    """A regression model on one site's rows."""

    def derivatives(self, point: Floats) -> Derivatives:
        """Compute the log likelihood and its derivatives at a point. They need not be finite."""

    def scores(self, point: Floats) -> Floats:
        """Compute each row's share of `gradient` and `intercept_step`: [rows, coefficients + 1]."""


@dataclass(frozen=True, slots=True)
class State:
    """One iteration of Newton's method."""

    point: Floats
    own: Derivatives  # of this site
    log_likelihood: float  # of all sites
    solution: Solution  # of Newton's equations: x is the step, and the inverse is the covariance
    decrement: float

    @property
    def step(self) -> Floats:
        """The full Newton step from `point`, including this site's intercept."""
        intercept_step = self.own.intercept_step - self.own.means @ self.solution.x
        return np.append(self.solution.x, intercept_step)


Evaluate = Callable[[Floats], Computation[State | None]]  # gives the state at a point


def pooled_state(point: Floats, own: Derivatives, min_pivots: Floats) -> Computation[State | None]:
    """Sum the sites' derivatives and solve for the next step; return None if any is not finite.

    A coefficient's *pivot* is the information that its column adds to the columns before it. If
    that is below its entry in `min_pivots`, it stays fixed, and is false in `solution.kept`."""
    upper = np.triu_indices(len(own.gradient))  # the information is symmetric, so send half
    own_decrement = own.intercept_step * own.intercept_step * own.intercept_information
    totals = yield from totals_of_floats(
        [own.log_likelihood, own_decrement], own.gradient, own.information[upper]
    )
    if any(np.isnan(total).any() for total in totals):
        return None
    (log_likelihood, intercepts_decrement), gradient, triangle = totals
    information = np.zeros_like(own.information)
    information[upper] = triangle
    information.T[upper] = triangle

    min_pivots = np.maximum(min_pivots, MIN_PIVOT_SHARE * np.diag(information))
    solution = solve(information, gradient, min_pivots)
    decrement = solution.quadratic_form + float(intercepts_decrement)
    return State(point, own, float(log_likelihood), solution, decrement)


def maximize(evaluate: Evaluate, state: State, max_step: float) -> Computation[tuple[State, Mask]]:
    """Iterate from `state` to the maximum, halving each step that fails. Raises NotEstimable.

    Returns the last state, and which coefficients are infinite; the others have converged. An
    estimate is infinite if, for example, its column separates the outcomes perfectly.

    A step changes each coefficient by at most max(`max_step`, largest absolute coefficient)."""
    fraction = 1.0  # of the full Newton step
    is_diverging = np.zeros_like(state.solution.kept)
    for _ in range(MAX_STEPS):
        limit = max(max_step, np.abs(state.point[:-1]).max())
        largest_change = fraction * np.abs(state.solution.x).max()
        if largest_change > limit:
            fraction *= limit / largest_change
        candidate = yield from evaluate(state.point + fraction * state.step)

        noise = RELATIVE_NOISE * (1 + abs(state.log_likelihood))
        if candidate is None or candidate.log_likelihood < state.log_likelihood - noise:
            fraction /= 2
            continue
        has_lost_column = (state.solution.kept & ~candidate.solution.kept).any()
        if has_lost_column:  # its variance has grown beyond the precision of float64
            # The last state had all columns. Accept it if the likelihood was nearly flat there.
            if is_diverging.any() and state.decrement < np.sqrt(FLAT_DECREMENT):
                return state, is_diverging
            fraction /= 2
            continue

        old_variances = np.diag(state.solution.inverse)
        new_variances = np.diag(candidate.solution.inverse)
        is_diverging = new_variances > (1 + fraction * DIVERGING_GROWTH) * old_variances
        tolerance = max(FLAT_DECREMENT, noise) if is_diverging.any() else CONVERGED_DECREMENT
        if candidate.decrement < tolerance:
            return candidate, is_diverging
        state = candidate
        fraction = 1.0
    remedy = Remedy(
        "check whether one of statistics.terms determines the outcome",
        page="check whether one of the columns determines the outcome",
    )
    raise NotEstimable(Message(f"it has not converged in {MAX_STEPS} steps", remedy))
