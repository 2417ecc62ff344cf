"""Agrees on the round from which BatchNorm trains with the joint statistics.

An owner whose statistics lie beside the joint ones asks for that in a notice, unless another one
has asked before. `Training.fixed_from` gives all the same round for the same notices. These are
stored, so the round also holds after a restart or a join. Without a notice, nothing changes.
"""

from __future__ import annotations

from collections.abc import Callable

from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import BATCH_NORM
from learner.job.settings import Training


class Changeover:
    """The change of one run."""

    def __init__(
        self, local: LocalPeer, notices: Notices, training: Training, *, is_on: Callable[[], bool]
    ) -> None:
        """`is_on` is `Choice.fixes_statistics`, which the leader may announce late."""
        self._local = local
        self._notices = notices
        self._training = training
        self._is_on = is_on

    @property
    def earliest(self) -> int:
        """As `Training.earliest_fixed`."""
        return self._training.earliest_fixed if self._is_on() else 0

    @property
    def fixed_from(self) -> int:
        """The round; 0 for never."""
        return self._training.fixed_from(self._asked) if self.earliest else 0

    def ask(self, offset_round: int) -> None:
        """`offset_round` is as in `LocalTraining`."""
        if self.earliest and self._training.fixed_from([offset_round]) and not self._asked:
            run = self._local.progress.run
            self._notices.publish(BATCH_NORM, offset_round, run=run, at_once=True)

    @property
    def _asked(self) -> list[int]:
        """Also of blocked and revoked members, so that all owners have the same round."""
        notices = self._notices.of_all(BATCH_NORM.name, self._local.progress.run)
        return list(filter(None, (BATCH_NORM.value_of(notice.text) for notice in notices)))
