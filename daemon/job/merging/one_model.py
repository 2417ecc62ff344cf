"""Checks that all members have exactly the same model after the merge, and repairs this peer's.

A crash, a stall or a cut network can split the merge, and a peer can miss it. So each peer posts
the hash of its model (`daemon.job.posting.final_models`), and waits for those of the others. If
they differ, one model prevails. A peer with another model is *outvoted*, and takes the prevailing
one from a donor.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence

import trio

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.life import State
from daemon.job.posting.final_models import FinalModels
from daemon.job.state.waiting import merge_patience_s
from learner.job.merging import why_models_differ
from learner.protocol.messages import HashModel, ModelHashed

StartFrom = Callable[[Sequence[str]], Awaitable[int | None]]

# A donor that gave no model, or not the model that it announced, is asked again after a delay that
# doubles.
FIRST_RETRY_S = 1.0
MAX_RETRY_S = 600.0
# A guess at how much later than this peer the others evaluate, save and post their models.
CONFIRM_S = 5.0


class OneModel:
    """Announces this peer's final model of one run, and replaces it if another model prevails."""

    def __init__(
        self, setup: Setup, exchange: Exchange, models: FinalModels, start_from: StartFrom
    ) -> None:
        """`start_from` replaces this peer's model by the model of some donors, and returns None if
        no model has arrived (`Bootstrapper.take_final`).
        """
        self.repeats = 0  # the rounds that this peer has repeated alone before its end
        # False if the job's settings leave the peers with different models on purpose.
        self.is_expected = not why_models_differ(setup.job, is_merged=True)
        self._local = setup.local
        self._is_study = bool(setup.job.study.sites)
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
        tally = self._local.contribution.tally
        repeats = self.repeats
        if repeats and tally is not None and tally.last_round > self._local.progress.position.round:
            repeats -= 1  # the tally has counted the first try of the repeated round
        if tally is not None:  # it also has those before the partners returned
            repeats = max(repeats, tally.repeated_rounds)
        # The rounds are this peer's vote for its model. An imported model (`is_replaced`) has none.
        rounds = 0 if tally is None or tally.is_replaced else tally.rounds + repeats
        unmixed_rounds = 0  # how many rounds mixed with no other peer
        if tally is not None and rounds:
            unmixed_rounds = tally.unmixed_rounds + repeats
            # This run may continue earlier runs. If it goes on with their round numbers
            # (`position.earlier` is 0), their rounds are its own, so add their unmixed ones.
            if not self._local.progress.position.earlier:
                unmixed_rounds += tally.earlier_unmixed_rounds
        self._models.post_model(hashed, rounds, unmixed_rounds=unmixed_rounds)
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
        """Post this peer's hash, and wait a limited time until the members of the merge have one
        model. If this peer is outvoted, take the prevailing model meanwhile.
        """
        if not self.is_expected:
            return
        local = self._local
        # Drop the exchange's copy of the model, so that no peer fetches one from before the merge.
        self._exchange.on_model_replaced()
        await self.post()
        until = trio.current_time() + merge_patience_s(local.progress)
        while trio.current_time() < until:
            if self._is_due():
                await self.take()
            elif self._models.merging() or self._donors() or self._will_others_follow():
                await self._until_news(until)
            else:
                return

    async def until_confirmed(self) -> None:
        """Wait briefly for the hashes of members that end a moment after this peer."""
        with trio.move_on_after(CONFIRM_S):
            while self.is_expected and self._models.training():
                await self._local.news()

    async def until_outvoted(self) -> None:
        """After the end, wait until another model prevails, and can be taken."""
        while not self._is_due():
            await self._until_news(math.inf)

    async def take(self) -> bool:
        """Take the model that prevails from one neighbour. Returns whether a model arrived."""
        if not (donors := self._donors()):
            return False
        donor = donors[self._tries % len(donors)]
        self._models.post_merging()  # withdraw the hash, so that the others wait for the new one
        has_arrived = await self._start_from([donor]) is not None
        if has_arrived:
            self._exchange.on_model_replaced()
        await self.post()
        self._tries += 1
        self._retry_at = trio.current_time() + self._retry_s
        self._retry_s = min(2 * self._retry_s, MAX_RETRY_S)
        return has_arrived

    def _is_due(self) -> bool:
        """Whether to take a model now. Not while members still merge, because they may yet change
        which model prevails.
        """
        may_try = trio.current_time() >= self._retry_at
        return may_try and not self._models.merging() and bool(self._donors())

    def _donors(self) -> list[str]:
        """Return the neighbours that have the prevailing model. The list is empty if this peer has
        that model too, or keeps its own model.
        """
        local = self._local
        holders = self._models.prevailing()
        if local.overlay.my_id in holders or self._keeps_model():
            return []
        return [
            peer for peer in local.view.donors(local.train_state(), min_round=0) if peer in holders
        ]

    def _keeps_model(self) -> bool:
        """Whether this peer's final model must not be replaced.

        Once the run has ended here, that holds for an imported model, for a model that a study has
        evaluated, and for a model that this peer has trained without others.
        """
        tally = self._local.contribution.tally
        if tally is None:
            return False
        has_run_ended = bool(tally.model_sha256)  # the hash is set when the run ends here
        if not has_run_ended:
            return False
        return tally.is_replaced or self._is_study or not tally.has_received

    def _will_others_follow(self) -> bool:
        """Whether a neighbour with another model is still expected to take the prevailing one."""
        local = self._local
        if not (holders := self._models.prevailing()):
            return False
        outvoted = self._models.posted().keys() - holders.keys()
        # This peer is outvoted itself and keeps its model, so the others may keep theirs too.
        if local.overlay.my_id in outvoted:
            return False
        states = [local.view.state(peer) for peer in outvoted]
        own_state = local.train_state()
        return any(
            state and state.life is State.TRAINING and own_state.fits(state) for state in states
        )

    async def _until_news(self, deadline: float) -> None:
        if trio.current_time() < self._retry_at:
            deadline = min(deadline, self._retry_at)
        with trio.move_on_at(deadline):
            await self._local.news()
