"""A job with `training.patience` ends before its last round when no peer's model gets better.

Theory of operation. Each peer looks at the figure `training.best_by`, usually the loss, on its own
held-out samples. When the best one is `patience` rounds old, it tells all others in which round it
would end: a little later, so that they hear of it in time. When everybody who trains has said so,
the latest of these rounds is the last one for all.

Rules kept here:
- a peer whose model gets better again takes its word back, unless the last round is decided;
- who has no held-out samples agrees from the beginning;
- what all have said is stored, so that a peer that starts again does not go on training.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

from daemon.job.monitors.best_model import score
from daemon.job.posting.notices import END, Notices
from daemon.job.state.local_peer import LocalPeer
from learner.job.settings import Training

# A notice passes through the network in this time.
TOLD_S, LEAST_ROUNDS = 3.0, 2


class Patience:
    """Looks at the evaluations of one run."""

    def __init__(self, local: LocalPeer, wanted: Training, *, can_evaluate: bool) -> None:
        self._progress, self._rounds, self._by = local.progress, wanted.patience, wanted.best_by
        self._best, self._best_at = -math.inf, 0
        self._progress.ends_at = 1 if wanted.patience and not can_evaluate else 0

    def remember(self, rows: Sequence[Mapping[str, Any]]) -> None:
        """Add the stored rounds of this run from before a restart, oldest first."""
        for row in rows:
            self.add(row["round"], row)

    def add(self, number: int, figures: Mapping[str, Any]) -> None:
        """Round `number` is complete."""
        if (found := score(figures, self._by)) is None or not self._rounds:
            return
        if found > self._best:
            self._best, self._best_at = found, number
            self._progress.ends_at = 0
        elif number - self._best_at >= self._rounds and not self._progress.ends_at:
            pace_s = self._progress.pace_s
            rounds = math.ceil(TOLD_S / pace_s) if pace_s else 0
            self._progress.ends_at = number + max(LEAST_ROUNDS, rounds)


class EarlyEnd:
    """Agrees with the others on the last round."""

    def __init__(self, local: LocalPeer, notices: Notices) -> None:
        self._local, self._notices = local, notices

    async def agree(self) -> None:
        """Tell the others when this peer would end, and note what they say, until cancelled."""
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
        """The last round for all, 0 while somebody's model gets better."""
        local, members = self._local, self._local.overlay.members
        told = {notice.peer: notice.text for notice in self._notices.about(END, local.progress.run)}
        trainers = {record.peer_id for record in members.live() if record.learner}
        trainers -= local.left_out
        if local.overlay.my_id not in told or not trainers <= told.keys():
            return 0
        return max(int(text) for text in told.values() if text.isdecimal())
