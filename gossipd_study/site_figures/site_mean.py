"""One figure for several sites, from the figures and intervals that they show.

It is the mean of the sites' figures, weighted by their held-out records. The weights do not
depend on the figures: weights by precision would favour a site whose few records were all right.
The interval combines the sites' own, each side apart, so it stays asymmetric near a bound (MOVER:
Zou, Huang & Zhang, "A note on confidence interval estimation for a linear function of binomial
proportions", 2009). It is about these sites and these models, not about a further site.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

LARGEST = 1e100  # of a figure, so that sums of squares stay finite


class Estimate(msgspec.Struct, frozen=True):
    """A figure, and the ends of its 95 % interval; None if its records are too few for one."""

    value: float
    low: float | None = None
    high: float | None = None

    def __post_init__(self) -> None:
        if not all(abs(number or 0.0) <= LARGEST for number in (self.value, self.low, self.high)):
            raise ValueError("not a finite number")


@dataclass(frozen=True, slots=True)
class SiteEstimate:
    """A site's estimate from so many `records`."""

    estimate: Estimate
    records: int
    is_common: bool = False  # other sites may hold out the same records, as when they split one set


def weighted_mean(sites: Sequence[SiteEstimate]) -> Estimate:
    """Return the weighted mean with its 95 % interval, of one or more estimates with intervals."""
    records = sum(site.records for site in sites)
    value = sum(site.records * site.estimate.value for site in sites) / records

    def margin(end: str) -> float:
        """Return the distance from the mean to one end of its interval.

        Errors on different records add in squares. Those on the same records may all point in one
        direction, so they add fully."""
        own = []
        common = 0.0
        for site in sites:
            distance = abs(getattr(site.estimate, end) - site.estimate.value)
            if site.is_common:
                common += site.records * distance
            else:
                own.append(site.records * distance)
        return math.hypot(common, *own) / records

    ends = value, value - margin("low"), value + margin("high")
    return Estimate(*(max(-LARGEST, min(LARGEST, end)) for end in ends))
