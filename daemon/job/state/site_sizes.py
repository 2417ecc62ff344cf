"""Each site's number of training records, and the mixing weights that follow from them.

Here, every member that trains counts as a site. `daemon.job.posting.sizes` collects the numbers, in
jobs that need them. A `row` has the weights that the graph itself gives this peer's partners.

Peer i has n_i records, and v_i is the sum of these numbers over i and its partners. It gives
partner j the weight n_j / max(v_i, v_j), and keeps the rest. These Metropolis–Hastings weights
preserve the average of all models, weighted by records. On a complete graph, they are FedAvg's
weights. `learner.job.sizes` has the formula for a graph that has its own weights.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from learner.job.sizes import records_around, weights_by_records
from overlay.topology.mixing_graph import Row


@dataclass(frozen=True, slots=True)
class SiteSizes:
    """The numbers of training records of all sites.

    - `me`: this peer's id.
    - `claims`: the number that each site has announced, by peer id, including this peer.
    - `counted`: the numbers that the weights use. They can differ from the claims, as when a robust
      rule cuts the largest ones (`learner.job.sizes.counted`).
    - `is_chosen`: whether gossipd has chosen the job's weighting.

    Both mappings are empty if the job shares no numbers. A partner without a valid claim counts as
    one record.
    """

    me: str = ""
    claims: Mapping[str, int] = field(default_factory=dict)
    counted: Mapping[str, int] = field(default_factory=dict)
    is_chosen: bool = False

    @property
    def total(self) -> int:
        """The sum of the counted records of all sites."""
        return sum(self.counted.values())

    @property
    def own(self) -> int:
        """The records that count for this peer."""
        return self.of(self.me)

    def of(self, peer: str) -> int:
        """The records that count for a member."""
        return self.counted.get(peer, 1)

    def ratio(self, peer: str) -> float:
        """Return a member's counted records divided by this peer's."""
        return self.of(peer) / self.own

    def around(self, partners: Iterable[str], row: Row) -> float:
        """Return this peer's v_i, which it announces to its partners."""
        return records_around(self.own, {peer: self.of(peer) for peer in partners}, row)

    def weights(
        self, partners: Iterable[str], row: Row, around: Mapping[str, float]
    ) -> tuple[float, dict[str, float]]:
        """Return this peer's own mixing weight, and the weight of each partner whose message
        arrived. `around` has the v_j that each of these partners has announced.
        """
        sizes = {peer: self.of(peer) for peer in partners}
        weights = weights_by_records(self.own, sizes, row, around)
        return max(0.0, 1.0 - sum(weights.values())), weights
