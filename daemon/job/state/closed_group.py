"""Limits a job's `Group` (its view of the overlay) to the sites of a closed study (`study.closed`),
so that no other member trains it or learns anything about its runs.

Other members stay in the network: they relay links, and pass on the job and its orders. But for
this job they have no learner, so no mixing graph has them and no round waits for them. The gate
asks `admits` before anything about a run leaves this peer.

Rules kept here:
- the sites are those that the current job names, and so those that its approval names;
- a member belongs to a site by its certificate (`daemon.job.state.sites`);
- the sites keep links among themselves, because other members do not get their notices to pass on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from daemon.job.state.group import Graph, Group, MemberTable
from gossipd.messages import Message, Remedy
from learner.job.sections.study import CLOSED_SINCE, Study
from overlay.links.link import Link
from overlay.wire.records import Member, Record

OUTSIDE = Message(
    "the study is closed, and this peer is not one of its sites, so it trains and gets nothing",
    Remedy(
        "to take part, ask the founder for a site's ticket and a version of the job with that site",
        page="to take part, ask the founder to add your site",
    ),
    page="the study is closed, and this computer is not one of its sites",
)


class ClosedGroup:
    """A `Group` that differs from the `whole` one only while its job is a closed study."""

    def __init__(self, whole: Group, members_of: Callable[[Iterable[str]], frozenset[str]]) -> None:
        """`members_of` returns the ids of the members that stand for some sites."""
        self.whole = whole
        self._members_of = members_of
        self._sites: tuple[str, ...] = ()  # empty while the job is open
        self._admitted = frozenset[str]()
        self._table_version = -1  # from which `_admitted` was computed

    def __getattr__(self, name: str) -> Any:
        return getattr(self.whole, name)

    # A round reads these dozens of times, and `__getattr__` is slow.

    @property
    def my_id(self) -> str:
        """See `Group`."""
        return self.whole.my_id

    @property
    def links(self) -> Mapping[str, Link]:
        """See `Group`."""
        return self.whole.links

    @property
    def graph(self) -> Graph:
        """See `Group`."""
        return self.whole.graph

    @property
    def is_closed(self) -> bool:
        """Whether the current job is a closed study."""
        return bool(self._sites)

    @property
    def members(self) -> MemberTable:
        """The member table, in which only admitted members have learners."""
        if not self._sites:
            return self.whole.members
        return _AdmittedLearners(self.whole.members, self.admits)

    def begin_run(self, study: Study) -> None:
        """Take the sites of a new job."""
        self._sites = study.sites if study.closed else ()
        self._table_version = -1
        self.limit_graph()

    def admits(self, peer: str) -> bool:
        """Whether a member may take part in the current job."""
        return not self._sites or peer in self._site_members()

    def is_too_old(self, peer: str) -> bool:
        """Whether the study is closed, and a neighbour's release would pass its notices to all."""
        is_older = peer in self.whole.links and self.whole.version_of(peer) < CLOSED_SINCE
        return self.is_closed and is_older

    def limit_graph(self) -> None:
        """Tell the overlay which members the mixing graph may have now."""
        self.whole.limit_job(self._site_members() if self._sites else None)

    def _site_members(self) -> frozenset[str]:
        version = self.whole.members.version
        if version != self._table_version:
            self._table_version = version
            self._admitted = self._members_of(self._sites)
        return self._admitted


class _AdmittedLearners:
    """Implements `MemberTable`. Its `me` is unchanged: it has the owner's own choice."""

    def __init__(self, table: MemberTable, admits: Callable[[str], bool]) -> None:
        self._table = table
        self._admits = admits

    def __getattr__(self, name: str) -> Any:
        return getattr(self._table, name)

    def get(self, peer: str) -> Record | None:
        record = self._table.get(peer)
        return None if record is None else self._in_study(record)

    def live(self) -> list[Record]:
        return [self._in_study(record) for record in self._table.live()]

    def members(self) -> list[Member]:
        return [Member(self._in_study(row.record), row.state) for row in self._table.members()]

    def _in_study(self, record: Record) -> Record:
        if self._admits(record.peer_id):
            return record
        return msgspec.structs.replace(record, learner=False, part=-1)
