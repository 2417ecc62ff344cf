"""Which members are known to be ready for the current run, and whether its study has begun.

Neighbours report their states. For all others, each member sends a notice when it becomes ready or
ceases to be, if the job waits for anybody: it has a roster, or needs several peers.

Rules kept here:
- a member without a link and without that notice is not ready. There are two exceptions, which
  count unless they tell a reason or the graph wants a link to them: members of releases without
  this notice, and those of a network that is too large for a notice from each member;
- a study begins when one of its sites finds all expected sites ready, and has its links to them.
  That site stores this and tells the others, so a restart or a replacement does not wait again;
- with secure aggregation, a site is ready only when its owner has approved all the others.
  Otherwise some would sum among themselves;
- if b members may be Byzantine, more than b sites must say that the study has begun.
"""

from __future__ import annotations

import math
import time

import trio

from daemon.job.posting.board import JobBoard, PostedJob
from daemon.job.posting.notices import MAX_PROGRAMS, Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.neighbours import READY_STATES
from daemon.job.state.roster import Site, Standing, missing
from daemon.job.state.topics import READY, REASON
from learner.job import reasons
from learner.job.settings import Job

# The words of a notice: the member is ready; its owner has yet to approve some sites' members; the
# study has begun.
IS_READY, LACKS_MEMBERS, HAS_BEGUN = "ready", "members", "begun"
STORED = "begun_run"  # in the store: the last run whose study has begun
LOOK_S = 5.0  # no event says that a member has a new certificate, or that a ticket has expired
MISFITS = {
    reasons.NO_DATA, reasons.UNREADABLE, reasons.MODEL, reasons.NO_COLUMN, reasons.EMPTY,
    reasons.UNIT, reasons.VALUES, reasons.KIND, reasons.UNCLEAR,
}  # fmt: skip

Told = dict[str, list[str]]  # the words of each member's notice


