"""Tells whether this peer is ready to train the current run, and decides when a study begins.

Some jobs wait before their first round: for a minimum number of peers, for scripts or, in a study,
for all expected sites. This module also builds the roster, which shows the owners each site's
*standing*, such as ready, away or not invited.

Neighbours report their states over their links. For all other members, each peer of such a job
sends a notice on the topic READY, from which `daemon.job.members` knows who is ready.

Rules kept here:
- a study begins when one of its sites finds all expected sites ready, and has its links to them.
  That site stores this and tells the others, so a restart or a replacement does not wait again;
- with secure aggregation, a site counts as ready only when its owner has approved all the others.
  Until then its flags have `lacks_members`. Otherwise some sites would sum among themselves;
- if b members may be Byzantine, a peer believes that the study has begun only when more than b
  sites say so.
"""

from __future__ import annotations

import math
import time
from dataclasses import replace

import trio

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.provenance.statements import MAX_SIGNED_SITES
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import ReadyFlags
from daemon.job.state.roster import Site, Standing, missing
from daemon.job.state.topics import READY, REASON, STATEMENT
from gossipd.messages import Message
from learner.job import reasons
from learner.job.settings import Job

BEGUN_RUN_KEY = "begun_run"  # in the store: the last run whose study has begun
POLL_S = 5.0  # no event says that a member has a new certificate, or that a ticket has expired
# The reason codes which say that a site's data do not fit the job.
MISFIT_CODES = {
    reasons.NO_DATA,
    reasons.UNREADABLE,
    reasons.MODEL,
    reasons.NO_COLUMN,
    reasons.EMPTY,
    reasons.UNIT,
    reasons.VALUES,
    reasons.KIND,
    reasons.UNCLEAR,
}

FlagsByPeer = dict[str, ReadyFlags]  # the flags of each member's notice, by peer id


def _waits_for_members(job: Job) -> bool:
    """Whether a job's first round may have to wait for other members."""
    return bool(job.study.sites) or job.peers_needed > 1 or job.trains_script


