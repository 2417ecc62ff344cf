"""The interface through which a job uses the overlay: members, links and the mixing graph.

The first job uses `overlay.runtime.Overlay` directly as its `Group`. Each added job has one from
`daemon.job.added_group`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from overlay.links.link import Link
from overlay.machine.versions import VersionConflict
from overlay.membership.revocations import Revocations
from overlay.membership.signatures import Signer
from overlay.topology.mixing_graph import Choice, Row, Topology
from overlay.transfer.data_link import Progress
from overlay.wire.entries import Member, MemberEntry
from overlay.wire.messages import Offer


class MemberTable(Protocol):
    """The member table, for reading; see `overlay.membership.table.Membership`."""

    # This peer's own entry.
    @property
    def me(self) -> MemberEntry: ...
    # A counter that grows with every change of the table.
    @property
    def version(self) -> int: ...
    # The members that are excluded from the network.
    @property
    def revocations(self) -> Revocations: ...
    @property
    def live_count(self) -> int: ...
    def is_live(self, peer: str) -> bool: ...
    def get(self, peer: str) -> MemberEntry | None: ...
    def live(self) -> list[MemberEntry]: ...
    # Return each member's entry and state, also of those that are not live.
    def members(self) -> list[Member]: ...


class Graph(Protocol):
    """The mixing graph; see `overlay.membership.job_graph.JobGraph`."""

    # This peer's id.
    @property
    def me(self) -> str: ...
    # The members to which this peer needs a link.
    @property
    def wanted(self) -> frozenset[str]: ...
    # The topology's name and parameters.
    @property
    def choice(self) -> Choice: ...
    # The graph of the ordinary rounds.
    @property
    def topology(self) -> Topology: ...
    # The second graph of `Group.average_exactly`, if any.
    @property
    def exact(self) -> Topology | None: ...
    # Return a member's partners in round `number`, with their mixing weights.
    def mixing(self, peer: str, number: int) -> Row: ...
    # Return the members that train the job.
    def learners(self) -> list[str]: ...


class Group(Protocol):
    @property
    def my_id(self) -> str: ...
    # Signs in this peer's name.
    @property
    def signer(self) -> Signer: ...
    @property
    def members(self) -> MemberTable: ...
    @property
    def graph(self) -> Graph: ...
    # The live links, by the neighbour's id.
    @property
    def links(self) -> Mapping[str, Link]: ...
    # Return a link's protocol version; without a link, the oldest supported one.
    def version_of(self, peer: str) -> int: ...
    # Return the peers that cannot link, because their release or this one is too old.
    def version_conflicts(self) -> tuple[VersionConflict, ...]: ...
    # The note is dropped if there is no link.
    def send_note(self, peer: str, body: bytes) -> None: ...
    def set_topology(self, choice: Choice) -> None: ...
    # Let only these members into the mixing graph. None lifts the limit.
    def limit_job(self, members: frozenset[str] | None) -> None: ...
    # Keep the links of a second graph, on which the merge gets the exact average of the members
    # that train, except those in `but`. None removes that graph.
    def average_exactly(self, but: frozenset[str] | None) -> None: ...
    # Send this peer's member entry to all members again. `part` claims a part of a shared data set.
    def describe_me(self, *, part: int = ...) -> None: ...
    # Fetch blob number `version` of a neighbour's `stream`. `scope` is a run's id, or a file's
    # digest. The neighbour first describes the blob in an `Offer`, which `check` can refuse by
    # raising FetchFailed. With `ahead`, the blob need not exist yet. Raises FetchFailed.
    async def fetch(
        self,
        peer: str,
        scope: str,
        stream: str,
        version: int,
        *,
        check: Callable[[Offer], None],
        progress: Progress = ...,
        ahead: bool = ...,
    ) -> tuple[Offer, memoryview]: ...
