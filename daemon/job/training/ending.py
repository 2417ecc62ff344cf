"""Whether a run has had its last round, and why.

Rules kept here:
- rounds that a peer has repeated alone count towards the job's rounds;
- a run with a joint model also ends when too few members can still add an update. It would wait
  for ever otherwise: ended scripts and peers without a privacy budget hide nobody in a sum.
"""

from __future__ import annotations

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.monitors.monitors import Monitors
from daemon.job.round.counter import RoundCounter
from daemon.job.round.work import Work

TOO_FEW_UPDATES = (
    "after {} rounds, fewer than {} members could still add an update; the others have finished,"
    " their scripts have ended, or their privacy budgets are spent"
)


class Ending:
    """The conditions on which one run ends at this peer."""

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        *,
        counter: RoundCounter,
        monitors: Monitors,
        work: Work,
    ) -> None:
        self._local = setup.local
        self._job = setup.job
        self._exchange = exchange
        self._counter = counter
        self._monitors = monitors
        self._work = work

    def is_due(self) -> bool:
        """Whether training ends."""
        done = self._local.progress.position.round + self._counter.repeats
        is_over = done >= self._job.training.rounds or self._monitors.stop
        return is_over or self.is_agreed or self._lacks_updates

    @property
    def reason(self) -> str:
        """Why the run ends before its last round, '' if it does not or has converged."""
        job = self._job
        done = self._local.progress.position.round
        if self._have_scripts_ended:
            return f"all training scripts have ended, after {done} rounds"
        if self.is_early:
            return f"no model has got better for {job.training.patience} rounds"
        if done < job.training.rounds and self._lacks_updates and not self._monitors.stop:
            return TOO_FEW_UPDATES.format(done, job.peers_needed)
        return ""

    @property
    def is_agreed(self) -> bool:
        """Whether all peers have agreed to end here."""
        return self.is_early or self._have_scripts_ended

    @property
    def is_early(self) -> bool:
        """Whether no peer's model has got better for long (`monitors.early_end`). In async jobs
        peers are in different rounds, so each ends at once."""
        progress = self._local.progress
        is_last = (
            progress.position.round >= progress.ending.last_round or not self._exchange.lockstep
        )
        return is_last and progress.ending.last_round > 0

    @property
    def _have_scripts_ended(self) -> bool:
        return bool(self._work.ended) and self._local.others_ended

    @property
    def _lacks_updates(self) -> bool:
        return self._exchange.is_joint and self._local.have_too_few_updates(self._job.peers_needed)
