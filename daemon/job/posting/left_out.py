"""Which members do not train, and why. This peer sends its own reason and collects the others'.

Reasons are codes with fixed texts (`learner.job.reasons`).
"""

from __future__ import annotations

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import REASON, SLOW
from learner.job import reasons

# The default reason for each training state, if no specific one is set.
USUAL = {"failed": reasons.FAILED, "no script": reasons.NO_SCRIPT}


class LeftOut:
    """The members that do not take part in the current run."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard) -> None:
        self._local, self._notices, self._board = local, notices, board

    def members(self) -> dict[str, str]:
        """The live members that do not train, with the reason, by id."""
        return self._told(REASON)

    def slow(self) -> dict[str, str]:
        """The live members that slow down the others, with the reason, by id. Empty unless this
        peer's owner submitted the job, and so can change it."""
        return {} if self._local.progress.author else self._told(SLOW)

    def _told(self, topic: str) -> dict[str, str]:
        if (posted := self._board.posted) is None:
            return {}
        is_live = self._local.overlay.members.is_live
        columns, is_summed = posted.job.data.columns, posted.job.privacy.secure_aggregation
        return {
            notice.peer: reasons.text_of(notice.text, columns, is_summed=is_summed)
            for notice in self._notices.about(topic, posted.run) if is_live(notice.peer)
        }  # fmt: skip

    async def tell(self) -> None:
        """Tell the others whenever a reason of this peer changes, until cancelled."""
        while True:
            for topic, reason in ((REASON, self._own()), (SLOW, self._local.progress.slow)):
                last, run = self._notices.own(topic), self._local.progress.run
                known = (last.run, last.text) if last is not None else (run, "")
                if run and known != (run, reason) and (reason or known[1]):
                    self._notices.post(topic, reason, run=run)
            self._note_others()
            await self._local.news()

    def _note_others(self) -> None:
        """Record, for the training tasks, which members do not take part and whose training scripts
        have ended."""
        local, members = self._local, self._local.overlay.members
        told = [*self._notices.about(REASON, local.progress.run)]
        ended = {notice.peer for notice in told if notice.text == reasons.ENDED}
        local.left_out = frozenset({n.peer for n in told if n.text} - ended)
        others = {r.peer_id for r in members.live() if r.learner} - {local.overlay.my_id}
        preparing = frozenset(n.peer for n in told if n.text == reasons.PREPARING) & others
        found = others <= ended, sum(not members.is_live(peer) for peer in ended), preparing
        if found != (local.others_ended, local.ended_and_left, local.preparing):
            local.others_ended, local.ended_and_left, local.preparing = found
            local.touch()

    def _own(self) -> str:
        """This peer's reason as it is sent, '' if it takes part."""
        progress, posted = self._local.progress, self._board.posted
        if progress.state == "paused" and self._local.paused:
            return reasons.PAUSED
        is_starting = progress.state == "starting" or progress.features is not None
        if is_starting and posted is not None and posted.job.model.base:
            return progress.told or reasons.PREPARING
        return progress.told or USUAL.get(progress.state, "")
