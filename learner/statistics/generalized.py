"""Logistic, linear and Poisson regression: one site's log likelihood and its derivatives."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from scipy import special

from learner.statistics.fixed_point import Floats
from learner.statistics.newton import Derivatives

Parts = tuple[float, Floats, Floats]  # the log likelihood; each row's residual and weight


def _logistic(z: Floats, y: Floats) -> Parts:
    sign = 2 * y - 1
    right, wrong = special.expit(sign * z), special.expit(-sign * z)
    return float(np.log(right).sum()), sign * wrong, right * wrong


def _linear(z: Floats, y: Floats) -> Parts:
    residuals = y - z
    return -float(residuals @ residuals) / 2, residuals, np.ones(len(y))


def _poisson(z: Floats, y: Floats) -> Parts:
    mean = np.exp(z)
    return float((y * z - mean).sum()), y - mean, mean


@dataclass(frozen=True, slots=True)
class Family:
    """`parts` takes the linear predictor and the outcome; `link` gives the predictor of a mean."""

    parts: Callable[[Floats, Floats], Parts]
    link: Callable[[float], float]


FAMILIES = {
    "logistic": Family(_logistic, special.logit),
    "linear": Family(_linear, float),
    "poisson": Family(_poisson, np.log),
}


@dataclass(frozen=True, slots=True)
class Generalized:
    """A `Likelihood` of x [rows, terms] and y [rows]; the linear one has the variance 1."""

    family: Family
    x: Floats
    y: Floats
    has_own_intercept: bool

    @np.errstate(all="ignore")
    def parts(self, point: Floats) -> Parts:
        """The family's, at this point."""
        return self.family.parts(self.x @ point[:-1] + point[-1], self.y)

    def derivatives(self, point: Floats) -> Derivatives:
        """See `Likelihood`."""
        return self.derivatives_of(*self.parts(point))

    @np.errstate(all="ignore")
    def derivatives_of(self, value: float, residuals: Floats, weights: Floats) -> Derivatives:
        """From the `parts`."""
        means, step, weight = np.zeros(self.x.shape[1]), 0.0, 0.0
        if self.has_own_intercept:
            weight = weights.sum()
            means, step = weights @ self.x / weight, residuals.sum() / weight
        x = self.x - means
        gradient = residuals @ x
        x *= np.sqrt(weights)[:, None]
        return Derivatives(value, gradient, x.T @ x, means, float(step), float(weight))

    def scores(self, point: Floats) -> Floats:
        """See `Likelihood`."""
        own, residuals = self.derivatives(point), self.parts(point)[1]
        last = np.full(len(self.y), 1 / own.own_weight if self.has_own_intercept else 0.0)
        found: Floats = np.column_stack([self.x - own.means, last]) * residuals[:, None]
        return found
