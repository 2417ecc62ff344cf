"""How a peer gets the model that all members have, if its exchange `is_joint`.

Rules kept here:
- a peer that joins, returns or has missed a round takes the model of one donor, bit for bit. It
  continues at the round of that model, and its own learner computes the digest;
- it never keeps its own model in place of a later one, and it follows also after its last round;
- the first model of a run is the initial one, a joint model of an earlier run, or the weights of
  one training script (`first_weights`). Where these differ, the exchange names the `leaders`;
- a donor that gives no model, or not the one that it has announced, is passed over.
"""

from __future__ import annotations

from collections.abc import Sequence

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.round.counter import RoundCounter
from daemon.job.state.messages import TrainState
from daemon.job.training.first_weights import FirstWeights, StartFrom


class JointModel:
    """Brings one run to the joint model. It has the methods of `CatchUp`, which gossip uses."""

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        counter: RoundCounter,
        start_from: StartFrom,
        first: FirstWeights,
    ) -> None:
        """`start_from` as in `Bootstrapper`."""
        self._local = setup.local
        self._job = setup.job
        self._continues = setup.ready.continues
        self._exchange = exchange
        self._counter = counter
        self._start_from = start_from
        self._first = first
        self._taken = "", -1  # the last donor, and the round of its model

    async def start(self, mine: TrainState) -> None:
        """Choose the first model. The exchange has not heard the neighbours yet, so their states
        say who is ahead. Otherwise a peer that joins would train its first round in vain."""
        view = self._local.view
        ranks = {peer: (view.round_of(peer), view.earlier(peer)) for peer in view.donors(mine, 0)}
        ahead = [peer for peer in ranks if ranks[peer] > (mine.round, mine.trained - mine.round)]
        for donor in sorted(self._in_turn(ahead), key=ranks.__getitem__, reverse=True):
            if (round := await self._take([donor])) is not None:
                if not mine.round or self._continues:
                    await self._first.on_joined([donor], round)
                break
        else:
            if not mine.trained and self._job.trains_script:
                await self._first.choose(self._take, is_joint=True)
            elif self._continues:
                await self._first.on_replaced(
                    f"the joint model of run {self._continues}. To start anew, submit the job with"
                    " --fresh"
                )
        await self._exchange.take_up_model()

    def leaders(self) -> tuple[str, ...]:
        """The neighbours whose model this peer has to take now."""
        return self._exchange.leaders()

    def goes_back(self, leaders: tuple[str, ...]) -> bool:
        """Never: of two joint models, the later one wins."""
        return False

    async def follow(self, leaders: tuple[str, ...]) -> bool:
        """Take the model of one of the `leaders`. Returns True also if it did not arrive: there may
        be other leaders, and an update of an outdated model is of no use."""
        local = self._local
        donor = self._in_turn(leaders)[0]
        is_first = not local.progress.position.round
        local.report("train.behind", {"round": local.progress.position.round})
        if (round := await self._take([donor])) is None:
            self._exchange.on_not_given(donor)
            return True
        await self._exchange.take_up_model()
        if self._taken == (donor, round) and donor in self.leaders():
            self._exchange.on_not_given(donor)
        self._taken = donor, round
        if is_first and (round or local.progress.position.earlier):
            await self._first.on_joined([donor], round)
        elif is_first:
            await self._first.on_replaced(f"those of {local.name_of(donor)}")
        return True

    async def _take(self, donors: Sequence[str]) -> int | None:
        """Take the model of the only donor. Returns its round, None if this peer keeps its own."""
        round = await self._start_from(donors)
        if round is not None:
            self._counter.continue_at(round)
        return round

    def _in_turn(self, donors: Sequence[str]) -> list[str]:
        """From the id after this peer's on, so that several peers do not all ask the same one."""
        me = self._local.overlay.my_id
        return sorted(donors, key=lambda donor: (donor < me, donor))
