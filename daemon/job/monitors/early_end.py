"""A job with `training.patience` ends before its last round when no peer's model gets better.

Theory of operation. Each peer watches the metric `training.best_by`, usually the loss, on its own
held-out samples. When the best value is `patience` rounds old, the peer proposes a last round to
all others: a few rounds later, so that the proposal arrives in time. When every training peer has
made a proposal, the latest of these rounds is the last one for all.

Rules kept here:
- a peer whose model improves again withdraws its proposal, unless the last round is decided;
- a peer without held-out samples agrees from the beginning;
- all proposals are stored, so that a peer does not continue training after a restart.
"""

from __future__ import annotations

import math

from daemon.job.monitors.best_model import score
from daemon.job.monitors.monitor import Verdict
from daemon.job.posting.notices import END, Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from learner.job.settings import Training

# A notice passes through the network in this time.
TOLD_S, LEAST_ROUNDS = 3.0, 2


class Patience:
    """Notices when this peer's model has stopped improving."""

    def __init__(self, local: LocalPeer, wanted: Training, *, can_evaluate: bool) -> None:
        self._progress, self._rounds, self._by = local.progress, wanted.patience, wanted.best_by
        self._best, self._best_at = -math.inf, 0
        self._progress.ends_at = 1 if wanted.patience and not can_evaluate else 0

    def add(self, result: RoundResult) -> Verdict:
        """Propose a last round, or withdraw the proposal. It stops nothing until all peers agree
        (`EarlyEnd`)."""
        number = result.round
        if (found := score(result, self._by)) is None or not self._rounds:
            return Verdict()
        if found > self._best:
            self._best, self._best_at = found, number
            self._progress.ends_at = 0
        elif number - self._best_at >= self._rounds and not self._progress.ends_at:
            pace_s = self._progress.pace_s
            rounds = math.ceil(TOLD_S / pace_s) if pace_s else 0
            self._progress.ends_at = number + max(LEAST_ROUNDS, rounds)
        return Verdict()


class EarlyEnd:
    """Agrees with the others on the last round."""

    def __init__(self, local: LocalPeer, notices: Notices) -> None:
        self._local, self._notices = local, notices

    async def agree(self) -> None:
        """Send this peer's proposal, and set the last round once all agree, until cancelled."""
        local = self._local
        while True:
            progress, last = local.progress, self._notices.own(END)
            text = str(progress.ends_at or "")
            known = last.text if last is not None and last.run == progress.run else ""
            if progress.is_ready and text != known and not progress.last_round:
                self._notices.post(END, text, run=progress.run)
            if not progress.last_round and (decided := self._decided()):
                progress.last_round = decided
                local.touch()
            await local.changed()

    def _decided(self) -> int:
        """The last round for all, 0 while any peer's model still improves."""
        local, members = self._local, self._local.overlay.members
        told = {notice.peer: notice.text for notice in self._notices.about(END, local.progress.run)}
        trainers = {record.peer_id for record in members.live() if record.learner}
        trainers -= local.left_out
        if local.overlay.my_id not in told or not trainers <= told.keys():
            return 0
        return max(int(text) for text in told.values() if text.isdecimal())