class Readiness:
    """Publishes whether this peer is ready, and updates the fields `roster`, `others` and
    `has_begun` of one job's `Progress.start`.
    """

    def __init__(
        self, local: LocalPeer, notices: Notices, board: JobBoard, first: LocalPeer
    ) -> None:
        """`first` is this peer's state in the network's first job; `local` itself in that job."""
        self._local = local
        self._notices = notices
        self._board = board
        self._first_job = first
        self._begun_run = local.store.get(BEGUN_RUN_KEY)

    async def keep(self) -> None:
        """Tell whether this peer is ready, and follow the others, until cancelled."""
        local = self._local
        while True:
            local.sites.follow()  # updates which member belongs to which site
            posted = self._board.posted
            if posted is not None and _waits_for_members(posted.job):
                self._update(posted)
            is_study_waiting = local.progress.start.roster and not local.progress.start.has_begun
            with trio.move_on_after(POLL_S if is_study_waiting else math.inf):
                await local.news()

    def _update(self, posted: PostedJob) -> None:
        own_flags = self._own_flags(posted.job, posted.run)
        if posted.job.study.sites:
            self._update_roster(posted, own_flags)
        self._announce(posted, replace(own_flags, has_begun=self._begun_run == posted.run))

    def _update_roster(self, posted: PostedJob, own_flags: ReadyFlags) -> None:
        local = self._local
        start = local.progress.start
        job = posted.job
        # Reserve the sites' names, so that no other member is shown under such a name.
        local.sites.listed.update(site.casefold() for site in job.study.sites)
        flags = self._notices.read(READY, posted.run)
        flags[local.overlay.my_id] = own_flags
        reason_codes = self._notices.read(REASON, posted.run)
        roster = tuple(
            self._roster_entry(name, posted, flags, reason_codes) for name in job.study.sites
        )
        start.others = self._outside_roster(posted, flags, reason_codes)

        if self._begun_run != posted.run and self._may_begin(job, roster, flags):
            self._begun_run = posted.run
            local.remember({BEGUN_RUN_KEY: posted.run})
            local.report("study.begun", {"run": posted.run, "sites": list(job.study.expected)})
        has_begun = self._begun_run == posted.run
        if (roster, has_begun) != (start.roster, start.has_begun):
            start.roster = roster
            start.has_begun = has_begun
            local.touch()

    # This peer.

    def _own_flags(self, job: Job, run: str) -> ReadyFlags:
        local = self._local
        # Right after a new version of the job has arrived, `progress` is still that of the old run.
        is_ready_for_run = local.progress.run == run and local.progress.is_ready
        # A site is ready even while it still fetches its neighbours' model. In a job that is no
        # study, a ready peer counts towards `training.min_peers`, so its model must be able to mix.
        state = local.progress.state
        is_ready = state.is_ready if job.study.sites else state.can_mix
        if not is_ready_for_run or not is_ready or self._board.unapproved:
            return ReadyFlags()
        # `named` has the members that the owner has approved for secure sums; None admits all.
        if job.privacy.secure_aggregation and local.approvals.named is not None:
            unapproved = local.sites.members_of_all(job.study.expected) - local.approvals.named
            if unapproved:
                return ReadyFlags(is_ready=True, lacks_members=True)
        return ReadyFlags(is_ready=True)

    def _announce(self, posted: PostedJob, flags: ReadyFlags) -> None:
        """Post this peer's flags if they have changed. In a large network, only sites do so."""
        overlay = self._local.overlay
        if self._notices.is_published(READY, flags, run=posted.run):
            return
        is_site = posted.job.study.sites and self._local.sites.of(overlay.my_id)
        if self._notices.is_large_network and not is_site:
            return
        # Post only while this peer's certificate is valid by its own clock. With a wrong clock,
        # neighbours would take the notice for a forgery.
        if overlay.signer.knows(self._first_job.overlay.members.me):
            self._notices.publish(READY, flags, run=posted.run)

    # The others.

    def _may_begin(self, job: Job, roster: tuple[Site, ...], flags: FlagsByPeer) -> bool:
        """Whether this site finds all sites ready, or enough sites say that the study has begun."""
        members = {site.peer for site in roster if site.expected and site.peer}
        if self._local.overlay.my_id in members and not missing(roster):
            return True
        max_byzantine = job.robust.liars if job.robust.active else 0
        begun_count = sum(flags[peer].has_begun for peer in members & flags.keys())
        return begun_count > max_byzantine

    def _roster_entry(
        self, name: str, posted: PostedJob, flags: FlagsByPeer, reason_codes: dict[str, str]
    ) -> Site:
        members = self._local.sites.members_of(name)
        peer = None
        if len(members) == 1:
            peer = members[0]
            standing, detail = self._standing_of_member(
                peer, posted, flags, reason_codes.get(peer, "")
            )
        elif members:
            standing = Standing.TWICE
            detail = " and ".join(map(self._local.name_of, members))
        else:
            standing, detail = self._standing_without_member(name)
        is_expected = name not in posted.job.study.without
        return Site(name, standing, Message.of(detail), peer, is_expected)

    def _outside_roster(
        self, posted: PostedJob, flags: FlagsByPeer, reason_codes: dict[str, str]
    ) -> tuple[Site, ...]:
        """Describe the members that are not sites of the study, but may train, have trained, or
        have declined or withdrawn.

        A closed study lets none of them train, and lists only the members that were invited as
        sites.
        """
        local = self._local
        study = posted.job.study
        trained = {notice.peer for notice in self._notices.of_all(STATEMENT.name, posted.run)}
        # `whole` is the network with all its members, also those that a closed study shuts out.
        live = local.closed_group.whole.members.live()
        peers = {entry.peer_id for entry in live if entry.learner}
        peers |= trained | local.progress.withdrawals.keys()
        peers -= local.sites.members_of_all(study.sites)
        others = []
        # List at most as many members as a run's signed statements can name. Members that have
        # trained the model come first.
        for peer in [*sorted(peers & trained), *sorted(peers - trained)][:MAX_SIGNED_SITES]:
            site = local.sites.ever_of(peer)
            # Skip a former member of a listed site, and in a closed study a member that was never
            # invited as a site.
            if site in study.sites or (study.closed and not site):
                continue
            reason = reason_codes.get(peer, "")
            standing, detail = self._standing_of_member(peer, posted, flags, reason)
            if study.closed and peer not in local.progress.withdrawals:
                standing = Standing.OUTSIDE
                detail = ""
            name = site or local.name_of(peer)
            others.append(Site(name, standing, Message.of(detail), peer, expected=False))
        return tuple(sorted(others, key=lambda other: other.name))

    def _standing_without_member(self, name: str) -> tuple[Standing, Message | str]:
        """Return the standing of a site that has no member, and an explanation or ''."""
        sites = self._local.sites
        if not self._local.overlay.members.me.chain:  # a network without certificates
            return Standing.NOT_JOINED, "no member has this name"
        if sites.invited.get(name, 0) > time.time():  # its ticket is still valid
            return Standing.NOT_JOINED, ""
        if sites.is_excluded(name):
            return Standing.WITHDRAWN, Message(
                "its member was revoked", page="its computer was excluded"
            )
        if name in sites.enrolled:  # it has used its ticket
            return Standing.AWAY, ""
        return Standing.NOT_INVITED, "its ticket has expired" if name in sites.invited else ""

    def _standing_of_member(
        self, peer: str, posted: PostedJob, flags: FlagsByPeer, reason: str
    ) -> tuple[Standing, Message | str]:
        """Return the standing of the site whose member is `peer`, and an explanation or ''.

        `reason` is the code with which the member has said why it does not train, or ''."""
        if (obstacle := self._obstacle_of(peer)) is not None:
            return obstacle
        member_flags = flags.get(peer, ReadyFlags())
        # `lacks_members` counts only when every expected site has a member, because the owner of
        # `peer` is not asked to approve members before that (`ApprovalKeeper.needed`).
        if member_flags.lacks_members and all(
            map(self._local.sites.members_of, posted.job.study.expected)
        ):
            return Standing.NOT_APPROVED, "its owner has yet to approve sites that joined later"
        if not member_flags.is_ready:
            return self._standing_if_not_ready(posted.job, reason)
        if self._lacks_link(peer, posted.run):
            return Standing.NOT_LINKED, Message(
                "it is ready, but has no link to this peer yet",
                page="it is ready, but not connected to your site yet",
            )
        return Standing.READY, ""

    def _obstacle_of(self, peer: str) -> tuple[Standing, Message | str] | None:
        """Return the standing and explanation of a member whose own flags do not matter: it cannot
        take part, or this peer cannot see its state. Returns None for any other member.
        """
        local = self._local
        overlay = local.overlay
        entry = overlay.members.get(peer)
        if kind := local.progress.withdrawals.get(peer):
            return Standing.DECLINED if kind == reasons.DECLINED else Standing.WITHDRAWN, ""
        if entry is None or not overlay.members.is_live(peer):
            return Standing.AWAY, ""
        if local.is_outside:  # the study is closed, and this peer is none of its sites
            return Standing.NOT_SHOWN, "only the sites of a closed study see each other's states"
        # `entry.learner` says whether the member trains this job. In an added job, that is true
        # only once its owner has joined the job.
        if not entry.learner and local is not self._first_job:
            return Standing.NOT_APPROVED, Message(
                "it has not joined this job (gossipctl job join)",
                page="it has not joined this study",
            )
        if not entry.learner:
            return Standing.WITHDRAWN, Message(
                "its member does not take part in this job", page="it has left the study"
            )
        if local.trust.blocks(peer):
            return Standing.NOT_READY, Message(
                "this peer's owner has blocked it", page="your site has blocked it"
            )
        return None

    def _lacks_link(self, peer: str, run: str) -> bool:
        """Whether the study has to wait for a link to a member that says that it is ready.

        Before the study begins, a site that will be this peer's neighbour must also have said so
        over a link. Otherwise the first round would go on without that partner.
        """
        overlay = self._local.overlay
        needs_link = overlay.members.me.learner and peer in overlay.graph.wanted
        has_begun = self._begun_run == run
        return needs_link and not has_begun and not self._local.trainers.reports_ready(peer)

    def _standing_if_not_ready(self, job: Job, reason: str) -> tuple[Standing, Message | str]:
        """Explain why a member is not ready, by its reason code if it has given one."""
        local = self._local
        if reason == reasons.APPROVAL:
            return Standing.NOT_APPROVED, ""
        if not reason and (local.paused_for_all or local.stopped_for_all):
            return Standing.NOT_READY, "the job is paused or stopped at all sites"
        if not reason:
            return Standing.NOT_READY, Message(
                "it is loading the job and its data", page="it is loading the study and its data"
            )
        codes = [entry.partition(":")[0] for entry in reason.split("|")]  # "code:detail|code"
        is_misfit = any(code in MISFIT_CODES for code in codes)
        site_standing = Standing.MISFIT if is_misfit else Standing.NOT_READY
        return site_standing, reasons.text_of(reason, job.data.columns)
