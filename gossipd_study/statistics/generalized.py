"""Generalized linear models (logistic, linear, Poisson): one site's log likelihood and derivatives.

With the canonical link, all three have the gradient Xᵀr and the information XᵀWX. A row's residual
r is its outcome minus its fitted mean, and its weight W is the variance at that mean. `newton` sums
these over the sites, and maximises the likelihood.

A `point` ends with this site's own intercept (0 if it has none). That intercept is eliminated from
the equations by centring X on its weighted means.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from scipy import special

from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.newton import Derivatives

RowFit = tuple[float, Floats, Floats]  # the log likelihood; each row's residual and weight


def _logistic(predictor: Floats, y: Floats) -> RowFit:
    sign = 2 * y - 1
    p_observed = special.expit(sign * predictor)  # the probability of the outcome that the row has
    p_opposite = special.expit(-sign * predictor)  # 1 − p_observed, without cancellation
    return float(np.log(p_observed).sum()), sign * p_opposite, p_observed * p_opposite


def _linear(predictor: Floats, y: Floats) -> RowFit:
    residuals = y - predictor
    return -float(residuals @ residuals) / 2, residuals, np.ones(len(y))


def _poisson(predictor: Floats, y: Floats) -> RowFit:
    mean = np.exp(predictor)
    return float((y * predictor - mean).sum()), y - mean, mean


@dataclass(frozen=True, slots=True)
class Family:
    """The distribution of the outcome."""

    fit: Callable[[Floats, Floats], RowFit]  # takes the linear predictor and the outcome, [rows]
    link: Callable[[float], float]  # turns a mean outcome into a linear predictor


FAMILIES = {
    "logistic": Family(_logistic, special.logit),
    "linear": Family(_linear, float),  # `float` is the identity link; the variance is 1
    "poisson": Family(_poisson, np.log),
}


@dataclass(frozen=True, slots=True)
class Generalized:
    """The `newton.Likelihood` of one site's design matrix x [rows, k] and outcomes y [rows]."""

    family: Family
    x: Floats
    y: Floats
    has_own_intercept: bool
    offset: Floats | float = 0.0  # added to the linear predictor: the log of each row's exposure

    @np.errstate(all="ignore")
    def fit_at(self, point: Floats) -> RowFit:
        """Compute the log likelihood, the residuals and the weights at a point."""
        predictor = self.x @ point[:-1] + point[-1] + self.offset
        return self.family.fit(predictor, self.y)

    def derivatives(self, point: Floats) -> Derivatives:
        """Compute the log likelihood, its gradient and the information matrix at a point."""
        return self.derivatives_of(*self.fit_at(point))

    @np.errstate(all="ignore")
    def derivatives_of(
        self, log_likelihood: float, residuals: Floats, weights: Floats
    ) -> Derivatives:
        """Compute the gradient and the information matrix from given residuals and weights."""
        means = np.zeros(self.x.shape[1])
        intercept_step = 0.0
        intercept_information = 0.0
        if self.has_own_intercept:
            intercept_information = weights.sum()
            intercept_step = residuals.sum() / intercept_information
            means = weights @ self.x / intercept_information
        x = self.x - means
        gradient = residuals @ x
        x *= np.sqrt(weights)[:, None]  # in place, to save a copy
        information = x.T @ x
        return Derivatives(
            log_likelihood,
            gradient,
            information,
            means,
            float(intercept_step),
            float(intercept_information),
        )

    def scores(self, point: Floats) -> Floats:
        """Compute each row's share of the gradient and of the intercept's step: [rows, k + 1]."""
        derivatives = self.derivatives(point)
        _, residuals, _ = self.fit_at(point)
        intercept_column = np.zeros(len(self.y))
        if self.has_own_intercept:
            intercept_column[:] = 1 / derivatives.intercept_information
        centred = self.x - derivatives.means
        scores: Floats = np.column_stack([centred, intercept_column]) * residuals[:, None]
        return scores
