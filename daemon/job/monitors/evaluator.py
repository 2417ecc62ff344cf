"""Evaluates a round's model before and after the mixing, and finds partners that harm it.

Rules kept here:
- an evaluation can *judge* one partner: it measures the effect of that partner's model on this
  peer's held-out records (`learner.exchange.influence`). The partners are judged in order.
  Judging takes only a small fraction of the time, even if the job wants an evaluation after every
  round;
- what is found about partners is for this peer's owner, and is never sent.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence

import trio

from daemon.job.monitors.evaluations import MAX_TIME_FRACTION, Evaluations
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import LocalPeer
from learner.job.settings import Job
from learner.protocol.messages import (
    HARMS,
    Configured,
    Evaluate,
    Evaluated,
    Judge,
    Judged,
    LocalDone,
)

# A neighbour is named as harmful only after it was judged in this many rounds.
MIN_COMPARISONS = 5


class Evaluator:
    """The evaluations of one run.

    An evaluation always measures the mixed model. With *comparisons*, it also measures the unmixed
    model, and may judge a partner. Scripts get comparisons only if there is time for them.
    """

    def __init__(
        self, local: LocalPeer, learner: Learner, job: Job, configured: Configured
    ) -> None:
        self._local = local
        self._learner = learner
        # The schedule. It uses the times of training and evaluating to say when one is due.
        self._evaluations = Evaluations(job.training, configured.test_samples, trio.current_time())
        self._trains_script = job.trains_script
        self._is_due = False
        self._compares = False  # whether this round's evaluation has comparisons
        self._has_unmixed_model = True
        self._is_judging = False  # whether a neighbour is judged in this round
        # This round's evaluations, before and after the mixing.
        self._before: Evaluated | None = None
        self._after: Evaluated | None = None
        self._exchange_began_at = trio.current_time()
        self._judged_download_s = 0.0
        self._next_judged = 0  # selects the neighbour that is judged next
        self._next_judging_at = -math.inf  # the earliest time at which a neighbour is judged again
        local.influence.clear()  # it has the last `Judged` of each neighbour, by peer id

    def skip(self) -> None:
        """Evaluate nothing in this exchange, because its turn goes on."""
        self._is_due = self._compares = False
        self._before = self._after = None

    def begin(
        self, number: int, done: LocalDone, *, span: int = 1, has_unmixed_model: bool = True
    ) -> None:
        """Decide whether to evaluate, after the local training of the `span` rounds that end with
        round `number`. A model that is streamed is never unmixed as a whole.
        """
        self._evaluations.worked(done.steps, done.seconds)
        now = trio.current_time()
        joint_best = self._local.progress.results.joint_best
        every = 0 if joint_best is None else joint_best.every
        is_due = any(
            self._evaluations.is_due(number - before, now, agreed_every=every)
            for before in range(span)
        )
        self._is_due = done.can_evaluate and is_due
        turn_s = now - self._exchange_began_at
        self._exchange_began_at = now
        is_affordable = not self._trains_script or self._evaluations.affords_comparisons(
            number, turn_s
        )
        self._compares = self._is_due and is_affordable
        self._has_unmixed_model = has_unmixed_model
        self._before = self._after = None

    @property
    def is_due(self) -> bool:
        """Whether this round is evaluated."""
        return self._is_due

    async def before_mixing(self) -> None:
        """Evaluate the unmixed model, if that is due. This runs while the neighbours' models are
        transferred.
        """
        if self._compares and self._has_unmixed_model:
            self._before, _ = await self._learner.call(Evaluate(is_brief=True), Evaluated)

    def whom_to_judge(self, senders: Collection[str]) -> str:
        """Return the sender whose model is judged in this round; '' for none."""
        self._is_judging = (
            self._compares and bool(senders) and trio.current_time() >= self._next_judging_at
        )
        if not self._is_judging:
            return ""
        self._next_judged += 1
        return sorted(senders)[self._next_judged % len(senders)]

    def on_judged_download(self, seconds: float) -> None:
        """Count the time for which the round has waited for the judged partner's changes."""
        self._judged_download_s = seconds

    async def after_mixing(self) -> None:
        """Evaluate the mixed model. If a neighbour is judged, compare the result with a model that
        was mixed without that neighbour.
        """
        if not self._is_due:
            return
        self._after = await self.evaluate()
        comparisons_s = self._before.seconds if self._before else 0.0
        if self._is_judging:
            judged, _ = await self._learner.call(Judge(), Judged)
            comparisons_s += judged.seconds
            judging_s = judged.seconds + self._judged_download_s
            self._next_judging_at = trio.current_time() + judging_s / MAX_TIME_FRACTION
            if judged.peer:
                self._local.influence[judged.peer] = judged
        now = trio.current_time()
        # A script's comparisons are optional, so the schedule gets their time separately.
        if self._trains_script and self._compares:
            self._evaluations.took(self._after.seconds, now, comparisons_s=comparisons_s)
        else:
            self._evaluations.took(self._after.seconds + comparisons_s, now)

    async def evaluate(self) -> Evaluated:
        """Evaluate the current model."""
        return (await self._learner.call(Evaluate(), Evaluated))[0]

    @property
    def results(self) -> tuple[Evaluated | None, Evaluated | None]:
        """This round's evaluations before and after the mixing; None for one that was not due."""
        return self._before, self._after


def harmful(influence: dict[str, Judged]) -> Sequence[str]:
    """Return the neighbours whose models make this peer's model worse.

    The list is empty if they are more than half of the judged neighbours, because then it is this
    peer's data that differ.
    """
    harming = [
        peer
        for peer, judged in influence.items()
        if judged.verdict == HARMS and judged.rounds >= MIN_COMPARISONS
    ]
    return sorted(harming) if 2 * len(harming) <= len(influence) else ()
