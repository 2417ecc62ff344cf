"""Which members train the jobs that were added after the network's first job.

Each member lists its added jobs in a signed notice, so that all members of a job compute the same
mixing graph. In the first job every member with a learner takes part, as its record says.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass
from typing import Annotated

import msgspec

from daemon.job.posting.notices import Notices
from daemon.job.state.topics import JOBS
from overlay.membership.revocations import Revocations
from overlay.membership.table import Membership
from overlay.wire.records import Member, Record

Number = Annotated[int, msgspec.Meta(ge=-1, lt=2**31)]


@dataclass(frozen=True, slots=True)
class Part:
    """A member's entry for a job that it trains. `number` is its part of a shared data set, −1 for
    none. `anew` counts its restarts in this job, so that sums over all peers restart too."""

    number: int = -1
    anew: int = 0


Parts = Mapping[str, Part]


class Participation:
    """The added jobs of each member, from its newest notice."""

    def __init__(self, notices: Notices, members: Membership) -> None:
        self._notices, self._members = notices, members
        # Caches by job. `_known_at` holds the versions of the notices and of the member table from
        # which they were computed.
        self._told: dict[str, dict[str, Part]] = {}
        self._live: dict[str, Parts] = {}
        self._known_at = (-1, -1)

    def parts(self, job: str) -> Parts:
        """The live members that train a job."""
        self._update()
        return self._live.get(job, {})

    def told(self, job: str) -> Parts:
        """The members that train a job, including those that are not live."""
        self._update()
        return self._told.get(job, {})

    def _update(self) -> None:
        now = self._notices.version, self._members.version
        if now == self._known_at:
            return
        self._known_at, self._told = now, {}
        for notice in self._notices.newest(JOBS):
            for name, part in _parts_in(notice.text).items():
                self._told.setdefault(name, {})[notice.peer] = part
        self._live = {
            job: {peer: part for peer, part in parts.items() if self._members.is_live(peer)}
            for job, parts in self._told.items()
        }

    def tell(self, job: str, part: Part | None) -> None:
        """Announce that this peer trains a job or, if `part` is None, that it does not."""
        last = self._notices.own(JOBS)
        mine = {} if last is None else _parts_in(last.text)
        before = dict(mine)
        mine.pop(job, None)
        if part is not None:
            mine[job] = part
        if mine != before:
            text = {name: astuple(one) for name, one in sorted(mine.items())}
            self._notices.post(JOBS, json.dumps(text) if text else "")


def _parts_in(text: str) -> dict[str, Part]:
    """Parse a notice. Empty if it is unreadable: another version may use another format."""
    try:
        found = msgspec.json.decode(text or "{}", type=dict[str, tuple[Number, Number]])
    except (msgspec.DecodeError, RecursionError):
        return {}
    return {job: Part(number, anew) for job, (number, anew) in found.items()}


class JobMembers:
    """The member table as one job sees it: the members that train it are the learners."""

    def __init__(self, table: Membership, parts: Callable[[], Parts]) -> None:
        self._table, self._parts = table, parts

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
    def me(self) -> Record:
        """This peer's own record."""
        return _seen(self._table.me, self._parts())

    def get(self, peer: str) -> Record | None:
        """A peer's record as this job sees it; None if the peer is unknown."""
        record = self._table.get(peer)
        return None if record is None else _seen(record, self._parts())

    def live(self) -> list[Record]:
        """The alive and suspect members."""
        parts = self._parts()
        return [_seen(record, parts) for record in self._table.live()]

    def members(self) -> list[Member]:
        """All members with their states, including those that are not live."""
        parts = self._parts()
        return [Member(_seen(row.record, parts), row.state) for row in self._table.members()]


def _seen(record: Record, parts: Parts) -> Record:
    part = parts.get(record.peer_id)
    if part is None:
        return msgspec.structs.replace(record, learner=False, part=-1)
    incarnation = record.incarnation + part.anew
    return msgspec.structs.replace(record, learner=True, part=part.number, incarnation=incarnation)
