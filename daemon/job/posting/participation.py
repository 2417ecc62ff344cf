"""Tracks which members train each added job.

Each member lists its added jobs in a notice, so that all members of a job compute the same mixing
graph. In the first job, every member takes part whose member entry says that it has a learner.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass
from typing import Annotated

import msgspec

from daemon.job.posting.notices import Notices
from daemon.job.state import topics
from daemon.job.state.notice_values import Codec
from overlay.membership.participants import Participants
from overlay.membership.revocations import Revocations
from overlay.wire.entries import Member, MemberEntry

Number = Annotated[int, msgspec.Meta(ge=-1, lt=2**31)]


@dataclass(frozen=True, slots=True)
class Part:
    """A member's entry for an added job that it trains.

    - `number`: the index of its part of a shared data set; −1 if it has none.
    - `restarts`: how often the member has restarted in this job. It is counted so that sums over
      all peers restart too.
    """

    number: int = -1
    restarts: int = 0


Parts = Mapping[str, Part]  # by peer id


def _encode(jobs: dict[str, Part]) -> str:
    return json.dumps({job: astuple(part) for job, part in sorted(jobs.items())})


def _decode(text: str) -> dict[str, Part]:
    entries = msgspec.json.decode(text, type=dict[str, tuple[Number, Number]])
    return {job: Part(number, restarts) for job, (number, restarts) in entries.items()}


# One member's entries by job, as the JSON {job: [number, restarts]}.
JOBS = topics.JOBS.with_codec(Codec(_encode, _decode))


class Participation:
    """The added jobs of each member, from its newest notice."""

    def __init__(self, notices: Notices, members: Participants) -> None:
        self._notices = notices
        self._members = members
        # Caches by job. `_cached_versions` are those of the notices and the member table from
        # which they were computed.
        self._announced: dict[str, dict[str, Part]] = {}
        self._live_parts: dict[str, dict[str, Part]] = {}
        self._cached_versions = (-1, -1)

    def parts(self, job: str) -> Parts:
        """Return the live members that train a job."""
        self._update()
        return self._live_parts.get(job, {})

    def announced(self, job: str) -> Parts:
        """Return the members that train a job, including those that are not live."""
        self._update()
        return self._announced.get(job, {})

    def _update(self) -> None:
        """Rebuild the caches if a notice or the member table has changed."""
        versions = (self._notices.version(JOBS.name), self._members.version)
        if versions == self._cached_versions:
            return
        self._cached_versions = versions
        self._announced = {}
        self._live_parts = {}
        for peer, jobs in self._notices.read_newest(JOBS).items():
            for job, part in jobs.items():
                self._announced.setdefault(job, {})[peer] = part
                if self._members.is_live(peer):
                    self._live_parts.setdefault(job, {})[peer] = part

    def announce(self, job: str, part: Part | None) -> None:
        """Announce that this peer trains a job or, if `part` is None, that it does not."""
        own_jobs = self._notices.read_own(JOBS) or {}
        own_jobs.pop(job, None)
        if part is not None:
            own_jobs[job] = part
        self._notices.publish(JOBS, own_jobs or None)


class JobMembers:
    """The member table as one added job sees it: an entry's flag `learner` is true only if that
    member trains this job.
    """

    def __init__(self, table: Participants, parts: Callable[[], Parts]) -> None:
        self._table = table
        self._parts = parts

    @property
    def version(self) -> int:
        """Grows with every change of the table."""
        return self._table.version

    @property
    def revocations(self) -> Revocations:
        """The members that are revoked."""
        return self._table.revocations

    @property
    def live_count(self) -> int:
        """How many members are alive or suspect, this peer included."""
        return self._table.live_count

    def is_live(self, peer: str) -> bool:
        """Whether a peer is a live member."""
        return self._table.is_live(peer)

    @property
    def me(self) -> MemberEntry:
        """This peer's own entry."""
        return _entry_in_job(self._table.me, self._parts())

    def get(self, peer: str) -> MemberEntry | None:
        """Return a peer's entry as this job sees it; None if the peer is unknown."""
        entry = self._table.get(peer)
        return None if entry is None else _entry_in_job(entry, self._parts())

    def live(self) -> list[MemberEntry]:
        """Return the alive and suspect members."""
        parts = self._parts()
        return [_entry_in_job(entry, parts) for entry in self._table.live()]

    def members(self) -> list[Member]:
        """Return all members with their states, including those that are not live."""
        parts = self._parts()
        return [Member(_entry_in_job(row.entry, parts), row.state) for row in self._table.members()]


def _entry_in_job(entry: MemberEntry, parts: Parts) -> MemberEntry:
    """Return a member's entry with the learner flag, part and incarnation that it has in a job."""
    part = parts.get(entry.peer_id)
    if part is None:
        return msgspec.structs.replace(entry, learner=False, part=-1)
    # An incarnation rises when a member restarts. Raise it too when only this job restarts there.
    incarnation = entry.incarnation + part.restarts
    return msgspec.structs.replace(entry, learner=True, part=part.number, incarnation=incarnation)
