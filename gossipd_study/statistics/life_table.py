"""Life tables, and what follows from them: the Kaplan-Meier estimate and the log-rank test.

Tables with the same times can be added over sites, which `kaplan_meier` does. This module has only
the arithmetic.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from scipy import special

from gossipd_study.answer.descriptions import LogRank
from gossipd_study.statistics.computation import Integers
from gossipd_study.statistics.elimination import solve
from gossipd_study.statistics.figures import NORMAL_95, rounded
from gossipd_study.statistics.fixed_point import Floats

TOLERANCE = 1e-12  # a product that should be 0.5 may be slightly more


@dataclass(frozen=True, slots=True)
class LifeTable:
    """The counts behind one survival curve at rising times, both [times]."""

    at_risk: Integers
    events: Integers

    def survival_with_interval(self) -> Floats:
        """Return [3, times]: the Kaplan-Meier estimate, and the low and high end of its interval.

        The 95 % interval uses Greenwood's variance on the log(−log) scale."""
        at_risk = self.at_risk
        events = self.events
        survival = np.cumprod(1 - events / np.maximum(at_risk, 1))
        variance_of_log = np.cumsum(events / np.maximum(at_risk * (at_risk - events), 1))
        errors = np.zeros_like(survival)
        is_inside = (survival > 0) & (survival < 1)
        errors[is_inside] = np.sqrt(variance_of_log[is_inside]) / -np.log(survival[is_inside])
        exponents = np.exp(NORMAL_95 * np.outer([0, 1, -1], errors))
        estimates: Floats = survival**exponents
        return estimates

    def median_indices(self) -> list[int | None]:
        """Return the indices of the median survival time, and of its interval's low and high end.

        These are the first times at which the curve and the ends of its interval fall to one half
        (Brookmeyer and Crowley, 1982). None means that this is not reached."""
        indices = []
        for curve in self.survival_with_interval():
            at_most_half = np.flatnonzero(curve <= 0.5 + TOLERANCE)
            indices.append(int(at_most_half[0]) if len(at_most_half) else None)
        return indices


def excess_events(at_risk: Integers, events: Integers) -> tuple[Floats, Floats]:
    """Return each curve's observed minus expected events [curves], and their covariance matrix.

    Both arguments are [curves, times]. If all curves have the same hazard, the events at one time
    fall on the curves hypergeometrically, in proportion to their rows at risk."""
    all_at_risk = at_risk.sum(0)
    all_events = events.sum(0)
    shares = at_risk / np.maximum(all_at_risk, 1)
    excess = (events - shares * all_events).sum(1)

    weighted = shares * all_events * (all_at_risk - all_events) / np.maximum(all_at_risk - 1, 1)
    off_diagonal = weighted @ shares.T
    np.fill_diagonal(off_diagonal, 0)
    covariance = np.diag(off_diagonal.sum(1)) - off_diagonal  # each row sums to zero
    return excess, covariance


def log_rank_test(excess: Floats, covariance: Floats) -> LogRank | None:
    """Test whether curves differ, from their `excess_events`; None if nothing can be compared."""
    # The excesses sum to zero, so the first curve adds nothing.
    solution = solve(covariance[1:, 1:], excess[1:])
    degrees_of_freedom = int(solution.kept.sum())
    if not degrees_of_freedom:
        return None
    chi_square = solution.quadratic_form
    p = special.chdtrc(degrees_of_freedom, chi_square)
    return LogRank(rounded(chi_square), degrees_of_freedom, rounded(p))
