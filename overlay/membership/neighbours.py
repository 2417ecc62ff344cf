"""Computes from the member table this peer's links, its observers, and its partners in each job.

Rules kept here:
- each *hash ring* is a circular order of all members. A live member has links to its neighbours on
  three rings, and they observe each other. So the overlay stays connected with any job's topology;
- a job's mixing graph contains only the members that take part in the job. Its edges are links too,
  and jobs share their links;
- a job can be limited to some members. These have links that connect them without other members;
- a hidden member has links to its relays (`entry.relays`);
- a relay-only member (`table.relays`) is on the rings, but in no job, and does not forward messages
  about training. So its ring neighbours also link past it: in the ring A, R, B with a relay-only R,
  A links to B;
- links and observers are symmetric, and equal tables give equal neighbours.
"""

from __future__ import annotations

from collections.abc import Sequence

from overlay.membership.job_graph import JobGraph
from overlay.membership.table import Change, Membership
from overlay.topology.mixing_graph import Choice, Row, Topology
from overlay.topology.rings import IsMember, Rings
from overlay.wire.entries import State

# The key of the network's first job.
MAIN = ""
# Three rings give each member six neighbours and observers. The spectral gap is 0.22 at 1,000
# peers.
MEMBERSHIP_RINGS = 3


class Neighbourhood:
    """The hash rings and the mixing graphs of one member table; `follow` updates them.

    Every participant that has a learner takes part in the first job. A `Choice` is the name of a
    topology with its parameters.
    """

    def __init__(self, network_id: str, table: Membership, *, rings: Rings | None = None) -> None:
        """`rings` are existing rings that already have the table's peers; by default, they are
        built here.
        """
        self._table = table
        self._network_id = network_id
        self._choice = Choice()
        # The topology and the members of each added job.
        self._added_jobs: dict[str, tuple[Choice, frozenset[str]]] = {}
        # By job: the only members that may take part.
        self._allowed_members: dict[str, frozenset[str]] = {}
        self._rings = rings or self._build_rings(network_id)
        self.clients = table.clients()
        self._graphs: dict[str, JobGraph] = {}  # by job
        self._make_graphs()
        # Caches of `all_wanted` and `watched`; None if they must be computed again.
        self._wanted: frozenset[str] | None = None
        self._watched: frozenset[str] | None = None

    def rebuild(self, network_id: str, choice: Choice) -> None:
        """Compute everything again for a new network id or topology."""
        self._network_id = network_id
        self._choice = choice
        self._rings = self._build_rings(network_id)
        self.main.average_exactly(but=None)  # or `_make_graphs` would keep the merge's graph
        self._make_graphs()
        self._wanted = self._watched = None

    def set_job(self, job: str, choice: Choice, members: frozenset[str]) -> None:
        """Set the topology and the members of an added job, so that its links are wanted too. An
        empty `members` removes the job."""
        if self._added_jobs.get(job) == (choice, members):
            return
        self._added_jobs[job] = choice, members
        if not members:
            del self._added_jobs[job]
        if choice.rings > MEMBERSHIP_RINGS:
            self._rings = self._build_rings(self._network_id)
        self._make_graphs()
        self._wanted = None

    def limit_job(self, job: str, members: frozenset[str] | None) -> bool:
        """Let only these members take part in a job; None lifts the limit. Returns whether that is
        a change."""
        if self._allowed_members.get(job) == members:
            return False
        if members is None:
            del self._allowed_members[job]
        else:
            self._allowed_members[job] = members
        self._make_graphs()
        self._wanted = None
        return True

    @property
    def main(self) -> JobGraph:
        return self._graphs[MAIN]

    def graph(self, job: str) -> JobGraph:
        """The mixing graph of a job; an empty one for a job that has none here."""
        return self._graphs.get(job) or self._job_graph(Choice(), lambda peer: False)

    def average_exactly(self, but: frozenset[str] | None, job: str = "") -> None:
        """Also want the links for a job's merge, which has a graph of its own. `but` has the
        members to leave out. None removes that graph.
        """
        self.graph(job).average_exactly(but)
        self._wanted = None

    def follow(self, changes: Sequence[Change]) -> None:
        """Update the graphs after members have joined, died, left, or changed their entries."""
        for change in changes:
            if self._table.my_id in change.entry.relays:
                self.clients.add(change.entry.peer_id)
            else:
                self.clients.discard(change.entry.peer_id)
        # A member that only becomes suspect keeps its place in all graphs.
        relevant = [
            change
            for change in changes
            if not (change.before is State.ALIVE and change.state is State.SUSPECT)
        ]
        if not relevant or self._is_unaffected_by(relevant):
            return
        for change in relevant:
            self._rings.add(change.entry.peer_id)
        for graph in self._graphs.values():
            graph.invalidate()
        self._wanted = self._watched = None

    def forget(self, peer: str) -> None:
        """Remove a member from the rings, because the table has dropped it."""
        self._rings.discard(peer)

    @property
    def wanted(self) -> frozenset[str]:
        """The members that this peer should have a link to, except relay-only members."""
        relay_only = self._table.relays
        return self.all_wanted - relay_only if relay_only else self.all_wanted

    @property
    def all_wanted(self) -> frozenset[str]:
        """The members that this peer should have a link to."""
        if self._wanted is None:
            own_relays = self._table.me.relays
            clients_and_relays = filter(self._table.is_live, self.clients.union(own_relays))
            partners = (graph.wanted for graph in self._graphs.values())
            self._wanted = self.watched.union(
                clients_and_relays, self._beyond_relay_only(self.me), *partners
            )
        return self._wanted

    def _beyond_relay_only(self, peer: str) -> frozenset[str]:
        """Return a member's neighbours on rings without the relay-only members, if any exist."""
        if not self._table.relays or not self._table.is_participant(peer):
            return frozenset()
        return self._rings.neighbours(peer, MEMBERSHIP_RINGS, self._table.is_participant)

    @property
    def watched(self) -> frozenset[str]:
        """The members that this peer observes, and that observe it."""
        if self._watched is None:
            self._watched = self.observers(self._table.my_id)
        return self._watched

    def observers(self, peer: str) -> frozenset[str]:
        """The members whose accusations against `peer` count: its neighbours on the rings."""
        if not self._table.is_live(peer):
            return frozenset()
        return self._rings.neighbours(peer, MEMBERSHIP_RINGS, self._table.is_live)

    def links(self, peer: str) -> frozenset[str]:
        """The members to which `peer` needs a link, on the rings and for the first job."""
        return self.observers(peer) | self._beyond_relay_only(peer) | self.topology.links(peer)

    def nearby(self, peer: str, places: int = 1) -> frozenset[str]:
        """The live members at most `places` positions from a peer on some ring. Only live members
        count as positions; the peer itself may be dead."""
        return self._rings.neighbours(peer, MEMBERSHIP_RINGS, self._table.is_live, places)

    def mixing(self, peer: str, number: int) -> Row:
        """A member's partners in the first job's round `number`, with weights; empty if it does not
        train."""
        return self.main.mixing(peer, number)

    @property
    def me(self) -> str:
        return self._table.my_id

    def members(self) -> list[str]:
        """The live members, in the order of the first ring."""
        return self._rings.order(self._table.is_live)

    def learners(self) -> list[str]:
        """The members that take part in the first job, in the order of the first ring."""
        return self.main.learners()

    @property
    def rings(self) -> Rings:
        """The hash rings of all known peers."""
        return self._rings

    @property
    def choice(self) -> Choice:
        """The name and the parameters of the first job's topology."""
        return self._choice

    @property
    def topology(self) -> Topology:
        """The first job's graph for the ordinary rounds."""
        return self.main.topology

    @property
    def exact(self) -> Topology | None:
        """The first job's graph for the merge (`average_exactly`); None without one."""
        return self.main.exact

    def _build_rings(self, network_id: str) -> Rings:
        """Build as many rings as any job needs."""
        choices = self._choice, *(choice for choice, _ in self._added_jobs.values())
        rings = Rings(network_id, max(MEMBERSHIP_RINGS, *(choice.rings for choice in choices)))
        for entry in self._table.entries():
            rings.add(entry.peer_id)
        return rings

    def _make_graphs(self) -> None:
        def participants_among(members: frozenset[str]) -> IsMember:
            return lambda peer: peer in members and self._table.is_participant(peer)

        def limited(job: str, takes_part: IsMember) -> IsMember:
            allowed = self._allowed_members.get(job)
            if allowed is None:
                return takes_part
            return lambda peer: peer in allowed and takes_part(peer)

        before = self._graphs
        self._graphs = {MAIN: self._job_graph(self._choice, limited(MAIN, self._is_learner))}
        for job, (choice, members) in self._added_jobs.items():
            self._graphs[job] = self._job_graph(choice, limited(job, participants_among(members)))
        # A limited job gets a second graph, with the default topology, only to connect its members.
        for job, members in self._allowed_members.items():
            self._graphs[f"members of {job}"] = self._job_graph(
                Choice(), participants_among(members)
            )
        # Keep the graph of each job's merge.
        for job in self._graphs.keys() & before.keys():
            self._graphs[job].average_exactly(before[job].but)

    def _job_graph(self, choice: Choice, takes_part: IsMember) -> JobGraph:
        return JobGraph(self._table, self._rings, choice, takes_part, seed=self._network_id)

    def _is_unaffected_by(self, changes: Sequence[Change]) -> bool:
        """Whether these changes cannot affect this peer's links, because each only removes a member
        to which this peer needs no link."""
        wanted = self._wanted
        return (
            wanted is not None
            # A *local* topology changes only around the removed member. In any other, and in a
            # merge's graph, the removal renumbers the members.
            and all(g.exact is None and g.topology.is_local for g in self._graphs.values())
            # With up to seven members, every member is a neighbour of every other.
            and self._table.live_count - len(self._table.relays) > 2 * MEMBERSHIP_RINGS + 1
            and wanted.isdisjoint([change.entry.peer_id for change in changes])
            and all(change.vanished for change in changes)
        )

    def _is_learner(self, peer: str) -> bool:
        entry = self._table.live_entry(peer)
        return entry is not None and entry.learner and peer not in self._table.relays
