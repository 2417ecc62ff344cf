"""Brings a peer to the joint model of an all-or-nothing exchange, which all members share.

Rules kept here:
- a peer that joins, returns or has missed a round takes the model of one donor, bit for bit. It
  continues at the round of that model, and its own learner computes the digest;
- a peer never keeps its own model if a later joint model exists, even after its last round;
- the first model of a run is the job's initial model, a joint model of an earlier run, or the
  weights of one training script (`first_weights`). If the members' first models differ, the
  exchange names the `peers_to_follow`;
- a donor that gives no model, or another model than it has announced, is skipped.
"""

from __future__ import annotations

from collections.abc import Sequence

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.round.counter import RoundCounter
from daemon.job.state.messages import TrainState
from daemon.job.training.first_weights import FirstWeights, StartFrom


class JointModel:
    """Brings one run to the joint model. It has the same methods as `CatchUp`, which does this work
    for all other exchanges.
    """

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        counter: RoundCounter,
        start_from: StartFrom,
        first: FirstWeights,
    ) -> None:
        """`start_from` replaces this peer's model by a donor's (`Bootstrapper.start_from`)."""
        self._local = setup.local
        self._job = setup.job
        # The earlier run whose model the learner has loaded to continue it, or ''.
        self._continued_run = setup.configured.continues
        self._exchange = exchange
        self._counter = counter
        self._start_from = start_from
        # Its `on_joined` and `on_replaced` tell a script's owner whose weights it starts from.
        self._first_weights = first
        self._last_taken = "", -1  # the last donor, and the round of its model

    async def start(self, own_state: TrainState) -> None:
        """Choose the first model: a neighbour's later joint model, or else an initial model."""
        if not await self._take_later_model(own_state):
            if not own_state.trained and self._job.trains_script:
                await self._first_weights.choose(self._take, is_all_or_nothing=True)
            elif self._continued_run:
                await self._first_weights.on_continued(self._continued_run, "the joint model")
        await self._exchange.take_up_model()  # tells the others which model this peer has

    async def _take_later_model(self, own_state: TrainState) -> bool:
        """Try the neighbours whose joint model is later than this peer's, the latest first. Returns
        whether one of them has given its model.

        At the start, the exchange cannot name peers to follow yet, so this compares the neighbours'
        states. Otherwise a peer that joins would train its first round in vain.
        """
        view = self._local.view
        # A model is later if it has more rounds in this run, or else more in `earlier` runs.
        # `trained` is the sum of both.
        own_rank = (own_state.round, own_state.trained - own_state.round)
        ranks = {
            peer: (view.round_of(peer), view.earlier(peer))
            for peer in view.donors(own_state, min_round=0)
        }
        ahead = [peer for peer in ranks if ranks[peer] > own_rank]
        for donor in sorted(
            self._starting_after_own_id(ahead), key=ranks.__getitem__, reverse=True
        ):
            if (round := await self._take([donor])) is not None:
                resumes_own_checkpoint = own_state.round and not self._continued_run
                if not resumes_own_checkpoint:
                    await self._first_weights.on_joined([donor], round)
                return True
        return False

    def peers_to_follow(self) -> tuple[str, ...]:
        """Return the neighbours whose joint model is later than this peer's."""
        return self._exchange.peers_to_follow()

    def goes_back(self, peers: tuple[str, ...]) -> bool:
        """Return False: of two joint models the later one wins, so no peer goes back to an earlier
        round."""
        return False

    async def follow(self, peers_to_follow: tuple[str, ...]) -> bool:
        """Take the model of one of the `peers_to_follow`.

        Returns True even if the model did not arrive, so that the caller does not train: there may
        be other peers to follow, and an update of an outdated model is of no use.
        """
        local = self._local
        donor = self._starting_after_own_id(peers_to_follow)[0]
        is_first_model = not local.progress.position.round
        local.report("train.behind", {"round": local.progress.position.round})
        if (round := await self._take([donor])) is None:
            self._exchange.on_not_given(donor)  # skips this donor for a while
            return True
        await self._exchange.take_up_model()
        # The same donor has given the same round again, and is still ahead. So its model is not
        # what it announced.
        if self._last_taken == (donor, round) and donor in self.peers_to_follow():
            self._exchange.on_not_given(donor)
        self._last_taken = donor, round
        is_model_trained = round or local.progress.position.earlier  # in this or an earlier run
        if is_first_model and is_model_trained:
            await self._first_weights.on_joined([donor], round)
        elif is_first_model:
            await self._first_weights.on_replaced(f"those of {local.name_of(donor)}")
        return True

    async def _take(self, donors: Sequence[str]) -> int | None:
        """Take the model of the single donor in `donors`, a list as `FirstWeights.choose` passes
        it. Returns the model's round, or None if this peer keeps its own model.
        """
        round = await self._start_from(donors)
        if round is not None:
            self._counter.continue_at(round)
        return round

    def _starting_after_own_id(self, donors: Sequence[str]) -> list[str]:
        """Sort the donors by id, starting with the first id after this peer's. So different peers
        ask different donors first.
        """
        me = self._local.overlay.my_id
        return sorted(donors, key=lambda donor: (donor < me, donor))
