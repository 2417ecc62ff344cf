"""Shares the members' paces in a job with rounds by the clock.

Each member announces its pace in a notice. From all paces, each peer computes the effective steps
(`learner.job.pace`).

Rules kept here:
- blocked and revoked members do not count, nor does a notice with an invalid pace;
- partners hear a new pace before they get the model of that round. Members further away may hear it
  a round later, and use the earlier pace until then;
- a job with fixed steps announces nothing.
"""

from __future__ import annotations

from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import PACE
from learner.job.pace import OwnPace, ScriptTurns, effective_steps
from learner.job.settings import Job
from learner.job.sizes import weighs_records


class Paces:
    """Announces this peer's pace, and reads the paces of all members, in one run."""

    def __init__(self, local: LocalPeer, notices: Notices, job: Job, run: str) -> None:
        self._local = local
        self._notices = notices
        self._job = job
        self._run = run
        # None in a job whose rounds have a fixed number of steps.
        self._own = OwnPace(job.training.round_s) if job.training.round_s else None
        self._script_turns = ScriptTurns()

    def effective_steps(self, number: int) -> int:
        """Return the effective steps of round `number`; 0 if no pace is known."""
        if self._own is None:
            return 0
        job = self._job
        sizes = self._local.sizes
        weighs = weighs_records(self._job)
        # Each member's steps in this round, with the member's weight.
        paces = [
            (pace.at(number, job.training.round_s), sizes.of(peer) if weighs else 1)
            for peer, pace in self._notices.read(PACE, self._run).items()
        ]
        return effective_steps(paces, momentum=job.restarted_momentum, is_robust=job.robust.active)

    def announce(self, number: int, steps: int) -> None:
        """Record this peer's `steps` in round `number`, and publish its pace if that is due."""
        if self._own is None or not steps:
            return
        # Skip a script's first round, and a round that was cut short.
        if self._job.trains_script and not self._script_turns.add(steps):
            return
        if pace := self._own.after(number, steps):
            self._notices.publish(PACE, pace, run=self._run)
