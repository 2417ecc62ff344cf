"""Computes the mixing graphs of one job from the member table.

Every peer computes the same graphs, without any negotiation. Their nodes are the members that train
the job, which `learners` lists.

A job can need two graphs. `topology` is for the ordinary rounds, each of which only brings the
models closer together. `exact` is for the merge, which leaves all peers with the same average.
"""

from __future__ import annotations

from overlay.membership.table import Membership
from overlay.topology.mixing_graph import Choice, Row, Topology, exact, make
from overlay.topology.rings import IsMember, Rings


class JobGraph:
    """Computes the graph from the member table. Call `invalidate` when the members change."""

    def __init__(
        self, table: Membership, rings: Rings, choice: Choice, takes_part: IsMember, *, seed: str
    ) -> None:
        """`rings` contain all known peers, and the function `takes_part` selects the members that
        train this job. `seed` is the network's id.
        """
        self._table = table
        self._rings = rings
        self._takes_part = takes_part
        self.choice = choice
        self.topology: Topology = make(choice, rings, takes_part, table.get, seed=seed)
        # None until `average_exactly` asks for it.
        self.exact: Topology | None = None
        self.but: frozenset[str] | None = None  # the members that `exact` leaves out

    @property
    def me(self) -> str:
        """This peer's id."""
        return self._table.my_id

    @property
    def wanted(self) -> frozenset[str]:
        """The members to which this peer needs a link for this job."""
        links = self.topology.links(self.me)
        if self.choice.links_all and self._takes_part(self.me):
            links = frozenset(self.learners()) - {self.me}
        return links if self.exact is None else links | self.exact.links(self.me)

    def average_exactly(self, but: frozenset[str] | None) -> None:
        """Build `exact` from all members of the job except those in `but`, and add its links to
        `wanted`. None removes that graph."""
        self.but = but
        if but is None:
            self.exact = None
            return
        members: IsMember = lambda peer: peer not in but and self._takes_part(peer)  # noqa: E731
        self.exact = exact(self.choice, self.topology, self._rings, members)

    def invalidate(self) -> None:
        """Drop the cached graphs, because the members have changed."""
        self.topology.invalidate()
        if self.exact is not None:
            self.exact.invalidate()

    def mixing(self, peer: str, number: int) -> Row:
        """Return a member's row of the mixing matrix in round `number`: its partners, with their
        weights. It is empty for a peer that does not train the job.
        """
        return self.topology.row(peer, number)

    def learners(self) -> list[str]:
        """The members that take part, in the order of the first ring."""
        return self._rings.order(self._takes_part)
