"""Newton's method on the sum of the sites' log likelihoods, with one total a step.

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

from learner.statistics.computation import Computation
from learner.statistics.elimination import DEPENDENT, Solved, solve
from learner.statistics.fixed_point import Floats, totals_of_floats
from learner.statistics.rows import Mask

MOST_STEPS = 200
# Squared lengths of a step, in standard errors. Below FLAT, a variance that still grows by GROWTH
# belongs to an infinite estimate: then each whole step multiplies it by e.
SETTLED, FLAT, GROWTH = 1e-13, 1e-7, 0.5
NOISE = 1e-10  # of a log likelihood, as a share of it


class NotEstimable(Exception):
    """Why there is no regression. It follows from totals, so all sites raise it together."""


@dataclass(frozen=True, slots=True)
class Derivatives:
    """Of one site's log likelihood, after its intercept is eliminated. The intercept alone would
    move by `own_step`, and has the information `own_weight`. `means` are the columns' weighted
    means. All three are zero without such an intercept."""

    value: float
    gradient: Floats
    information: Floats
    means: Floats
    own_step: float = 0.0
    own_weight: float = 0.0


class Likelihood(Protocol):
    """Of one site's rows."""

    def derivatives(self, point: Floats) -> Derivatives:
        """They need not be finite."""

    def scores(self, point: Floats) -> Floats:
        """[rows, point]: each row's part in the `gradient`, and last in the `own_step`."""


@dataclass(frozen=True, slots=True)
class State:
    """All sites' log likelihood at a `point`, and the squared `length` of the next step."""

    point: Floats
    own: Derivatives
    value: float
    solved: Solved
    length: float

    @property
    def step(self) -> Floats:
        """To the next point."""
        return np.append(self.solved.x, self.own.own_step - self.own.means @ self.solved.x)


Evaluate = Callable[[Floats], Computation[State | None]]


def totalled(point: Floats, own: Derivatives, floor: Floats) -> Computation[State | None]:
    """None if a site's terms are not finite. A column whose pivot is below `floor` stays fixed."""
    upper = np.triu_indices(len(own.gradient))
    scalars = own.value, own.own_step * own.own_step * own.own_weight
    totals = yield from totals_of_floats(scalars, own.gradient, own.information[upper])
    if any(np.isnan(one).any() for one in totals):
        return None
    (value, own_lengths), gradient, triangle = totals
    information = np.zeros_like(own.information)
    information[upper] = information.T[upper] = triangle
    solved = solve(information, gradient, np.maximum(floor, DEPENDENT * np.diag(information)))
    return State(point, own, float(value), solved, solved.square + float(own_lengths))


def maximum(evaluate: Evaluate, state: State, longest: float) -> Computation[tuple[State, Mask]]:
    """The state at the maximum, and which coefficients are infinite; the others are then at their
    limits. A step is at most `longest`, or doubles the largest coefficient. Raises NotEstimable."""
    share, grows = 1.0, np.zeros_like(state.solved.kept)
    for _ in range(MOST_STEPS):
        limit = max(longest, np.abs(state.point[:-1]).max())
        if (size := share * np.abs(state.solved.x).max()) > limit:
            share *= limit / size
        found = yield from evaluate(state.point + share * state.step)
        noise = NOISE * (1 + abs(state.value))
        if found is None or found.value < state.value - noise:
            share /= 2
            continue
        if (state.solved.kept & ~found.solved.kept).any():  # a variance is beyond float64
            if grows.any() and state.length < np.sqrt(FLAT):
                return state, grows
            share /= 2
            continue
        grows = np.diag(found.solved.inverse) > (1 + share * GROWTH) * np.diag(state.solved.inverse)
        if found.length < (max(FLAT, noise) if grows.any() else SETTLED):
            return found, grows
        state, share = found, 1.0
    raise NotEstimable(
        f"it has not converged in {MOST_STEPS} steps; check whether one of statistics.terms"
        " determines the outcome"
    )
