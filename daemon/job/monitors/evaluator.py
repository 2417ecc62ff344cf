"""Evaluates a round's model before and after its mixing, and what the neighbours' models do to it.

Rules kept here:
- at each evaluation the effect of one neighbour's model is measured (it is "judged") on this
  peer's held-out samples (`learner.exchange.influence`). Neighbours take turns. This takes a small
  share of the time, even if the job wants an evaluation after every round;
- what is found about neighbours is for this peer's owner, and is never sent.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence

import trio

from daemon.job.monitors.evaluations import SHARE, Evaluations
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import LocalPeer
from learner.job.settings import Training
from learner.protocol.messages import HARMS, Configured, Evaluate, Evaluated, Judge, Judged

# A neighbour is named as harmful only after this many comparisons.
SURE_ROUNDS = 5


class Evaluator:
    """The evaluations of one run."""

    def __init__(
        self, local: LocalPeer, learner: Learner, wanted: Training, ready: Configured
    ) -> None:
        self._local = local
        self._learner = learner
        self._evaluations = Evaluations(wanted, ready.test_samples, trio.current_time())
        self._is_due = False
        self._judges = False  # in this round
        self._seen: list[Evaluated] = []  # in this round: before and after the mixing
        self._turn = 0
        self._next_at = -math.inf  # whose turn it is to be judged, and when
        local.influence.clear()

    def begin(self, number: int, steps: int, seconds: float) -> None:
        """Round `number` has done its local training."""
        self._evaluations.worked(steps, seconds)
        self._is_due = self._evaluations.is_due(number, trio.current_time())
        self._seen = []

    @property
    def is_due(self) -> bool:
        """Whether this round is evaluated."""
        return self._is_due

    async def before_mixing(self) -> None:
        """Evaluate, if it is due, while the neighbours' messages are transferred."""
        if self._is_due:
            self._seen.append((await self._learner.call(Evaluate(is_brief=True), Evaluated))[0])

    def whom_to_judge(self, senders: Collection[str]) -> str:
        """The neighbour whose turn it is, '' for none."""
        self._judges = self._is_due and bool(senders) and trio.current_time() >= self._next_at
        if not self._judges:
            return ""
        self._turn += 1
        return sorted(senders)[self._turn % len(senders)]

    async def after_mixing(self) -> None:
        """Evaluate the mixed model, and compare it with one without the judged message."""
        if not self._is_due:
            return
        self._seen.append(await self.evaluate())
        took_s = sum(seen.seconds for seen in self._seen)
        if self._judges:
            found, _ = await self._learner.call(Judge(), Judged)
            took_s += found.seconds
            self._next_at = trio.current_time() + found.seconds / SHARE
            if found.peer:
                self._local.influence[found.peer] = found
        self._evaluations.took(took_s, trio.current_time())

    async def evaluate(self) -> Evaluated:
        """Evaluate the current model."""
        return (await self._learner.call(Evaluate(), Evaluated))[0]

    @property
    def results(self) -> tuple[Evaluated | None, Evaluated | None]:
        """This round's evaluations before and after the mixing, None if none was due."""
        return (self._seen[0], self._seen[1]) if self._seen else (None, None)


def harmful(influence: dict[str, Judged]) -> Sequence[str]:
    """The neighbours whose models make this peer's worse, if they are a minority. If most
    of them do, it is this peer's data that differ."""
    found = [
        peer for peer, judged in influence.items()
        if judged.verdict == HARMS and judged.rounds >= SURE_ROUNDS
    ]  # fmt: skip
    return sorted(found) if 2 * len(found) <= len(influence) else ()
