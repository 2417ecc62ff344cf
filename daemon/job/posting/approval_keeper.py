"""Decides which members this peer's owner has approved as partners in secure sums.

The owner approves them together with the job. This module keeps them up to date in
`LocalPeer.approvals` (`daemon.job.state.approved_members`), whose field `named` has their ids. An
*open* approval names no members yet: all that are present count, until this peer's first sum.

It also fills in the smallest group of a submitted job. And it stores how the last version protects
the owner, so that the board notices one that gives away more.

Rules kept here:
- an approval names the members that were shown to the owner. Submitting a job approves the members
  that are present. If they are too few, and this owner is not asked about such jobs, the approval
  stays open;
- a later version of the job that needs no new approval gets the members of the last approval, also
  if that was open;
- a run that this peer's script submits keeps the members of the run before, because the owner has
  not seen who has joined meanwhile;
- a member that changes its key stays approved under its new id, and a revoked one does not. A
  member that is offline stays approved, because it may return;
- a member whose release cannot link with this one is never approved;
- in a study, only the members of the expected sites count. An approval also names those that are
  offline, but no member that joins later: an issuer could certify anybody for a site.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import asdict

import msgspec

from daemon.job.posting.board import JobBoard, JobRejected
from daemon.job.posting.posted_job import PostedJob
from daemon.job.posting.protection import Protection, smallest_group
from daemon.job.state.approved_members import APPROVED, able_to_sum, approval_entry, last_sum_entry
from daemon.job.state.local_peer import LocalPeer
from learner.job.secure_sums import MIN_MEMBERS, check_members, for_members
from learner.job.settings import Job

LAST_APPROVAL = "approved last"  # a copy of the newest approval is stored under this run name
PROTECTION_KEY = "protection"  # where the store has `JobBoard.protection`
HOW_TO_APPROVE = "look at them and approve them with: gossipctl job approve"


class ApprovalKeeper:
    """Maintains the approved members of one job. Members are given by their peer ids."""

    def __init__(self, local: LocalPeer, board: JobBoard, first: LocalPeer) -> None:
        """`local` is this peer's state in this job, and `first` its state in the network's first
        job. Only `first` knows all members that can train, because members join added jobs one by
        one."""
        self._local = local
        self._board = board
        self._first_job = first
        self._loaded: PostedJob | None = None  # the job of the last `load`

    # Which members could be approved.

    def possible(self) -> frozenset[str]:
        """Return the live members that could take part, even if they have not joined this job."""
        # `closed_group.whole` has all members, also those that a closed study hides from its job.
        in_network = able_to_sum(self._first_job.closed_group.whole)
        return in_network | able_to_sum(self._local.closed_group.whole)

    def incompatible(self) -> frozenset[str]:
        """Return the live members that train, but whose release cannot link with this one."""
        live = self._first_job.closed_group.whole.members.live()
        learners = {entry.peer_id for entry in live if entry.learner}
        return frozenset(learners - self.possible())

    def shown(self) -> frozenset[str]:
        """Return the members that are shown to the owner, and that an approval would name now."""
        posted = self._board.posted
        if posted is not None and posted.job.study.sites:
            return self._approvable_members(posted.job) | {self._local.overlay.my_id}
        approved = self._local.approvals.named or frozenset()
        return approved | self.possible()

    def _approvable_members(self, job: Job) -> frozenset[str]:
        """Return the members that a new approval of a job names."""
        if not job.study.sites:
            return self.possible()
        return self._local.sites.members_of_all(job.study.expected) - self.incompatible()

    def _outside_study(self, job: Job, members: frozenset[str]) -> frozenset[str]:
        """Return those of `members`, except this peer, that belong to no expected site."""
        if not job.study.sites:
            return frozenset()
        return members - self._approvable_members(job) - {self._local.overlay.my_id}

    def _ineligible(self, job: Job, members: frozenset[str]) -> frozenset[str]:
        """Return those of `members` that could not take part in a sum even if they were online."""
        table = self._local.overlay.members
        incompatible = self.incompatible()
        ineligible = set(self._outside_study(job, members))
        for peer in members:
            entry = table.get(peer)
            has_left_job = entry is not None and not entry.learner
            # `successor` gives the current id, also of a member that never changed its key.
            is_revoked = not table.revocations.successor(peer)
            if has_left_job or is_revoked or peer in incompatible:
                ineligible.add(peer)
        return frozenset(ineligible)

    # The owner submits or approves a job.

    def with_smallest_group(self, job: Job) -> Job:
        """Fill in the smallest group of a submitted job, from the number of members.

        Raises JobRejected if the job's settings do not suit that number."""
        if not job.privacy.secure_aggregation:
            return job
        joined_count = len(able_to_sum(self._local.closed_group.whole))
        if job.study.expected:
            member_count = len(job.study.expected)
        elif joined_count >= MIN_MEMBERS or job.training.min_peers > 1:
            member_count = joined_count
        else:
            # Too few have joined for a sum, and `min_peers` does not say how many to wait for.
            # Members join an added job only after its submission, so count those that could.
            member_count = len(self.possible())
        job = for_members(job, member_count)
        problems = check_members(job, member_count, "job")
        if problems:
            raise JobRejected("\n".join(map(str, problems)))
        return job

    def entries_for_submission(self, posted: PostedJob) -> dict[str, str]:
        """Return the entries to write to the store when the owner submits a job."""
        job = posted.job
        if not job.privacy.secure_aggregation or self._replaced_run(job, is_own=True):
            return {}
        members = self._approvable_members(job)
        needed = len(job.study.expected) or job.peers_needed
        requires_consent = bool(self._board.asks(job))  # e.g. it brings code or reads private data
        stays_open = len(members) < needed and not requires_consent
        return self._member_entries(posted, None if stays_open else members)

    def _replaced_run(self, job: Job, *, is_own: bool) -> str:
        """Return the previous run if `job` was submitted automatically, and so keeps that run's
        members; otherwise ''. `is_own` is true if this peer has submitted `job`.
        """
        before = self._loaded
        if before is None:
            return ""
        is_by_script = is_own and job.experiment.number and before.job.privacy.secure_aggregation
        return before.run if is_by_script else ""

    def entries_for_approval(
        self, posted: PostedJob, members: Collection[str] | None
    ) -> dict[str, str]:
        """Return the entries to write to the store when the owner approves a job with `members`.

        None leaves the approval open."""
        if not posted.job.privacy.secure_aggregation:
            return {}
        # `last_sum_members` is set only if this peer's updates repeat. The peer may then sum only
        # in that group. An approval replaces the group by the approved members. An open approval
        # clears it, which lifts the limit.
        required_group = frozenset[str]()
        if members is not None and self._local.approvals.last_sum_members:
            required_group = frozenset({*members, self._local.overlay.my_id})
        required_group -= self._ineligible(posted.job, required_group)
        return self._member_entries(posted, members) | last_sum_entry(required_group)

    def _member_entries(self, posted: PostedJob, members: Collection[str] | None) -> dict[str, str]:
        """With None for `members`, the approval stays open."""
        approved = None if members is None else {*members, self._local.overlay.my_id}
        for_run = approval_entry(posted.run, approved, APPROVED)
        return for_run | approval_entry(LAST_APPROVAL, approved, APPROVED)

    # Keeping the current approval up to date.

    def load(self) -> None:
        """Load the approved members of the current job, after it has arrived or was approved."""
        board = self._board
        approvals = self._local.approvals
        posted = board.posted
        if posted is None:
            return
        if self._loaded is None:
            self._load_protection()
        # A run without an approval of its own may inherit one: from the run that it replaces, or
        # else from the owner's last approval, if this version needs none.
        inherited = None
        is_later_version = posted.run != board.approval.run
        if posted.job.privacy.secure_aggregation:
            if replaced := self._replaced_run(posted.job, is_own=posted.run == board.own_run):
                inherited = approvals.stored(replaced)
            elif is_later_version and self._keeps_members(posted):
                inherited = approvals.stored(LAST_APPROVAL)
        self._loaded = posted
        approvals.begin_run(posted.run, posted.job.peers_needed, otherwise=inherited)
        # Store an inherited approval under this run's name, so that it survives a restart.
        if inherited is not None and approvals.stored(posted.run) is None:
            members, origin = inherited  # `origin` says whether the owner was asked
            self._local.remember(approval_entry(posted.run, members, origin))
        self._update_approval(posted)

    def _keeps_members(self, posted: PostedJob) -> bool:
        """Whether a later version runs with the members of the last approval. That includes a
        script's version, about which its owner is not asked."""
        board = self._board
        runs_unasked = board.uses_owners_data(posted.job) and not board.asks(posted.job)
        return runs_unasked or board.is_approved(posted)

    def _load_protection(self) -> None:
        """Read the protection of the version before. What an earlier release has not stored of it
        follows from the current version if that `sets_protection`, and else from the approved job.
        """
        board = self._board
        store = self._local.store
        approved = board.approval.job
        derived = Protection() if approved is None else board.protection_of(approved)
        if text := store.get(PROTECTION_KEY):
            stored = json.loads(text)
        else:  # releases up to 0.8.0 have stored only the last two fields
            stored = {
                "budget": derived.budget,
                "masks_totals": derived.masks_totals,
                "uses": derived.uses,
                "smallest_group": int(store.get("smallest_group", "0")),
                "recipients": json.loads(store.get("recipients", "[]")),
            }
        board.protection = msgspec.convert(stored, Protection)
        if not board.sets_protection:
            board.protection = msgspec.convert(asdict(derived) | stored, Protection)

    def _update_protection(self, posted: PostedJob) -> None:
        """Store how the current version protects the owner, if the next one is held to that."""
        board = self._board
        if not board.sets_protection:
            return
        protection = board.protection_of(posted.job)
        if protection != board.protection:
            board.protection = protection
            self._local.remember({PROTECTION_KEY: msgspec.json.encode(protection).decode()})
        # The members of an open approval are known only after the first sum.
        approvals = self._local.approvals
        if approvals.named and approvals.stored(LAST_APPROVAL) is None:
            self._local.remember(approval_entry(LAST_APPROVAL, approvals.named, approvals.origin))

    async def keep(self) -> None:
        """Update the approval whenever members change, until cancelled.

        Reports an event when training waits for the owner to approve further members."""
        reported = frozenset[str]()
        while True:
            if self._board.posted is not None:
                self._update_approval(self._board.posted)
            needed = self.needed()
            if needed - reported:
                names = ", ".join(sorted(map(self._local.name_of, needed)))
                reason = (
                    f"training waits for members that do not count yet: {names}; {HOW_TO_APPROVE}"
                )
                self._local.report("circle.lacks", {"peers": sorted(needed), "reason": reason})
            reported = needed
            await self._local.news()

    def _update_approval(self, posted: PostedJob) -> None:
        """Remember how well this job protects, and apply key changes, revocations and departures to
        the approval."""
        self._update_protection(posted)
        local = self._local
        approvals = local.approvals
        if not posted.job.privacy.secure_aggregation:
            return

        current_id_of = local.overlay.members.revocations.successor  # gives '' if revoked
        # A revoked member stays in the last sum's group under its old id, because the group must
        # not change without the owner.
        last_group = frozenset(current_id_of(peer) or peer for peer in approvals.last_sum_members)
        if last_group != approvals.last_sum_members:
            approvals.last_sum_members = last_group
            local.remember(last_sum_entry(last_group))

        # `not_training` has the members that do not count in sums, even if they are approved.
        if approvals.named is None:  # the approval is open
            approvals.not_training = self._outside_study(posted.job, local.able_to_sum())
            return
        approved = frozenset(current_id_of(peer) for peer in approvals.named if current_id_of(peer))
        not_training = self._ineligible(posted.job, approved)
        # Store the new ids, because the revocations that lead to them expire.
        if approved != approvals.named:
            local.remember(approval_entry(posted.run, approved, approvals.origin))
        if approved != approvals.named or not_training != approvals.not_training:
            approvals.named = approved
            approvals.not_training = not_training
            local.touch()

    # What the owner needs to know.

    def weakening(self) -> str:
        """Say how an approval would give away more than the last version did; '' if it would not.
        Further members do so, unless the last approval has too few for any sum."""
        posted = self._secure_job()
        last = self._local.approvals.stored(LAST_APPROVAL)
        if self._board.weakening or posted is None or last is None:
            return self._board.weakening
        current_id_of = self._local.overlay.members.revocations.successor
        approved, _ = last
        new = self.shown() - set(map(current_id_of, approved))
        if not new or len(approved) < MIN_MEMBERS:
            return ""
        names = ", ".join(sorted(map(self._local.name_of, new)))
        return f"further members would count for secure aggregation: {names}"

    def last_sum_members(self) -> frozenset[str]:
        """Return the group of this peer's last sum, if a sum in another group would reveal an
        update. Otherwise the set is empty."""
        posted = self._secure_job()
        if posted is None:
            return frozenset()
        progress = self._local.progress
        starts_fresh = posted.job.training.start == "fresh" and not progress.position.round
        # Sums from new initial weights reveal nothing about earlier sums, and a finished run has no
        # further sums.
        if starts_fresh or progress.state.is_finished:
            return frozenset()
        return self._local.approvals.last_sum_members

    def departed(self) -> frozenset[str]:
        """Return the members of `last_sum_members` that are now ineligible, or that an approval
        would omit."""
        posted = self._board.posted
        last_group = self.last_sum_members()
        if posted is None or not last_group:
            return frozenset()
        return self._ineligible(posted.job, last_group) | (last_group - self.shown())

    def uncounted(self) -> frozenset[str]:
        """Return the live members that train the job, but that the owner has not approved."""
        posted = self._secure_job()
        if posted is None or posted.refused or self._board.unapproved:
            return frozenset()
        unapproved = self._local.able_to_sum() - self._local.approvals.current.members
        return unapproved - self._outside_study(posted.job, unapproved)

    def needed(self) -> frozenset[str]:
        """Return the `uncounted` members if training waits for their approval; otherwise none."""
        progress = self._local.progress
        if progress.state.is_finished:
            return frozenset()
        unapproved = self.uncounted()
        if not unapproved:
            return frozenset()
        if progress.start.roster and not progress.start.has_begun:
            # Before a study begins, the owner is asked only once: when all sites have joined.
            have_all_joined = all(site.peer for site in progress.start.roster if site.expected)
            return unapproved if have_all_joined else frozenset()

        approved = self._local.approvals.current
        present = self._local.able_to_sum()
        if len(present) < approved.smallest:
            return frozenset()  # an approval would not help
        # Peers whose updates repeat sum only if all of them approved the same members.
        updates_repeat = progress.sums is not None and bool(progress.sums.repeats)
        cannot_begin = updates_repeat and not progress.position.round  # still in round 0
        has_too_few = len(approved.counted(present)) < approved.smallest
        return unapproved if cannot_begin or has_too_few else frozenset()

    def _secure_job(self) -> PostedJob | None:
        """Return the current job if it has secure aggregation and this peer trains it."""
        posted = self._board.posted
        if posted is None or not smallest_group(posted.job) or self._local.is_outside:
            return None
        return posted if self._local.overlay.members.me.learner else None
