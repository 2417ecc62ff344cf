"""Tracks which members do not train, and why, so that every owner can see it.

A peer that does not train (it is paused, its data do not fit, …) sends its reason to all members as
a notice on the topic REASON. A peer that slows the others down does so on the topic SLOW. A reason
travels as a short code, which the receiver turns into a sentence (`learner.job.reasons`).

A *notice* is a signed text that reaches all members. A *run* is one submission of a job; the
`JobBoard` holds the current one as `posted`. `LocalPeer` is the state that this peer's tasks share.
"""

from __future__ import annotations

import json

import trio

from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import REASON, SLOW, STATEMENT
from learner.job import reasons

# The default reason for each training state, if no specific one is set.
DEFAULT_REASONS = {State.FAILED: reasons.FAILED, State.NO_SCRIPT: reasons.NO_SCRIPT}
# Reasons that often pass soon, so the end of a run waits a while for such a member.
INTERRUPTIONS = (reasons.SKIPPED, reasons.NO_SCRIPT, reasons.PAUSED, reasons.FAILED)
ENDED_KEY = "ended scripts"  # in the store: a run, and the members whose scripts have ended in it


class LeftOut:
    """The members that do not take part in the current run."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard) -> None:
        self._local = local
        self._notices = notices
        self._board = board
        self._stored_ended = json.loads(local.store.get(ENDED_KEY, '["", []]'))
        self._last_inputs: object = None  # of `_update_local_state`

    def members(self) -> dict[str, str]:
        """Return the live members that do not train, with the reason, by id.

        Members that have declined or withdrawn are included also while they are offline."""
        if self._board.posted is None:
            return {}
        sentences = self._reasons_by_member(REASON)
        for peer, kind in self._local.progress.withdrawals.items():
            sentences[peer] = reasons.TEXTS[kind]
        return sentences

    def slow(self) -> dict[str, str]:
        """Return the live members that slow down the others, with the reason, by id. Empty unless
        this peer's owner submitted the job, and so can change it."""
        # `author` is '' if this peer's owner submitted the job.
        return {} if self._local.progress.author else self._reasons_by_member(SLOW)

    def _reasons_by_member(self, topic: str) -> dict[str, str]:
        """Return the live members' reasons on a topic as sentences, by id."""
        posted = self._board.posted
        if posted is None:
            return {}
        job = posted.job
        sentences = {}
        for notice in self._notices.about(topic, posted.run):
            if self._local.overlay.members.is_live(notice.peer):
                sentences[notice.peer] = reasons.text_of(
                    notice.text, job.data.columns, is_summed=job.privacy.secure_aggregation
                )
        return sentences

    async def tell(self) -> None:
        """Send this peer's reasons whenever they change, and track the others', until cancelled."""
        while True:
            self._post_if_changed(REASON, self._own_reason())
            self._post_if_changed(SLOW, self._local.progress.health.slow)
            self._update_local_state()
            await self._local.news()

    def _post_if_changed(self, topic: str, reason: str) -> None:
        """Post a reason for the current run, unless the others know it. '' withdraws the last
        one."""
        run = self._local.progress.run
        if not run:
            return
        last = self._notices.own(topic)
        if last is None or not last.text:
            has_changed = bool(reason)
        else:
            has_changed = last.run != run or last.text != reason
        if has_changed:
            self._notices.post(topic, reason, run=run)

    def _update_local_state(self) -> None:
        """Record in `LocalPeer` which members the training tasks need not wait for."""
        local = self._local
        others = local.other_learners()
        notices = self._notices.about(REASON, local.progress.run)
        codes = {notice.peer: notice.text for notice in notices}
        codes |= local.progress.withdrawals

        def members_with(*wanted: str) -> frozenset[str]:
            return frozenset(peer for peer, code in codes.items() if code in wanted)

        local.ended = self._with_ended_before(members_with(reasons.ENDED))
        local.left_out = frozenset(codes) - members_with(reasons.ENDED, reasons.STALLED)
        local.others_ended = others.issubset(local.ended | local.left_out)
        local.ended_and_left = sum(not local.overlay.members.is_live(peer) for peer in local.ended)
        local.preparing = members_with(reasons.PREPARING) & others
        local.stalled = members_with(reasons.STALLED, reasons.SKIPPED) & others
        trained = {notice.peer for notice in self._notices.about(STATEMENT, local.progress.run)}
        away = {peer for peer in trained - local.ended if not local.overlay.members.is_live(peer)}
        away -= local.progress.withdrawals.keys()
        local.interrupted = {
            peer: local.interrupted.get(peer, trio.current_time())
            for peer in away | (members_with(*INTERRUPTIONS) & others)
        }
        if (codes, others) != self._last_inputs:
            self._last_inputs = codes, others
            local.touch()  # wakes the tasks that wait for a change

    def _with_ended_before(self, ended: frozenset[str]) -> frozenset[str]:
        """Add the members that have left after their scripts' end, and store the result.

        Their notices do not survive a restart here, and `min_peers` would wait for them. In a
        masked sum they do not count anyway."""
        local = self._local
        posted = self._board.posted
        if posted is None or posted.job.privacy.secure_aggregation:
            return ended
        run, before = self._stored_ended
        if run == local.progress.run:
            heard = {notice.peer for notice in self._notices.of_all(REASON, run)}
            ended |= frozenset(before) - heard - local.view.states().keys()
        else:
            before = []
        if sorted(ended) != before:
            self._stored_ended = [local.progress.run, sorted(ended)]
            local.remember({ENDED_KEY: json.dumps(self._stored_ended)})
        return ended

    def _own_reason(self) -> str:
        """Return the code of the reason why this peer does not train; '' if it does."""
        progress = self._local.progress
        posted = self._board.posted
        if progress.state == "paused" and self._local.paused:
            return reasons.PAUSED
        if (stall := progress.health.stall) is not None:
            return reasons.SKIPPED if stall.is_skipped else reasons.STALLED
        if progress.status.reason_code:  # the training tasks have set a specific reason
            return progress.status.reason_code
        if progress.ending.has_script_ended and progress.state not in DEFAULT_REASONS:
            return reasons.ENDED
        # `features` is set while a pretrained model (the "base") computes the records' features.
        is_starting = progress.state == "starting" or progress.start.features is not None
        if is_starting and posted is not None and posted.job.model.base:
            return reasons.PREPARING  # a pretrained model takes long to fetch and apply
        return DEFAULT_REASONS.get(progress.state, "")
