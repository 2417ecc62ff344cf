"""Keeps `LocalPeer.members` up to date, which says what each member does in the current run.

This task collects the members' notices and the member table. The pure function
`daemon.job.members.members_of` computes the result from them.

Rules kept here:
- it wakes only on `LocalPeer.news`, so the routine messages of a round cost it nothing;
- a member without a link and without a notice on the topic READY counts as not ready. The
  exceptions are members from which no such notice can be expected (`_silent`);
- a peer without a learner waits for no member, so it follows none.
"""

from __future__ import annotations

import json

import trio

from daemon.job.members import Members, Network, Reports, members_of
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import READY, REASON, SCRIPT, STATEMENT
from learner.job.settings import Job

ENDED_KEY = "ended scripts"  # in the store: a run, and the members whose scripts have ended in it


class MemberWatch:
    """The only writer of one job's `LocalPeer.members`."""

    def __init__(
        self,
        local: LocalPeer,
        notices: Notices,
        board: JobBoard,
        *,
        has_learner: bool,
    ) -> None:
        self._local = local
        self._notices = notices
        self._board = board
        self._has_learner = has_learner
        self._stored_run, self._stored_ended = json.loads(local.store.get(ENDED_KEY, '["", []]'))

    def begin_run(self) -> None:
        """Forget what the members did in the last run, except whose scripts will probably come."""
        self._local.members = Members(expected=self._local.members.expected)

    async def keep(self) -> None:
        """Follow the members, until cancelled."""
        local = self._local
        while True:
            members = self._compute()
            if members != local.members:
                local.members = members
                local.touch()
            await local.news()

    def _compute(self) -> Members:
        local = self._local
        posted = self._board.posted
        if posted is None or not self._has_learner:
            return Members()
        job = posted.job
        run = posted.run
        notices = self._notices
        # With secure aggregation, ended members do not count towards `training.min_peers`.
        remembers_ended = not job.privacy.secure_aggregation
        reports = Reports(
            reason_codes=notices.read(REASON, run),
            withdrawals=local.progress.withdrawals,
            ready={peer for peer, flags in notices.read(READY, run).items() if flags.is_ready},
            # A member sends a statement once it has trained in the run.
            trained={notice.peer for notice in notices.about(STATEMENT.name, run)},
            with_script=notices.read(SCRIPT).keys() if job.trains_script else frozenset(),
            ended_before=self._ended_before(run) if remembers_ended else frozenset(),
        )
        network = Network(
            local.overlay.members.is_live,
            local.trainers.live_others(),
            self._silent(job),
        )
        members = members_of(reports, network, before=local.members, now=trio.current_time())
        if remembers_ended:
            self._store_ended(run, members.ended)
        return members

    def _silent(self, job: Job) -> frozenset[str]:
        """Return the members from which no notice on READY can be expected.

        In a large network that is all members, because only a study's sites send it there.
        Members that should be this peer's neighbours are never included, because they report over
        their links.
        """
        overlay = self._local.overlay
        waits_for_members = bool(job.study.sites) or job.peers_needed > 1
        if not (waits_for_members and self._notices.is_large_network):
            return frozenset()
        # `graph.wanted` has the members to which this peer should have links.
        return frozenset(entry.peer_id for entry in overlay.members.live()) - overlay.graph.wanted

    def _ended_before(self, run: str) -> frozenset[str]:
        """Return the members whose scripts had ended before this daemon restarted, unless they were
        heard since.

        Members whose scripts have ended still count towards `training.min_peers`, even after they
        have left. Their notices do not survive a restart of this daemon, so they are stored.
        """
        if run != self._stored_run or not self._stored_ended:
            return frozenset()
        heard_by_notice = {notice.peer for notice in self._notices.of_all(REASON.name, run)}
        heard_over_link = self._local.view.states().keys()
        return frozenset(self._stored_ended) - heard_by_notice - heard_over_link

    def _store_ended(self, run: str, ended: frozenset[str]) -> None:
        before = self._stored_ended if run == self._stored_run else []
        if ended != frozenset(before):
            self._stored_run = run
            self._stored_ended = sorted(ended)
            self._local.remember({ENDED_KEY: json.dumps([run, self._stored_ended])})
