"""Tells all members why this peer does not train, and puts their reasons into words.

A peer that does not train (it is paused, its data do not fit, …) sends its reason to all members as
a notice on the topic REASON. A peer that slows the others down does so on the topic SLOW. A reason
travels as a short code, which the receiver turns into a sentence (`learner.job.reasons`).
"""

from __future__ import annotations

from collections.abc import Callable

from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import REASON, SCRIPT, SLOW, STARTING, STATEMENT, Topic
from learner.job import reasons

# The default reason for each training state, if no specific one is set.
DEFAULT_REASONS = {State.FAILED: reasons.FAILED, State.NO_SCRIPT: reasons.NO_SCRIPT}


class LeftOut:
    """The members that do not take part in the current run."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard) -> None:
        self._local = local
        self._notices = notices
        self._board = board

    def members(self) -> dict[str, str]:
        """Return the live members that do not train, with the reason, by id.

        Members that have declined or withdrawn are included also while they are offline."""
        if self._board.posted is None:
            return {}
        sentences = self._reasons_by_member(REASON)
        for peer in with_coming_script(self._notices, self._board.posted.run):
            if sentences.get(peer) == reasons.TEXTS[reasons.NO_SCRIPT]:
                sentences[peer] = reasons.SCRIPT_STARTS
        for peer, code in withdrawal_codes(self._local, self._notices).items():
            sentences[peer] = reasons.TEXTS[code]
        return sentences

    def slow(self) -> dict[str, str]:
        """Return the live members that slow down the others, with the reason, by id. Empty unless
        this peer is the leader, and so can change the job."""
        # `leader_name` is '' if this peer is the leader.
        return {} if self._local.progress.leader_name else self._reasons_by_member(SLOW)

    def on_slow_lines(self) -> set[str]:
        """Return the members from `slow` whose connections are too slow for a round."""
        # A member's notice may have several codes, separated by "|".
        codes = self._notices.read(SLOW, self._local.progress.run)
        return {peer for peer in self.slow() if reasons.SLOW_LINE in codes.get(peer, "").split("|")}

    def _reasons_by_member(self, topic: Topic[str]) -> dict[str, str]:
        """Return the live members' reasons on a topic as sentences, by id."""
        posted = self._board.posted
        if posted is None:
            return {}
        job = posted.job
        sentences = {}
        for peer, code in self._notices.read(topic, posted.run).items():
            if self._local.overlay.members.is_live(peer):
                sentences[peer] = reasons.text_of(
                    code, job.data.columns, is_summed=job.privacy.secure_aggregation
                )
        return sentences

    async def announce(self, has_launcher: Callable[[], bool]) -> None:
        """Send this peer's reasons whenever they change, until cancelled. `has_launcher()` says
        whether `gossipd run` or the queue is running a script."""
        progress = self._local.progress
        while True:
            if progress.run:
                # An empty reason means that this peer trains again. Send that at once: while the
                # others have the outdated reason, a short run may end without this peer.
                reason = self._own_reason()
                # A refusal is about the last script, and the others should expect the new one.
                if reason.startswith(f"{reasons.NO_SCRIPT}:") and has_launcher():
                    reason = reasons.NO_SCRIPT
                self._notices.publish(REASON, reason, run=progress.run, at_once=not reason)
                self._notices.publish(SLOW, progress.health.slow, run=progress.run)
            await self._local.news()

    def _own_reason(self) -> str:
        """Return the code of the reason why this peer does not train; '' if it does."""
        progress = self._local.progress
        posted = self._board.posted
        if self._board.has_offer_since_decline:
            return reasons.ASKED_AGAIN
        if progress.state is State.PAUSED and self._local.paused:
            return reasons.PAUSED
        # In a stall, training makes no progress. `is_skipped` says that the others go on meanwhile.
        if (stall := progress.health.stall) is not None:
            return reasons.SKIPPED if stall.is_skipped else reasons.STALLED
        if progress.status.reason_code:
            return progress.status.reason_code
        if progress.ending.has_script_ended and progress.state not in DEFAULT_REASONS:
            return reasons.ENDED
        # `features` is set while a base computes the records' features.
        is_starting = progress.state is State.STARTING or progress.start.features is not None
        if is_starting and posted is not None and posted.job.model.base:
            return reasons.PREPARING  # a pretrained model takes long to fetch and apply
        return DEFAULT_REASONS.get(progress.state, "")


def withdrawal_codes(local: LocalPeer, notices: Notices) -> dict[str, str]:
    """Return the reason code of each member that has declined or withdrawn, for the current run."""
    codes = notices.read(REASON, local.progress.run)
    return {
        peer: reasons.ASKED_AGAIN if codes.get(peer) == reasons.ASKED_AGAIN else kind
        for peer, kind in local.progress.withdrawals.items()
    }


def with_coming_script(notices: Notices, run: str) -> set[str]:
    """Return the members whose scripts are starting, or are expected and have not trained yet."""
    have_trained = notices.read(STATEMENT, run)
    stages = notices.read(SCRIPT)
    return {peer for peer in stages if stages[peer] == STARTING or peer not in have_trained}