class Readiness:
    """Keeps `LocalPeer.ready`, `Progress.roster` and `Progress.has_begun` of one job."""

    def __init__(
        self, local: LocalPeer, notices: Notices, board: JobBoard, first: LocalPeer
    ) -> None:
        """`first`: this peer in the network's first job, which knows the members' releases."""
        self._local, self._notices, self._board, self._first = local, notices, board, first
        self._begun_run = local.store.get(STORED)

    async def keep(self) -> None:
        """Tell whether this peer is ready, and follow the others, until cancelled."""
        local = self._local
        while True:
            local.sites.follow()
            posted = self._board.posted
            if posted is not None and (posted.job.study.sites or posted.job.peers_needed > 1):
                self._follow(posted)
            waits = local.progress.roster and not local.progress.has_begun
            with trio.move_on_after(LOOK_S if waits else math.inf):
                await local.news()

    def _follow(self, posted: PostedJob) -> None:
        local, progress, job = self._local, self._local.progress, posted.job
        local.sites.listed.update(site.casefold() for site in job.study.sites)
        told = {one.peer: one.text.split() for one in self._notices.about(READY, posted.run)}
        told[local.overlay.my_id] = own = self._own(job, posted.run)
        why = {one.peer: one.text for one in self._notices.about(REASON, posted.run)}
        roster = tuple(self._site(name, posted, told, why) for name in job.study.sites)
        if roster and self._begun_run != posted.run and self._has_begun(job, roster, told):
            self._begun_run = posted.run
            local.remember({STORED: posted.run})
            local.report("study.begun", {"run": posted.run, "sites": list(job.study.expected)})
        has_begun = self._begun_run == posted.run
        self._tell(posted, " ".join([*own, *[HAS_BEGUN] * has_begun]))
        ready = frozenset(peer for peer in told if IS_READY in told[peer]) | self._presumed(job)
        if (ready, roster, has_begun) != (local.ready, progress.roster, progress.has_begun):
            local.ready, progress.roster, progress.has_begun = ready, roster, has_begun
            local.touch()

    # This peer.

    def _own(self, job: Job, run: str) -> list[str]:
        local = self._local
        # Right after a new version has arrived, the state is still that of the last one.
        is_current = local.progress.run == run and local.progress.is_ready
        if not is_current or local.progress.state not in READY_STATES or self._board.unapproved:
            return []
        named = local.approvals.named if job.privacy.secure_aggregation else None
        if named is not None and local.sites.members_of_all(job.study.expected) - named:
            return [IS_READY, LACKS_MEMBERS]
        return [IS_READY]

    def _tell(self, posted: PostedJob, text: str) -> None:
        overlay, last = self._local.overlay, self._notices.own(READY)
        if text == (last.text if last is not None and last.run == posted.run else ""):
            return
        is_site = posted.job.study.sites and self._local.sites.of(overlay.my_id)
        # With a wrong clock, neighbours would take the notice for a forgery (`member_versions`).
        if (is_site or not self._is_large) and overlay.signer.knows(self._first.overlay.members.me):
            self._notices.post(READY, text, run=posted.run)

    # The others.

    @property
    def _is_large(self) -> bool:
        return self._local.overlay.members.live_count > MAX_PROGRAMS

    def _presumed(self, job: Job) -> frozenset[str]:
        """The members that count without a notice. Older releases cannot read a roster."""
        local = self._local
        silent = frozenset() if job.study.sites else self._first.older
        if self._is_large:
            silent = frozenset(record.peer_id for record in local.overlay.members.live())
        return silent and silent - local.left_out - local.overlay.graph.wanted

    def _has_begun(self, job: Job, roster: tuple[Site, ...], told: Told) -> bool:
        members = {site.peer for site in roster if site.expected and site.peer}
        if self._local.overlay.my_id in members and not missing(roster):
            return True
        liars = job.robust.liars if job.robust.active else 0
        return sum(HAS_BEGUN in told.get(peer, ()) for peer in members) > liars

    def _site(self, name: str, posted: PostedJob, told: Told, why: dict[str, str]) -> Site:
        members = self._local.sites.members_of(name)
        if len(members) == 1:
            found = self._of_member(members[0], posted, told, why.get(members[0], ""))
        elif members:
            found = Standing.TWICE, " and ".join(map(self._local.name_of, members))
        else:
            found = self._without_member(name)
        peer = members[0] if len(members) == 1 else None
        return Site(name, *found, peer, name not in posted.job.study.without)

    def _without_member(self, name: str) -> tuple[Standing, str]:
        sites = self._local.sites
        if not self._local.overlay.members.me.chain:
            return Standing.NOT_JOINED, "no member has this name"
        if sites.invited.get(name, 0) > time.time():
            return Standing.NOT_JOINED, ""
        if sites.is_excluded(name):
            return Standing.WITHDRAWN, "its member was revoked"
        if name in sites.enrolled:
            return Standing.AWAY, ""
        return Standing.NOT_INVITED, "its ticket has expired" if name in sites.invited else ""

    def _of_member(
        self, peer: str, posted: PostedJob, told: Told, reason: str
    ) -> tuple[Standing, str]:
        local, overlay, words = self._local, self._local.overlay, told.get(peer, [])
        if (record := overlay.members.get(peer)) is None or not overlay.members.is_live(peer):
            return Standing.AWAY, ""
        if peer in self._first.older and peer not in told and not reason:
            return Standing.TOO_OLD, "its gossipd cannot read a job with a roster"
        if not record.learner and local is not self._first:  # joining is its first approval
            return Standing.NOT_APPROVED, "it has not joined this job (gossipctl job join)"
        if not record.learner:
            return Standing.WITHDRAWN, "its member does not take part in this job"
        if local.trust.blocks(peer):
            return Standing.NOT_READY, "this peer's owner has blocked it"
        # Its owner is asked once, when all sites have a member (`ApprovalKeeper.needed`).
        if LACKS_MEMBERS in words and all(map(local.sites.members_of, posted.job.study.expected)):
            return Standing.NOT_APPROVED, "its owner has yet to approve sites that joined later"
        if IS_READY in words:
            # A round that begins before its links are up goes on without these partners.
            is_wanted = overlay.members.me.learner and peer in overlay.graph.wanted
            if is_wanted and self._begun_run != posted.run and not local.reports_ready(peer):
                return Standing.NOT_LINKED, "it is ready, but has no link to this peer yet"
            return Standing.READY, ""
        if reason == reasons.APPROVAL:
            return Standing.NOT_APPROVED, ""
        if not reason and (local.paused_for_all or local.stopped_for_all):
            return Standing.NOT_READY, "the job is paused or stopped at all sites"
        if not reason:
            return Standing.NOT_READY, "it is loading the job and its data"
        is_misfit = any(one.partition(":")[0] in MISFITS for one in reason.split("|"))
        state = Standing.MISFIT if is_misfit else Standing.NOT_READY
        return state, reasons.text_of(reason, posted.job.data.columns)
