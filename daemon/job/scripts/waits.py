"""Words what a waiting script prints: for whom it waits, why, and which command would help.

A member that does not train sends all others a short reason code, for which `learner.job.reasons`
has a fixed text.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.left_out import with_coming_script, withdrawal_codes
from daemon.job.posting.notices import Notices
from daemon.job.scripts.errors import ScriptErrors
from daemon.job.state.local_peer import MAX_NAMED, LocalPeer
from daemon.job.state.topics import REASON, SCRIPT, STARTING
from learner.job import reasons
from learner.job.settings import Job
from overlay.wire.entries import State as MemberState

# What the owner of another member can do, by that member's reason code.
REMEDIES = {
    reasons.NO_SCRIPT: (
        "under --train it starts by itself, and script.log shows a crash; otherwise its owner"
        " starts it with gossipd run SCRIPT"
    ),
    reasons.FAILED: (
        "its owner reads why with gossipctl status, then types: gossipctl train start. It can show"
        " the leader a script's error with: gossipctl job errors --send"
    ),
    reasons.NO_PACKAGE: "its owner installs it, then types: gossipctl train start",
    reasons.STOPPED: "to go on, its owner types: gossipctl train start",
    reasons.PAUSED: "to go on, its owner types: gossipctl train resume",
    reasons.APPROVAL: "its owner types: gossipctl job approve",
}
HAS_FAILED = "its script or its learner has failed"
HAS_SENT_ERROR = "its owner has sent the error; read it with: gossipctl job errors"
ASK_THERE = "its owner sees more with: gossipctl status"
START_AGAIN = "its owner starts it again with gossipd run SCRIPT, or gossipd start"
TAKE_OVER = (
    "a member that may submit jobs can take over: gossipctl job repeat (a deputy first types:"
    " gossipctl takeover)"
)
INVITE = "invite another owner: gossipctl invite"
FEWER_PEERS = (
    "To go on with {0}, lower training.min_peers to {0} in a job file: gossipd run --job FILE"
)


class ScriptWaits:
    """Explains the waits of one job's scripts."""

    def __init__(
        self,
        local: LocalPeer,
        notices: Notices,
        board: JobBoard,
        errors: ScriptErrors,
        *,
        is_stopped: Callable[[], bool],
    ) -> None:
        """`is_stopped` returns whether this peer's owner has stopped training."""
        self._local = local
        self._notices = notices
        self._board = board
        self._errors = errors
        self._is_stopped = is_stopped

    def now(self) -> str:
        """Tell a script that is attached to the current run why it cannot train now; '' if the
        job's state already says everything.
        """
        progress = self._local.progress
        posted = self._board.posted
        if posted is None or not posted.job.trains_script or self._board.withdrawal:
            return ""
        if interruption := self.interruption():
            return interruption
        # A secure sum (`sums`) keeps its own list of the members for which it waits.
        awaited = {*progress.waits.awaited, *(progress.sums.awaited if progress.sums else ())}
        if progress.state is State.TRAINING and awaited:
            first_sentence = f"the round waits for {self._local.names_of(awaited)}"
            return ". ".join(
                [first_sentence, *(self._describe_members(awaited) or ["See: gossipctl status"])]
            )
        # No round is waiting, but the run itself may be.
        if progress.state not in (State.WAITING, State.STARTING) or not progress.reason:
            return ""
        sentences = [str(progress.reason)]
        if awaited:
            sentences += self._describe_members(awaited)
        else:
            sentences += self._describe_missing(posted.job)
        return ". ".join(sentences)

    def interruption(self) -> str:
        """Say who has stopped or paused training, and how to continue it; otherwise ''."""
        local = self._local
        if self._is_stopped():
            return "training is stopped by this peer's owner; to go on: gossipctl train start"
        if local.paused:
            return "training is paused by this peer's owner; to go on: gossipctl train resume"
        orders = {"stopped": local.stopped_for_all, "paused": local.paused_for_all}
        for order, by_whom in orders.items():
            if by_whom:
                return f"training is {order} {by_whom}; to go on, there: gossipctl job resume"
        return ""

    def for_leader(self, finding: str) -> str:
        """Tell a script whose run the leader has not begun why that is, and what would help. The
        text begins with the sentence `finding`.
        """
        leader = self._leader()
        if interruption := self.interruption():
            return f"{finding}. Also, {interruption}"
        if leader is not None and (sentence := self._describe_member(leader)):
            return f"{finding}. {sentence}"
        return f"{finding}. Unless a script runs there, its owner starts one: gossipd run SCRIPT"

    def _leader(self) -> str | None:
        posted = self._board.posted
        return None if posted is None else posted.brief()["author"]

    def _describe_missing(self, job: Job) -> list[str]:
        """Return sentences about the members that do not train.

        Offline members are named only if the run has too few peers. The leader is always
        considered, because the run may need its initial weights.
        """
        local = self._local
        me = local.overlay.my_id
        members = {
            member.entry.peer_id
            for member in local.overlay.members.members()
            if member.entry.learner and member.state is not MemberState.REVOKED
        } - {me}
        ready_count = local.trainers.count_ready()
        lacks_peers = ready_count < job.peers_needed
        if not lacks_peers:
            members &= {*local.trainers.live_others(), self._leader()}
        # A member whose script has ended is not missing.
        sentences = self._describe_members(members - local.members.ended)
        # Even all members together, with this peer, would be too few.
        if lacks_peers and len(members) + 1 < job.peers_needed:
            sentences.append(f"The network has too few members; {INVITE}")
        if lacks_peers and self._leader() == me and ready_count >= job.fewest_peers:
            sentences.append(FEWER_PEERS.format(ready_count))
        return sentences

    def _describe_members(self, peers: Collection[str]) -> list[str]:
        """Return a sentence for each of these members that does not train, the live ones first."""
        is_live = self._local.overlay.members.is_live
        with_reason = self._local.members.left_out | self._local.members.stalled
        absent = [peer for peer in peers if not is_live(peer) or peer in with_reason]
        absent.sort(key=lambda peer: (not is_live(peer), peer))
        sentences = [self._describe_member(peer) for peer in absent[:MAX_NAMED]]
        if len(absent) > MAX_NAMED:
            sentences.append(f"{len(absent) - MAX_NAMED} more do not train: gossipctl status")
        return [sentence for sentence in sentences if sentence]

    def _describe_member(self, peer: str) -> str:
        """Say why a member does not train, and what helps; '' if no reason is known."""
        local = self._local
        name = local.name_of(peer)
        for conflict in local.overlay.version_conflicts():
            if conflict.peer == peer:
                return f"{conflict.found}: {conflict.remedy}"
        if not local.overlay.members.is_live(peer):
            sentence = f"{name} is offline; {START_AGAIN}"
            return f"{sentence}; or {TAKE_OVER}" if peer == self._leader() else sentence
        code = withdrawal_codes(local, self._notices).get(peer)
        if code is not None:
            return f"{name} takes no part: {reasons.TEXTS[code]}"
        code = self._notices.read(REASON, local.progress.run).get(peer)
        # A script that has not attached yet may be on its way. Its member then says STARTING, or is
        # known to run a script and has not trained in this run (`with_coming_script`).
        if code in (None, reasons.NO_SCRIPT) and self._notices.read(SCRIPT).get(peer) == STARTING:
            return f"The script of {name} is still starting"
        if code is None or code == reasons.ENDED:
            return ""
        reason = HAS_FAILED if code == reasons.FAILED else reasons.text_of(code, ())
        if code == reasons.NO_SCRIPT and peer in with_coming_script(
            self._notices, local.progress.run
        ):
            reason = reasons.SCRIPT_STARTS
        remedy = REMEDIES.get(code, ASK_THERE)
        if code == reasons.FAILED and self._errors.has_received(peer, local.progress.run):
            remedy = HAS_SENT_ERROR
        return f"{reasons.about(name, reason)}; {remedy}"
