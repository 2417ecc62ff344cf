"""Rounds by the clock: tell all members how many steps this site manages, and find from all sites'
paces as how many steps a round counts (`learner.job.pace`).

Rules kept here:
- blocked and revoked members do not count, nor does a claim that is no possible pace;
- partners hear a new pace before the round's message. Members further away may hear it a round
  later, and use the earlier pace until then;
- a script's turn that was cut short is not told;
- a job with fixed steps tells nothing.
"""

from __future__ import annotations

from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import PACE
from learner.job.pace import OwnPace, ScriptTurns, effective_steps
from learner.job.settings import Job
from learner.job.sizes import weighs_records


class Paces:
    """The paces in one run."""

    def __init__(self, local: LocalPeer, notices: Notices, job: Job, run: str) -> None:
        self._local, self._notices, self._job, self._run = local, notices, job, run
        self._own = OwnPace(job.training.round_s) if job.training.round_s else None
        self._turns = ScriptTurns()

    def effective_steps(self, number: int) -> int:
        """As how many steps round `number` counts; 0 if no pace is known."""
        if self._own is None:
            return 0
        job, sizes, weighs = self._job, self._local.sizes, weighs_records(self._job)
        paces = [
            (pace.at(number, job.training.round_s), sizes.of(peer) if weighs else 1)
            for peer, pace in self._notices.read(PACE, self._run).items()
        ]
        return effective_steps(paces, momentum=job.restarted_momentum, is_robust=job.robust.active)

    def tell(self, number: int, steps: int) -> None:
        """This site has taken `steps` in round `number`."""
        if self._own is None or not steps:
            return
        if self._job.trains_script and not self._turns.add(steps):
            return
        if pace := self._own.after(number, steps):
            self._notices.publish(PACE, pace, run=self._run)
