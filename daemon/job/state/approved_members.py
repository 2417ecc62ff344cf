"""The members that this peer's owner has approved for secure aggregation.

An issuer can create any number of members, all controlled by one party. So a sum hides an update
only among the members that its owner has approved.

Rules kept here:
- a peer takes part only if the sum group has enough of its own approved members for the smallest
  group. Others may be in the sum too;
- an approval names its members. Only another approval changes them;
- where the owner is not asked, the approval is *open* until this peer masks its first update: the
  members that train the job at that moment become the approved members;
- an approval is stored for its run, before an update is masked for it;
- if updates repeat, two sums over different groups would reveal a member's update by their
  difference. So then only the members of the last sum count, until the owner approves others. This
  holds even if some of them have left, and in a later run that continues the model.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from daemon.job.state.group import Group
from daemon.storage.job_store import JobStore

# How an approval came about: the owner approved or submitted the job, or was not asked.
APPROVED = "approved"
UNASKED = "unasked"
SUMMED = "summed_with"  # in the store: `MemberApprovals.last_sum_members`, separated by spaces
# The approved members, and the approval's origin (APPROVED or UNASKED).
Stored = tuple[frozenset[str], str]


@dataclass(frozen=True, slots=True)
class ApprovedMembers:
    """The members that count for a secure sum at this peer.

    - `members`: the ids of the approved members, including this peer.
    - `smallest`: the minimum number of approved members in a sum.
    """

    members: frozenset[str] = frozenset()
    smallest: int = 0

    def counted(self, peers: Iterable[str]) -> frozenset[str]:
        """Return the approved members among `peers`."""
        return self.members.intersection(peers)

    def admits(
        self, group: Collection[str], counting: Collection[str], *, repeats: bool = False
    ) -> bool:
        """Whether this peer may mask its update for a sum over `group`.

        `counting` lists the members that add a real update, and not only zeros. `repeats` is true
        if this peer's update repeats; the group must then be exactly the approved members.
        """
        counted = self.counted(counting).intersection(group)
        is_exactly_approved = set(group) == counted == self.members
        if repeats and not is_exactly_approved:
            return False
        return len(counted) >= self.smallest


class MemberApprovals:
    """Keeps the approved members of the current run, and reads stored approvals of earlier runs.

    `daemon.job.posting.approval_keeper` decides which members are approved.
    """

    def __init__(self, store: JobStore, present: Callable[[], frozenset[str]]) -> None:
        """`present` returns the live members that can train the job now, including this peer."""
        self._store = store
        self._present = present
        self._run = ""
        self._smallest = 0
        # The ids of the approved members; None while the approval is open.
        self.named: frozenset[str] | None = None
        # Members that do not count, because they do not train the job or are not among its sites.
        self.not_training = frozenset[str]()
        self.origin = UNASKED
        # The group of this peer's last sum if its update repeats; otherwise empty.
        self.last_sum_members = frozenset[str]()

    @property
    def current(self) -> ApprovedMembers:
        """The members that count now. Do not cache them: the owner may approve more."""
        members = self._present() if self.named is None else self.named
        return ApprovedMembers(
            self.last_sum_members or (members - self.not_training), self._smallest
        )

    @property
    def is_open(self) -> bool:
        """Whether members that arrive still count without an approval."""
        return self.named is None

    def begin_run(self, run: str, smallest: int, *, otherwise: Stored | None = None) -> None:
        """Load a run's stored approval. Without one, use `otherwise`, which is inherited from an
        earlier version, or else begin an open approval.
        """
        self._run = run
        self._smallest = smallest
        self.not_training = frozenset()
        self.named, self.origin = self.stored(run) or otherwise or (None, UNASKED)
        self.last_sum_members = frozenset(self._store.get(SUMMED).split())

    def stored(self, run: str) -> Stored | None:
        """The members of a run's approval and its origin; None if it has none yet."""
        if not (text := self._store.get(_key(run))):
            return None
        entry = json.loads(text)
        return frozenset(entry["members"]), entry["origin"]

    def close(self) -> ApprovedMembers:
        """End an open approval with the members that are present, and return `current`. Check
        each group against this result before masking. Raises StoreFailed."""
        if self.named is None:
            members = self._present()
            self._store.put(approval_entry(self._run, members, UNASKED))
            self.named = members
        return self.current

    def keep_group(self, group: Iterable[str]) -> None:
        """Store `group` as the group of the last sum. Call this before an update is masked. Raises
        StoreFailed.
        """
        if (members := frozenset(group)) != self.last_sum_members:
            self._store.put(last_sum_entry(members))
            self.last_sum_members = members


def able_to_sum(group: Group) -> frozenset[str]:
    """Return the live members of a job's `group` that train, including this peer. Members are left
    out if their release cannot link with this one.
    """
    incompatible = {conflict.peer for conflict in group.version_conflicts()}
    learners = {entry.peer_id for entry in group.members.live() if entry.learner}
    return frozenset(learners - incompatible)


def last_sum_entry(members: Iterable[str]) -> dict[str, str]:
    """Return the store's entry for `MemberApprovals.last_sum_members`."""
    return {SUMMED: " ".join(sorted(members))}


def approval_entry(run: str, members: Iterable[str] | None, origin: str) -> dict[str, str]:
    """Return the store's entry for a run's approval; `members` is None for an open one."""
    text = "" if members is None else json.dumps({"members": sorted(members), "origin": origin})
    return {_key(run): text}


def _key(run: str) -> str:
    return f"circle {run}"  # release 0.2.0 has stored approvals under this name
