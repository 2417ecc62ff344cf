"""Holds the number of training records of each site, and computes mixing weights from them.
`daemon.job.posting.sizes` collects the numbers, in jobs that need them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from learner.job.sizes import records_around, weights_by_records
from overlay.topology.mixing_graph import Row


@dataclass(frozen=True, slots=True)
class SiteSizes:
    """`claims` has the number that each site has announced, by id, including this peer (`me`).
    `counted` has how much of each claim counts (`learner.job.sizes`). Both are empty if the job
    shares no numbers. A partner without a valid claim counts as one record."""

    me: str = ""
    claims: Mapping[str, int] = field(default_factory=dict)
    counted: Mapping[str, int] = field(default_factory=dict)

    @property
    def total(self) -> int:
        """The records that count, of all sites."""
        return sum(self.counted.values())

    @property
    def own(self) -> int:
        """The records that count for this peer."""
        return self.of(self.me)

    def of(self, peer: str) -> int:
        """The records that count for a member."""
        return self.counted.get(peer, 1)

    def ratio(self, peer: str) -> float:
        """How many times as much as this peer a member counts."""
        return self.of(peer) / self.own

    def around(self, partners: Iterable[str], row: Row) -> float:
        """The records at this peer and its partners (`records_around`)."""
        return records_around(self.own, {peer: self.of(peer) for peer in partners}, row)

    def weights(
        self, partners: Iterable[str], row: Row, around: Mapping[str, float]
    ) -> tuple[float, dict[str, float]]:
        """This peer's own weight, and those of the partners whose messages arrived. `around` has
        what each of these announced."""
        sizes = {peer: self.of(peer) for peer in partners}
        weights = weights_by_records(self.own, sizes, row, around)
        return max(0.0, 1.0 - sum(weights.values())), weights
