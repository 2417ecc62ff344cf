"""Widens the intervals of a regression whose clustered errors rest on few ids.

With G ids, a term that varies within ids gets the t distribution with G − 1 degrees of freedom. One
that differs mostly between ids, like the arm of a cluster trial, is in effect fitted to G means.
Each such term and each intercept then costs a degree of freedom, and shrinks the residuals. So with
d degrees left, the sandwich variance is multiplied by G / d instead of G / (G − 1). For a balanced
linear model, that is about the exact t test of the ids' means.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy import special

from gossipd_study.statistics import design
from gossipd_study.statistics.computation import Computation
from gossipd_study.statistics.figures import NORMAL_95
from gossipd_study.statistics.regression_sample import Sample

MIN_CLUSTERS_FOR_NORMAL = 50  # here, G − 1 degrees of freedom widen an interval by 2.5 %


@dataclass(frozen=True, slots=True)
class Widening:
    """How a term's interval differs from the normal one with the usual variance."""

    degrees_of_freedom: int | None = None
    variance_factor: float = 1.0

    @property
    def quantile(self) -> float:
        """The number of standard errors on each side of a 95 % interval."""
        if self.degrees_of_freedom is None:
            return NORMAL_95
        return float(special.stdtrit(self.degrees_of_freedom, 0.975))

    def p_value(self, statistic: float) -> float:
        """Return the two-sided p value of an estimate over its standard error."""
        if self.degrees_of_freedom is None:
            return float(2 * special.ndtr(-abs(statistic)))
        return float(2 * special.stdtr(self.degrees_of_freedom, -abs(statistic)))


def has_few_clusters(sample: Sample) -> bool:
    """Return whether the errors are clustered, by too few ids for the normal distribution."""
    return sample.fit.errors == "clustered" and sample.patients < MIN_CLUSTERS_FOR_NORMAL


def widenings(sample: Sample) -> Computation[tuple[Widening, dict[str, Widening]]]:
    """Return the usual widening, and by name that of the terms which vary within ids."""
    if not has_few_clusters(sample) or not sample.group.checks_parts:  # 0.3.0 widens nothing
        return Widening(), {}
    rows = sample.complete  # also of idle sites, whose number and size must not follow
    varies = np.zeros(len(sample.terms), np.bool_)
    if rows.ids is not None:
        _, first_row, cluster = np.unique(rows.ids, return_index=True, return_inverse=True)
        for index, x in enumerate(design.matrix(rows, sample.terms, has_intercept=False).T):
            varies[index] = 2 * rows.patients_among(x != x[first_row][cluster]) > rows.patients
    has_own_intercept = len(rows) > 0 and not sample.shares_intercept  # or a stratum
    total = yield np.array([len(rows) > 0, has_own_intercept, *varies], np.int64)
    sites, own_intercepts, *votes = total.tolist()

    clusters = sample.patients
    within = {
        term.name: Widening(clusters - 1)
        for term, count in zip(sample.terms, votes, strict=True)
        if 2 * count > sites
    }
    parameters = own_intercepts + sample.has_shared_intercept + len(sample.terms) - len(within)
    freedom = max(1, clusters - parameters)
    # All variances but Cox's have the factor G / (G − 1) already.
    factor = (clusters if sample.fit.kind == "cox" else clusters - 1) / freedom
    return Widening(freedom, factor), within
