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
class JobEntry:
    """A member's entry for an added job that it trains.

    - `number`: the index of its part of a shared data set; −1 if it has none.
    - `restarts`: how often the member has restarted in this job. Some algorithms keep a sum over
      all peers, which must begin anew then (see `epoch` in `exchange.gossip.rounds`).
    """

    number: int = -1
    restarts: int = 0


JobEntries = Mapping[str, JobEntry]  # by peer id


def _encode(jobs: dict[str, JobEntry]) -> str:
    return json.dumps({job: astuple(job_entry) for job, job_entry in sorted(jobs.items())})


def _decode(text: str) -> dict[str, JobEntry]:
    entries = msgspec.json.decode(text, type=dict[str, tuple[Number, Number]])
    return {job: JobEntry(number, restarts) for job, (number, restarts) in entries.items()}


# One member's entries by job, as the JSON {job: [number, restarts]}.
JOBS = topics.JOBS.with_codec(Codec(_encode, _decode))


class Participation:
    """The added jobs of each member, from its newest notice."""

    def __init__(self, notices: Notices, members: Participants) -> None:
        self._notices = notices
        self._members = members
        # Caches by job. The notices and the member table each count their changes in a `version`,
        # and `_cached_versions` has these counts as of the last update.
        self._announced: dict[str, dict[str, JobEntry]] = {}
        self._live_entries: dict[str, dict[str, JobEntry]] = {}
        self._cached_versions = (-1, -1)

    def job_entries(self, job: str) -> JobEntries:
        """Return the live members that train a job."""
        self._update()
        return self._live_entries.get(job, {})

    def announced(self, job: str) -> JobEntries:
        """Return the members that train a job, including those that are not live."""
        self._update()
        return self._announced.get(job, {})

    def _update(self) -> None:
        versions = (self._notices.version(JOBS.name), self._members.version)
        if versions == self._cached_versions:
            return
        self._cached_versions = versions
        self._announced = {}
        self._live_entries = {}
        for peer, jobs in self._notices.read_newest(JOBS).items():
            for job, job_entry in jobs.items():
                self._announced.setdefault(job, {})[peer] = job_entry
                if self._members.is_live(peer):
                    self._live_entries.setdefault(job, {})[peer] = job_entry

    def announce(self, job: str, job_entry: JobEntry | None) -> None:
        """Announce that this peer trains a job or, if `job_entry` is None, that it does not."""
        own_jobs = self._notices.read_own(JOBS) or {}
        own_jobs.pop(job, None)
        if job_entry is not None:
            own_jobs[job] = job_entry
        self._notices.publish(JOBS, own_jobs or None)


class JobMembers:
    """The member table as one added job sees it: an entry's flag `learner` is true only if that
    member trains this job.
    """

    def __init__(self, table: Participants, job_entries: Callable[[], JobEntries]) -> None:
        self._table = table
        self._job_entries = job_entries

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
        """How many members are live, this peer included."""
        return self._table.live_count

    def is_live(self, peer: str) -> bool:
        """Whether a peer is a live member."""
        return self._table.is_live(peer)

    @property
    def me(self) -> MemberEntry:
        """This peer's own entry."""
        return _entry_in_job(self._table.me, self._job_entries())

    def get(self, peer: str) -> MemberEntry | None:
        """Return a peer's entry as this job sees it; None if the peer is unknown."""
        entry = self._table.get(peer)
        return None if entry is None else _entry_in_job(entry, self._job_entries())

    def live(self) -> list[MemberEntry]:
        """Return the entries of the live members."""
        job_entries = self._job_entries()
        return [_entry_in_job(entry, job_entries) for entry in self._table.live()]

    def members(self) -> list[Member]:
        """Return all members with their states, including those that are not live."""
        job_entries = self._job_entries()
        return [
            Member(_entry_in_job(row.entry, job_entries), row.state)
            for row in self._table.members()
        ]


def _entry_in_job(entry: MemberEntry, job_entries: JobEntries) -> MemberEntry:
    """Return a member's entry with the learner flag, part and incarnation that it has in a job."""
    job_entry = job_entries.get(entry.peer_id)
    if job_entry is None:
        return msgspec.structs.replace(entry, learner=False, part=-1)
    # An incarnation rises when a member restarts. Raise it too when only this job restarts there.
    incarnation = entry.incarnation + job_entry.restarts
    return msgspec.structs.replace(
        entry, learner=True, part=job_entry.number, incarnation=incarnation
    )
