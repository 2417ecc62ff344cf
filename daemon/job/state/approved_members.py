"""Holds the members that this peer's owner has approved for secure aggregation. A secure sum needs
a minimum number of them, which is called the *smallest group*.

Issuers can invite any number of members, and one party may hold them all. So a sum hides an update
only among the members that its owner has approved.

Rules kept here:
- each peer checks each group against its own approved members. Others may be in a sum, but do
  not count for the smallest group;
- an approval names its members. Only another approval changes them;
- where the owner is not asked, the approval is *open* until this peer masks its first update: it
  has the members that train the job at that moment;
- an approval is stored for its run, before an update is masked for it;
- if this peer's update repeats, two sums of other members would differ by a member's update. So the
  members of its last sum stay the only ones that count, also those that have left and in a run that
  continues the model, until the owner approves others.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from daemon.job.state.group import Group
from daemon.storage.job_store import JobStore

SUMS_SINCE = 18  # the protocol version that added secure aggregation
# How an approval came about: the owner approved or submitted the job, or was not asked.
APPROVED = "approved"
UNASKED = "unasked"
SUMMED = "summed_with"  # in the store: `MemberApprovals.summed`, separated by spaces
Stored = tuple[frozenset[str], str]  # the members of an approval, and how it came about


@dataclass(frozen=True, slots=True)
class ApprovedMembers:
    """The ids of the `members` that count, this peer included, and how many of them a sum needs."""

    members: frozenset[str] = frozenset()
    smallest: int = 0

    def counted(self, peers: Iterable[str]) -> frozenset[str]:
        """Return the approved members among `peers`."""
        return self.members.intersection(peers)

    def admits(
        self, group: Collection[str], counting: Collection[str], *, repeats: bool = False
    ) -> bool:
        """Whether this peer may mask its update for `group`. `counting`: those of the group that
        add an update, not zeros. If training anew `repeats` this peer's update, only the group of
        all approved members will do, so that no two sums differ by a member."""
        counted = self.counted(counting).intersection(group)
        if repeats and not set(group) == counted == self.members:
            return False
        return len(counted) >= self.smallest


class MemberApprovals:
    """The approved members of this peer's current run, and of its earlier runs.
    `daemon.job.posting.approval_keeper` decides which members are `named`."""

    def __init__(self, store: JobStore, present: Callable[[], frozenset[str]]) -> None:
        """`present`: the live members that can train the job now, this peer included."""
        self._store = store
        self._present = present
        self._run = ""
        self._smallest = 0
        self.named: frozenset[str] | None = None  # None while the approval is open
        self.aside = frozenset[str]()  # members that do not train the job, or are not its sites
        self.origin = UNASKED
        self.summed = frozenset[str]()  # the group of this peer's last update, if that repeats

    @property
    def current(self) -> ApprovedMembers:
        """The approved members now. Read them for each group: the owner may have approved more
        members."""
        members = self._present() if self.named is None else self.named
        return ApprovedMembers(self.summed or members - self.aside, self._smallest)

    @property
    def is_open(self) -> bool:
        """Whether members that arrive still count without an approval."""
        return self.named is None

    def begin_run(self, run: str, smallest: int, *, otherwise: Stored | None = None) -> None:
        """Take the stored approval of a run; if it has none, that in `otherwise`, or an open
        one."""
        self._run = run
        self._smallest = smallest
        self.aside = frozenset()
        self.named, self.origin = self.stored(run) or otherwise or (None, UNASKED)
        self.summed = frozenset(self._store.get(SUMMED).split())

    def stored(self, run: str) -> Stored | None:
        """The members of a run's approval and its origin; None if it has none yet."""
        if not (text := self._store.get(_key(run))):
            return None
        entry = json.loads(text)
        return frozenset(entry["members"]), entry["origin"]

    def close(self) -> ApprovedMembers:
        """End an open approval with the members that are present, and return them. Call it
        before an update is masked, and check the group against the result. Raises StoreFailed."""
        if self.named is None:
            members = self._present()
            self._store.put(record_of(self._run, members, UNASKED))
            self.named = members
        return self.current

    def keep_group(self, group: Iterable[str]) -> None:
        """Set `summed`, before an update is masked. Raises StoreFailed."""
        if (members := frozenset(group)) != self.summed:
            self._store.put(group_of(members))
            self.summed = members


def able_to_sum(group: Group) -> frozenset[str]:
    """Return a group's live members with a learner, including this peer, except those whose release
    is known to have no secure aggregation."""
    older = {peer for peer in group.links if group.version_of(peer) < SUMS_SINCE}
    older |= {conflict.peer for conflict in group.version_conflicts()}
    return frozenset({record.peer_id for record in group.members.live() if record.learner} - older)


def group_of(members: Iterable[str]) -> dict[str, str]:
    """Return the store's entry for `MemberApprovals.summed`."""
    return {SUMMED: " ".join(sorted(members))}


def record_of(run: str, members: Iterable[str] | None, origin: str) -> dict[str, str]:
    """Return the store's entry for a run's approval; `members` is None for an open one."""
    text = "" if members is None else json.dumps({"members": sorted(members), "origin": origin})
    return {_key(run): text}


def _key(run: str) -> str:
    return f"circle {run}"  # as 0.2.0 stores it
