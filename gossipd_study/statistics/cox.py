"""Cox regression: one site's partial log likelihood and its derivatives, for `newton`.

A row has the relative risk exp(x·β). Each event adds log(its row's risk / the sum of risks in its
risk set) to the likelihood. Ties follow Efron's rule: in the risk set of the k-th of d simultaneous
events (k from 0), the d tied rows have the weight 1 − k/d.

A row is in the risk sets up to and including its time and, with late entry, only after its entry.

Each site is a stratum. Its rows are compared only with each other, so no time leaves it.

Arrays have one entry per row, per event, or per distinct time. A `point` is β followed by an
intercept, which Cox regression does not use.
"""

from __future__ import annotations

import numpy as np

from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.newton import Derivatives
from gossipd_study.statistics.rows import Mask


class Cox:
    """The `newton.Likelihood` of one site's rows."""

    def __init__(
        self, x: Floats, times: Floats, has_event: Mask, entries: Floats | None = None
    ) -> None:
        """`x` is the design matrix [rows, terms]; the others are [rows]. Entries precede times."""
        self._x = x - x.sum(0) / max(1, len(x))  # centring does not change the likelihood
        self._has_event = has_event
        # From here on, a time is an index into the sorted distinct times.
        distinct_times, self._row_time = np.unique(times, return_inverse=True)
        self._time_count = len(distinct_times)
        self._event_time = self._row_time[has_event]
        self._first_time = np.zeros_like(self._row_time)  # at which a row is at risk
        if entries is not None:
            self._first_time = np.searchsorted(distinct_times, entries, side="right")

        events_at_time = np.bincount(self._event_time, minlength=self._time_count)
        events_before_time = np.cumsum(events_at_time) - events_at_time
        rank = np.argsort(np.argsort(self._event_time, kind="stable"))
        rank_in_tie = rank - events_before_time[self._event_time]  # k, [events]
        self._tie_size = events_at_time[self._event_time]  # d, [events]
        self._efron_fraction = rank_in_tie / self._tie_size

    @np.errstate(all="ignore")
    def derivatives(self, point: Floats) -> Derivatives:
        """Compute the log likelihood, its gradient and the information matrix at a point."""
        x = self._x
        risks, set_risks, set_means = self._risk_sets(point)
        expected_events = risks * self._sum_while_at_risk(1 / set_risks)  # [rows]
        return Derivatives(
            log_likelihood=float(np.log(risks[self._has_event] / set_risks).sum()),
            gradient=(self._has_event - expected_events) @ x,
            information=(x.T * expected_events) @ x - set_means.T @ set_means,
            means=np.zeros(x.shape[1]),
        )

    def scores(self, point: Floats) -> Floats:
        """Compute the score residuals [rows, terms + 1]: each row's share of the gradient.

        That is the sum, over the events, of (x − the risk set's mean) × (observed − expected). See
        Therneau and Grambsch, "Modeling survival data", 2000. The intercept's column is zero."""
        risks, set_risks, set_means = self._risk_sets(point)
        martingale_residuals = self._has_event - risks * self._sum_while_at_risk(1 / set_risks)
        scores = np.zeros((len(risks), len(point)))
        for term, means in enumerate(set_means.T):
            expected_means = risks * self._sum_while_at_risk(means / set_risks)
            observed_means = self._sum_by_time(means)[self._event_time] / self._tie_size
            scores[:, term] = self._x[:, term] * martingale_residuals + expected_means
            scores[self._has_event, term] -= observed_means
        return scores

    def _risk_sets(self, point: Floats) -> tuple[Floats, Floats, Floats]:
        """Return the risks [rows], and two figures of each event's risk set.

        These are its sum of risks [events], and its risk-weighted mean of x [events, terms]."""
        predictor = self._x @ point[:-1]
        risks = np.exp(predictor - predictor.max(initial=0))  # shifted to avoid overflow
        set_risks = self._sum_over_risk_set(risks)
        weighted_sums = np.column_stack(
            [self._sum_over_risk_set(risks * column) for column in self._x.T]
        )
        return risks, set_risks, weighted_sums / set_risks[:, None]

    def _sum_by_time(self, event_values: Floats) -> Floats:
        """Sum the values of simultaneous events: [events] → [times]."""
        return np.bincount(self._event_time, event_values, self._time_count).astype(np.float64)

    def _sum_over_risk_set(self, row_values: Floats) -> Floats:
        """Sum, for each event, the values of the rows in its risk set: [rows] → [events]."""
        at_time = np.bincount(self._row_time, row_values, self._time_count)
        entering = np.bincount(self._first_time, row_values, self._time_count)
        at_time[:-1] -= entering[1:]  # going back in time, these rows leave the risk set
        from_time_on = np.cumsum(at_time[::-1])[::-1]
        tied = self._sum_by_time(row_values[self._has_event])
        sums: Floats = (
            from_time_on[self._event_time] - self._efron_fraction * tied[self._event_time]
        )
        return sums

    def _sum_while_at_risk(self, event_values: Floats) -> Floats:
        """Sum the values of the events at which each row is at risk: [events] → [rows]."""
        up_to_time = np.cumsum(self._sum_by_time(event_values))
        tie_correction = self._sum_by_time(self._efron_fraction * event_values)
        sums: Floats = up_to_time[self._row_time] - self._has_event * tie_correction[self._row_time]
        sums -= np.append(0.0, up_to_time)[self._first_time]
        return sums
