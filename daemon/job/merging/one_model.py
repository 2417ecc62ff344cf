"""Check that an exact merge has left the same bits everywhere, and repair it if not.

A crash, a stall or a cut network can split the merge, and a peer can miss it. So each peer posts
the hash of its model (`daemon.job.posting.final_models`), and waits for those of the others. If
another model prevails, the peer takes that one from a neighbour.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence

import trio

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.posting.final_models import FinalModels
from daemon.job.state.waiting import merge_patience_s
from learner.job.merging import why_models_differ
from learner.protocol.messages import HashModel, ModelHashed

StartFrom = Callable[[Sequence[str]], Awaitable[int | None]]

# A donor that gave no model, or not the announced one, is asked again after a time that doubles.
FIRST_RETRY_S = 1.0
MAX_RETRY_S = 600.0


class OneModel:
    """Posts this peer's final model of one run, and replaces it by the one that prevails."""

    def __init__(
        self, setup: Setup, exchange: Exchange, models: FinalModels, start_from: StartFrom
    ) -> None:
        """`start_from` as in `Bootstrapper`."""
        self.rounds = 0  # that have trained this peer's model
        self.is_expected = not why_models_differ(setup.job, is_merged=True)
        self._local = setup.local
        self._learner = setup.learner
        self._exchange = exchange
        self._models = models
        self._start_from = start_from
        self._tries = 0
        self._retry_s = FIRST_RETRY_S
        self._retry_at = -math.inf

    async def post(self) -> ModelHashed:
        """Tell the others that the learner's model is final. Raises LearnerFailed, LearnerDied."""
        hashed, _ = await self._learner.call(HashModel(), ModelHashed)
        self._models.post_model(hashed, self.rounds)
        return hashed

    @property
    def is_reached(self) -> bool:
        """Whether the hashes show that the live members have one model."""
        comparison = self._models.compare()
        return comparison is not None and comparison.is_equal

    def is_compared(self, peer: str) -> bool:
        """Whether `settle` will compare a member's model by its hash."""
        return self.is_expected and peer in self._models.posted()

    async def settle(self) -> None:
        """Wait a limited time until the members of the merge have one model."""
        if not self.is_expected:
            return
        local = self._local
        self._exchange.on_model_replaced()  # its copy for other peers is from before the merge
        await self.post()
        until = trio.current_time() + merge_patience_s(local.progress)
        while trio.current_time() < until:
            if self._is_due():
                await self.take()
            elif self._models.merging() or self._donors() or self._will_others_follow():
                await self._until_news(until)
            else:
                return

    async def until_outvoted(self) -> None:
        """After the end, wait until another model prevails, and can be taken."""
        while not self._is_due():
            await self._until_news(math.inf)

    async def take(self) -> bool:
        """Take the model that prevails from one neighbour. Returns whether a model arrived."""
        local = self._local
        progress = local.progress
        if not (donors := self._donors()):
            return False
        donor = donors[self._tries % len(donors)]
        rounds = self._models.posted()[donor].rounds
        before = progress.state, progress.reason, progress.told
        self._models.post_merging()
        has_arrived = await self._start_from([donor]) is not None
        if has_arrived:
            self.rounds = rounds
            self._exchange.on_model_replaced()
            local.enter("training")
        else:
            local.enter(*before)
        await self.post()
        self._tries += 1
        self._retry_at = trio.current_time() + self._retry_s
        self._retry_s = min(2 * self._retry_s, MAX_RETRY_S)
        return has_arrived

    def _is_due(self) -> bool:
        """Whether to take a model now. Members that still merge may yet change which prevails."""
        may_try = trio.current_time() >= self._retry_at
        return may_try and not self._models.merging() and bool(self._donors())

    def _donors(self) -> list[str]:
        """Return the neighbours with the model that prevails, unless this peer keeps its own."""
        local = self._local
        holders = self._models.prevailing()
        tally = local.contribution.tally
        is_imported = tally is not None and tally.is_replaced
        if local.overlay.my_id in holders or is_imported:
            return []
        return [peer for peer in local.view.donors(local.train_state(), 0) if peer in holders]

    def _will_others_follow(self) -> bool:
        """Whether a neighbour that has not finished is about to take the model that prevails."""
        local = self._local
        outvoted = self._models.posted().keys() - self._models.prevailing()
        states = [local.view.state(peer) for peer in outvoted]
        mine = local.train_state()
        return any(state and state.state == "training" and mine.fits(state) for state in states)

    async def _until_news(self, deadline: float) -> None:
        if trio.current_time() < self._retry_at:
            deadline = min(deadline, self._retry_at)
        with trio.move_on_at(deadline):
            await self._local.news()
