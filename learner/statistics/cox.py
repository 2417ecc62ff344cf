"""Cox regression: one site's partial log likelihood, with Efron's rule for ties.

Each site is a stratum. Its rows are compared only with each other, so no time leaves it.
"""

from __future__ import annotations

import numpy as np

from learner.statistics.fixed_point import Floats
from learner.statistics.newton import Derivatives
from learner.statistics.rows import Mask


class Cox:
    """A `Likelihood` of x [rows, terms]. Each event has a risk set: the rows that are followed at
    least as long. In that of the k-th of d tied events, the tied rows count 1 − k/d."""

    def __init__(self, x: Floats, times: Floats, has_event: Mask) -> None:
        self._x, self._has_event = x - x.sum(0) / max(1, len(x)), has_event
        different, self._time = np.unique(times, return_inverse=True)
        self._times = len(different)
        self._when = when = self._time[has_event]
        self._ties = np.bincount(when, minlength=self._times)
        ranks = np.argsort(np.argsort(when, kind="stable"))
        self._gone = (ranks - (np.cumsum(self._ties) - self._ties)[when]) / self._ties[when]

    @np.errstate(all="ignore")
    def derivatives(self, point: Floats) -> Derivatives:
        """See `Likelihood`."""
        x, (risks, sums, means) = self._x, self._risk_sets(point)
        expected = risks * self._over_events(1 / sums)
        value = float(np.log(risks[self._has_event] / sums).sum())
        information = (x.T * expected) @ x - means.T @ means
        gradient = (self._has_event - expected) @ x
        return Derivatives(value, gradient, information, np.zeros(x.shape[1]))

    def scores(self, point: Floats) -> Floats:
        """The score residuals (Therneau and Grambsch, "Modeling survival data", 2000)."""
        risks, sums, means = self._risk_sets(point)
        residuals = self._has_event - risks * self._over_events(1 / sums)
        found = np.zeros((len(risks), len(point)))
        for at, mean in enumerate(means.T):
            found[:, at] = self._x[:, at] * residuals + risks * self._over_events(mean / sums)
            found[self._has_event, at] -= self._by_time(mean)[self._when] / self._ties[self._when]
        return found

    def _risk_sets(self, point: Floats) -> tuple[Floats, Floats, Floats]:
        """Each row's risk; and for each event, its set's sum of risks and weighted means of x."""
        z = self._x @ point[:-1]
        risks = np.exp(z - z.max(initial=0))
        sums = self._over_rows(risks)
        weighted = np.column_stack([self._over_rows(risks * column) for column in self._x.T])
        return risks, sums, weighted / sums[:, None]

    def _by_time(self, of_events: Floats) -> Floats:
        return np.bincount(self._when, of_events, self._times).astype(np.float64)

    def _over_rows(self, of_rows: Floats) -> Floats:
        """For each event, the sum over its risk set."""
        later = np.cumsum(np.bincount(self._time, of_rows, self._times)[::-1])[::-1]
        tied = self._by_time(of_rows[self._has_event])
        found: Floats = later[self._when] - self._gone * tied[self._when]
        return found

    def _over_events(self, of_events: Floats) -> Floats:
        """For each row, the sum over the events in whose risk sets it is."""
        earlier, tied = np.cumsum(self._by_time(of_events)), self._by_time(self._gone * of_events)
        found: Floats = earlier[self._time] - self._has_event * tied[self._time]
        return found
