"""Measures how well neighbours could recognise this peer's training records.

The learner runs a membership inference attack on its own model. This module schedules the attack,
and stores the result.

Rules kept here:
- at most every tenth round is measured, and only so often that measuring takes at most 1 % of the
  time;
- the attack uses only models. With the algorithm scaffold, messages also contain mean gradients,
  and the result then says that the attack has ignored them;
- the newest result stays in the store, also when the run has ended.
"""

from __future__ import annotations

import json

import trio

from daemon.job.monitors.monitor import Meter, SideWork
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import LocalPeer
from learner.job.algorithms import SCAFFOLD
from learner.job.settings import Job
from learner.protocol.messages import Attack, Attacked, Configured

EVERY_ROUNDS = 10
MAX_TIME_FRACTION = 0.01
RESULT = "privacy_meter"  # the key in the store


class LeakMeter(Meter):
    """The measurements of one run."""

    def __init__(
        self, local: LocalPeer, learner: Learner, *, run: str, job: Job, configured: Configured
    ) -> None:
        self._local = local
        self._learner = learner
        self._run = run
        # The attack needs a model that the learner itself trains, and held-out records to compare
        # with. The algorithm "consensus" only averages.
        learner_trains = not job.trains_script and job.algorithm.name != "consensus"
        self._is_possible = learner_trains and configured.test_samples > 0
        self._omits_gradients = job.algorithm.name == SCAFFOLD
        # How long the last measurement took, and when it ended.
        self._cost_s = 0.0
        self._measured_at = trio.current_time()
        self._is_due = False

    def side_work(self, number: int, *, rests: bool) -> SideWork | None:
        """If round `number` is to be measured, return the work to do while its messages travel."""
        since_last_s = trio.current_time() - self._measured_at
        self._is_due = (
            self._is_possible
            and not rests
            and number % EVERY_ROUNDS == 0
            and since_last_s * MAX_TIME_FRACTION >= self._cost_s
        )
        return self._attack_message if self._is_due else None

    async def _attack_message(self) -> None:
        """Attack the message that this peer sends in this round, before the mixing."""
        began = trio.current_time()
        await self._learner.call(Attack(), Attacked)
        self._cost_s = trio.current_time() - began

    async def after_mixing(self, number: int) -> None:
        """Attack the mixed model too, and store the result."""
        if not self._is_due:
            return
        began = trio.current_time()
        attack, _ = await self._learner.call(Attack(is_mixed=True), Attacked)
        self._measured_at = trio.current_time()
        self._cost_s += self._measured_at - began
        if attack.right is None:  # there was nothing to compare
            return
        # `right` is the attack's AUC, and `error` its standard error. `members` and `others` count
        # the training and held-out records that were tested.
        result = {
            "run": self._run,
            "round": number,
            "right": attack.right,
            "error": attack.error,
            "members": attack.members,
            "others": attack.others,
            "messages": attack.messages,
        }
        if self._omits_gradients:
            result["omits_gradients"] = True
        self._local.remember({RESULT: json.dumps(result)})
