"""Evaluates a round's model before and after its mixing, and what the neighbours' models do to it.

Rules kept here:
- at each evaluation one neighbour is judged, in turn, on this peer's own held-out samples
  (`learner.exchange.influence`). This takes a small share of the time, also if the job wants an
  evaluation after every round;
- what is found about neighbours is for this peer's owner, and is never sent.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from typing import Any

import trio

from daemon.job.monitors.evaluations import SHARE, Evaluations
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import LocalPeer
from learner.job.settings import Training
from learner.protocol.messages import HARMS, Configured, Evaluate, Evaluated, Judge, Judged

# So many mean comparisons say that a neighbour does harm before its owner is asked.
SURE_ROUNDS = 5


class Evaluator:
    """The evaluations of one run."""

    def __init__(
        self, local: LocalPeer, learner: Learner, wanted: Training, ready: Configured
    ) -> None:
        self._local, self._learner = local, learner
        self._evaluations = Evaluations(wanted, ready.test_samples, trio.current_time())
        self._is_due = False
        self._seen: list[Evaluated] = []  # in this round: before and after the mixing
        self._turn, self._next_at = 0, -math.inf  # whose turn it is to be judged, and when
        local.influence.clear()

    def begin(self, number: int, steps: int, seconds: float) -> None:
        """Round `number` has trained for so many steps."""
        self._evaluations.worked(steps, seconds)
        self._is_due, self._seen = self._evaluations.is_due(number, trio.current_time()), []

    async def before_mixing(self) -> None:
        """While this peer and its neighbours fetch each other's messages."""
        if self._is_due:
            self._seen.append(await self.evaluate())

    def whom_to_judge(self, senders: Collection[str]) -> str:
        """The neighbour whose turn it is, '' for none."""
        if not self._is_due or not senders or trio.current_time() < self._next_at:
            return ""
        self._turn += 1
        return sorted(senders)[self._turn % len(senders)]

    async def after_mixing(self, judged: str) -> None:
        """Evaluate the mixed model, and compare it with one without the message of `judged`."""
        if not self._is_due:
            return
        self._seen.append(await self.evaluate())
        took_s = sum(seen.seconds for seen in self._seen)
        if judged:
            found, _ = await self._learner.call(Judge(), Judged)
            took_s += found.seconds
            self._next_at = trio.current_time() + found.seconds / SHARE
            if found.peer:
                self._local.influence[found.peer] = found
        self._evaluations.took(took_s, trio.current_time())

    async def evaluate(self) -> Evaluated:
        """Evaluate the current model."""
        return (await self._learner.call(Evaluate(), Evaluated))[0]

    def figures(self) -> dict[str, Any]:
        """The metrics of this round, None without an evaluation; `reported` are a script's."""
        before, after = self._seen if self._seen else (None, None)
        return {
            "accuracy_before": before and before.accuracy,
            "accuracy_after": after and after.accuracy,
            "test_loss": after and after.test_loss,
            "reported": after.figures if after else {},
        }


def harmful(influence: dict[str, Judged]) -> Sequence[str]:
    """The neighbours whose models make this peer's worse, if they are the minority: who is alone
    with such data finds that all others do."""
    found = [
        peer for peer, judged in influence.items()
        if judged.verdict == HARMS and judged.rounds >= SURE_ROUNDS
    ]  # fmt: skip
    return sorted(found) if 2 * len(found) <= len(influence) else ()
