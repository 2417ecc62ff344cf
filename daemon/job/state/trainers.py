"""Counts the members that train a job, or could train it.

A member entry says whether that member has a learner for the job. Whether it is ready follows from
the states that neighbours send (`View`), and from the notices of all members (`Members`). Nothing
is cached, so each answer is current.
"""

from __future__ import annotations

from collections.abc import Callable

from daemon.job.life import State
from daemon.job.members import Members
from daemon.job.state.group import Group
from daemon.job.state.neighbours import View
from daemon.job.state.progress import Progress
from daemon.job.state.trust import Trust
from overlay.wire.entries import State as MemberState


class Trainers:
    """Answers which members train one job, as far as this peer knows."""

    def __init__(
        self,
        overlay: Group,
        *,
        view: View,
        trust: Trust,
        progress: Progress,
        members: Callable[[], Members],
    ) -> None:
        """`members` returns the current `LocalPeer.members`."""
        self._overlay = overlay
        self._view = view
        self._trust = trust
        self._progress = progress
        self._members = members

    def count(self) -> int:
        """Estimate the members that train or will train soon, including this peer. A member without
        a link is assumed to be ready.
        """
        links = self._overlay.links
        return self._count_if(lambda peer: peer not in links or self._view.is_ready(peer))

    def count_ready(self) -> int:
        """Count like `count`, but a member is ready only if it is known to have this run's model. A
        job's `training.min_peers` is compared with this number.
        """
        members = self._members()
        # For members without a link, only their notices are known. A neighbour's own state decides:
        # it `can_mix` if it trains, waits for partners, or has finished.
        unlinked = members.ready - self._overlay.links.keys() - members.interrupted.keys()
        linked = {
            peer
            for peer, state in self._view.states().items()
            if state.run == self._progress.run and state.life.can_mix
        }
        return self._count_if(lambda peer: peer in linked or peer in unlinked)

    def count_others(self) -> int:
        """Count the other members that could ever train: those with a learner, even dead ones, as
        they may return."""
        return sum(
            member.entry.learner and member.state not in (MemberState.LEFT, MemberState.REVOKED)
            for member in self._overlay.members.members()
            if member.entry.peer_id != self._overlay.my_id
        )

    def live_others(self) -> set[str]:
        """Return the other live members with a learner, except for the blocked ones."""
        others = self._live_learners() - {self._overlay.my_id}
        return {peer for peer in others if not self._trust.blocks(peer)}

    def fetching(self) -> dict[str, int]:
        """Return the neighbours that are downloading this run's model, with their bytes so far."""
        return {
            peer: state.fetched_bytes
            for peer, state in self._view.states().items()
            if state.run == self._progress.run
            and state.life is State.BOOTSTRAPPING
            and peer in self._overlay.links
        }

    def reports_ready(self, peer: str) -> bool:
        """Whether a neighbour has said that it is ready for this run."""
        state = self._view.state(peer)
        return state is not None and state.run == self._progress.run and self._view.is_ready(peer)

    def version_conflict(self) -> str:
        """Say which member with a learner cannot link because of its protocol version, and which
        peer to upgrade; '' if there is none."""
        learners = self._live_learners()
        for conflict in self._overlay.version_conflicts():
            if conflict.peer in learners:
                return f"{conflict.found}: {conflict.remedy}"
        return ""

    def have_too_few_updates(self, needed: int) -> bool:
        """Whether no round can have `needed` updates any more, even if all absent members return.

        That happens when too many members have finished or are *spent*: their script has ended, or
        their privacy budget is used up.
        """
        spent_count = sum(
            state.run == self._progress.run
            and (state.is_spent or state.life is State.FINISHED)
            and self._overlay.members.is_live(peer)
            for peer, state in self._view.states().items()
        )
        if self._progress.position.is_spent:
            spent_count += 1
        # Until a member has stopped adding updates, a small network may just be waiting for more
        # members to join.
        if not spent_count and not self._members().ended_and_left:
            return False
        return 1 + self.count_others() - spent_count < needed

    def _live_learners(self) -> set[str]:
        return {entry.peer_id for entry in self._overlay.members.live() if entry.learner}

    def _count_if(self, is_ready: Callable[[str], bool]) -> int:
        """Add up:
        - this peer;
        - the members that have left after their scripts ended (`ended_and_left`);
        - the other live members with a learner that pass `is_ready`, or are blocked. Those that
          cannot link because of their release, or still compute the base's features (`preparing`),
          do not count.
        """
        members = self._members()
        incompatible = {conflict.peer for conflict in self._overlay.version_conflicts()}
        learners = self._live_learners() - {self._overlay.my_id} - incompatible - members.preparing
        others = sum(is_ready(peer) or self._trust.blocks(peer) for peer in learners)
        return 1 + members.ended_and_left + others
