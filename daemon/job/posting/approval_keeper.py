"""Keeps the approved members of a job with secure aggregation as its owner wants.

They are stored by `daemon.job.state.approved_members`.

Rules kept here:
- an approval names the members that were shown to the owner. So does a submission: those that are
  present. If they are too few and this owner is not asked about such jobs, the approval stays open;
- a later version of the job that needs no new approval gets the members of the last one;
- a member that changes its key stays approved under its new id, and a revoked one does not.
  A member that is away stays, because it may return. One that does not train the job is left aside;
- a member of an earlier release is never approved;
- in a study, only the members of the expected sites count. An approval also names those that are
  away, but no member that joins later: an issuer could certify anybody for a site.
"""

from __future__ import annotations

from collections.abc import Collection

from daemon.job.posting.board import JobBoard, JobRejected, PostedJob, smallest_group
from daemon.job.state.approved_members import APPROVED, group_of, record_of
from daemon.job.state.local_peer import LocalPeer
from learner.job.secure_sums import LEAST_MEMBERS, check_members, for_members
from learner.job.settings import Job

LAST = "approved last"  # stored like the approval of a run
SMALLEST = "smallest_group"  # in the store: `JobBoard.smallest_before`
MORE = "look at them and approve them with: gossipctl job approve"


class ApprovalKeeper:
    """Decides who is in `local.approvals`."""

    def __init__(self, local: LocalPeer, board: JobBoard, first: LocalPeer) -> None:
        """`first`: this peer in the network's first job, which knows all members' learners."""
        self._local, self._board, self._first = local, board, first

    def possible(self) -> frozenset[str]:
        """The live members that could take part, also if they have not joined an added job yet."""
        return self._local.able_to_sum() | self._first.able_to_sum()

    def _candidates(self, job: Job) -> frozenset[str]:
        """The members that a new approval of a job names."""
        if not job.study.sites:
            return self.possible()
        return self._local.sites.members_of_all(job.study.expected) - self.older()

    def older(self) -> frozenset[str]:
        """The live members with a learner whose release has no secure aggregation."""
        learners = {r.peer_id for r in self._first.overlay.members.live() if r.learner}
        return frozenset(learners - self._first.able_to_sum())

    # What is stored together with the owner's decisions.

    def settled(self, job: Job) -> Job:
        """A job that the owner submits, with its smallest group. Raises JobRejected if it does not
        suit so many members."""
        if not job.privacy.secure_aggregation:
            return job
        training, possible = len(self._local.able_to_sum()), len(self.possible())
        # Members join an added job afterwards. Its author may say how many are to take part.
        is_known = training >= LEAST_MEMBERS or job.training.min_peers > 1
        members = len(job.study.expected) or (training if is_known else possible)
        job = for_members(job, members)
        if problems := check_members(job, members, "job"):
            raise JobRejected("\n".join(map(str, problems)))
        return job

    def of_submission(self, posted: PostedJob) -> dict[str, str]:
        """The values for the store when the owner submits a job."""
        if not posted.job.privacy.secure_aggregation:
            return {}
        members, needed = self._candidates(posted.job), len(posted.job.study.expected)
        is_open = len(members) < (needed or posted.job.peers_needed)
        is_open = is_open and not self._board.asks(posted.job)
        return self._named(posted, None if is_open else members)

    def _named(self, posted: PostedJob, members: Collection[str] | None) -> dict[str, str]:
        named = None if members is None else {*members, self._local.overlay.my_id}
        return record_of(posted.run, named, APPROVED) | record_of(LAST, named, APPROVED)

    def of_approval(self, posted: PostedJob, members: Collection[str] | None) -> dict[str, str]:
        """The same when the owner approves a job with these members; None for an open approval."""
        if not posted.job.privacy.secure_aggregation:
            return {}
        # Unlike a submission, it consents to another group of repeating updates; to this one only.
        group = frozenset[str]()
        if members is not None and self._local.approvals.summed:
            group = frozenset({*members, self._local.overlay.my_id})
        return self._named(posted, members) | group_of(group - self._gone(posted.job, group))

    def shown(self) -> frozenset[str]:
        """The members that an approval would name now."""
        posted = self._board.posted
        if posted is not None and posted.job.study.sites:
            return self._candidates(posted.job) | {self._local.overlay.my_id}
        return (self._local.approvals.named or frozenset()) | self.possible()

    # The current approval.

    def load(self) -> None:
        """Take the approved members of the current job, after it has arrived or was approved."""
        local, board, approvals = self._local, self._board, self._local.approvals
        if (posted := board.posted) is None:
            return
        board.smallest_before = int(local.store.get(SMALLEST, "0"))
        is_later = posted.job.privacy.secure_aggregation and posted.run != board.approval.run
        last = approvals.stored(LAST) if is_later and board.is_approved(posted) else None
        approvals.begin_run(posted.run, posted.job.peers_needed, otherwise=last)
        if last is not None and approvals.stored(posted.run) is None:
            local.remember(record_of(posted.run, *last))
        self._follow(posted)

    async def keep(self) -> None:
        """Follow the members, and tell the owner when training waits for an approval of further
        ones. Runs until cancelled."""
        told = frozenset[str]()
        while True:
            if (posted := self._board.posted) is not None:
                self._follow(posted)
            if (needed := self.needed()) - told:
                names = ", ".join(sorted(map(self._local.name_of, needed)))
                reason = f"training waits for members that do not count yet: {names}; {MORE}"
                self._local.report("circle.lacks", {"peers": sorted(needed), "reason": reason})
            told = needed
            await self._local.news()

    def _follow(self, posted: PostedJob) -> None:
        local, board, approvals = self._local, self._board, self._local.approvals
        smallest = smallest_group(posted.job)
        if smallest != board.smallest_before and not (posted.refused or board.unapproved):
            board.smallest_before = smallest
            local.remember({SMALLEST: str(smallest)})
        if not smallest:
            return
        successor = local.overlay.members.revocations.successor
        if (summed := frozenset(successor(p) or p for p in approvals.summed)) != approvals.summed:
            approvals.summed = summed
            local.remember(group_of(summed))
        if (named := approvals.named) is None:
            approvals.aside = self._outsiders(posted.job, local.able_to_sum())
            return
        now = frozenset(filter(None, map(successor, named)))
        aside = self._gone(posted.job, now)
        if now != named:  # revocations end, so the new ids are stored
            local.remember(record_of(posted.run, now, approvals.origin))
        if (now, aside) != (named, approvals.aside):
            approvals.named, approvals.aside = now, aside
            local.touch()

    def _gone(self, job: Job, members: frozenset[str]) -> frozenset[str]:
        """Those `members` that cannot return to a sum by themselves."""
        table = self._local.overlay.members
        left = {r.peer_id for r in filter(None, map(table.get, members)) if not r.learner}
        revoked = {peer for peer in members if not table.revocations.successor(peer)}
        return members & (left | revoked | self.older()) | self._outsiders(job, members)

    def summed(self) -> frozenset[str]:
        """The members of this peer's last sum, if further sums of others would reveal an update."""
        posted, local = self._board.posted, self._local
        if posted is None or not smallest_group(posted.job) or not local.overlay.members.me.learner:
            return frozenset()
        is_fresh = posted.job.training.start == "fresh" and not local.progress.round
        if is_fresh or local.progress.state.startswith("finished"):
            return frozenset()
        return local.approvals.summed

    def departed(self) -> frozenset[str]:
        """Those of them that are gone, or that an approval would not name."""
        if (posted := self._board.posted) is None or not (summed := self.summed()):
            return frozenset()
        return self._gone(posted.job, summed) | (summed - self.shown())

    def _outsiders(self, job: Job, members: frozenset[str]) -> frozenset[str]:
        """Those other `members` that do not stand for an expected site of a study."""
        if not job.study.sites:
            return frozenset()
        return members - self._candidates(job) - {self._local.overlay.my_id}

    def uncounted(self) -> frozenset[str]:
        """The present members that train the job and are not approved."""
        posted, local = self._board.posted, self._local
        if posted is None or not smallest_group(posted.job) or not local.overlay.members.me.learner:
            return frozenset()
        if posted.refused or self._board.unapproved:
            return frozenset()
        uncounted = local.able_to_sum() - local.approvals.current.members
        return uncounted - self._outsiders(posted.job, uncounted)

    def needed(self) -> frozenset[str]:
        """The same if training waits for them, and would go on if the owner approved them."""
        local = self._local
        if local.progress.state.startswith("finished") or not (uncounted := self.uncounted()):
            return frozenset()
        if local.progress.roster and not local.progress.has_begun:  # once, when all have joined
            has_all = all(site.peer for site in local.progress.roster if site.expected)
            return uncounted if has_all else frozenset()
        approved, present = local.approvals.current, local.able_to_sum()
        # Peers whose updates repeat sum only if all of them approved the same members.
        repeats = local.progress.sums is not None and bool(local.progress.sums.repeats)
        is_stuck = repeats and not local.progress.round
        lacks = is_stuck or len(approved.counted(present)) < approved.smallest
        return uncounted if lacks and len(present) >= approved.smallest else frozenset()
