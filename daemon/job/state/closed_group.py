"""Hides the members that are not sites of a closed study (`study.closed`) from that study's job.

These members may neither train the job nor learn anything about its runs. They stay in the network:
they relay links, and pass on the job and the orders to pause or stop it. But `ClosedGroup` wraps
the job's group, and shows them with the flag `learner` ("this member trains") set to false. So they
are in no mixing graph, and no round waits for them. `daemon.job.state.gate` checks `admits` before
any message about a run leaves this peer.

Rules kept here:
- the sites are those that the current job names, so the owner approves them together with the job;
- a member belongs to a site by its certificate (`daemon.job.state.sites`);
- the sites keep links among themselves, because other members do not get the sites' notices, and
  cannot forward them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from daemon.job.state.group import Graph, Group, MemberTable
from gossipd.messages import Message, Remedy
from learner.job.sections.study import Study
from overlay.links.link import Link
from overlay.wire.entries import Member, MemberEntry

OUTSIDE = Message(
    "the study is closed, and this peer is not one of its sites, so it trains and gets nothing",
    Remedy(
        "to take part, ask the founder for a site's ticket and a version of the job with that site",
        page="to take part, ask the founder to add your site",
    ),
    page="the study is closed, and this computer is not one of its sites",
)


class ClosedGroup:
    """A `Group` that differs from the wrapped group `whole` only in a closed study."""

    def __init__(self, whole: Group, members_of: Callable[[Iterable[str]], frozenset[str]]) -> None:
        """`members_of` maps the names of sites to the ids of their members."""
        self.whole = whole
        self._members_of = members_of
        self._sites: tuple[str, ...] = ()  # empty if the job is not a closed study
        self._admitted = frozenset[str]()
        # The version of the member table from which `_admitted` was computed.
        self._table_version = -1

    def __getattr__(self, name: str) -> Any:
        return getattr(self.whole, name)

    # `__getattr__` is too slow for the next three: a round reads them dozens of times.

    @property
    def my_id(self) -> str:
        return self.whole.my_id

    @property
    def links(self) -> Mapping[str, Link]:
        return self.whole.links

    @property
    def graph(self) -> Graph:
        return self.whole.graph

    @property
    def is_closed(self) -> bool:
        return bool(self._sites)

    @property
    def members(self) -> MemberTable:
        """The member table as the job sees it."""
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
    """A `MemberTable` in which members outside the study do not train. The entry `me` is not
    changed, because it shows what this peer's owner has chosen.
    """

    def __init__(self, table: MemberTable, admits: Callable[[str], bool]) -> None:
        self._table = table
        self._admits = admits

    def __getattr__(self, name: str) -> Any:
        return getattr(self._table, name)

    def get(self, peer: str) -> MemberEntry | None:
        entry = self._table.get(peer)
        return None if entry is None else self._in_study(entry)

    def live(self) -> list[MemberEntry]:
        return [self._in_study(entry) for entry in self._table.live()]

    def members(self) -> list[Member]:
        return [Member(self._in_study(row.entry), row.state) for row in self._table.members()]

    def _in_study(self, entry: MemberEntry) -> MemberEntry:
        if self._admits(entry.peer_id):
            return entry
        # A member that does not train claims no part of a split data set either (-1).
        return msgspec.structs.replace(entry, learner=False, part=-1)
