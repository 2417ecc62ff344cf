"""Chooses the model and round with which a peer starts, and lets it catch up after it was away.

Rules kept here:
- a peer without a trained model starts from the average of its neighbours' models (`bootstrap`);
- a new run of training scripts starts from the weights of one of them (`first_weights`);
- a peer that was away jumps to the round of the others (`daemon.job.state.network_splits`). If the
  algorithm can mix models that have trained apart, the peer keeps its own model. Then no model is
  downloaded, and what each peer has learnt keeps its weight;
- a peer that took no steps meanwhile takes the others' model, because averaging with its outdated
  model would undo their progress. A checkpoint is such a model, unless this peer has trained it on
  while it was cut off.

With an all-or-nothing exchange, `daemon.job.training.joint_model` does this instead.
"""

from __future__ import annotations

import trio

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.round.counter import RoundCounter
from daemon.job.state.messages import TrainState
from daemon.job.training.bootstrap import Bootstrapper
from daemon.job.training.first_weights import FirstWeights
from learner.protocol.messages import ScriptTold, TellScript

# A peer that failed to catch up with its neighbours trains on its own model this long, then
# retries.
RETRY_S = 30.0
# A peer that took no steps may keep its model if it has missed at most this many rounds. Such a
# model undoes about as much of the others' progress as its own last steps add.
MAX_MISSED_ROUNDS = 3


class CatchUp:
    """Brings one run to the round of its neighbours."""

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        counter: RoundCounter,
        bootstrapper: Bootstrapper,
        first: FirstWeights,
    ) -> None:
        self._local = setup.local
        self._job = setup.job
        self._learner = setup.learner
        self._exchange = exchange
        self._counter = counter
        self._bootstrapper = bootstrapper
        self._first_weights = first
        # The earlier run whose model the learner has loaded to continue it, or ''.
        self._continued_run = setup.configured.continues
        self._retry_at = 0.0

    async def start(self, own_state: TrainState) -> None:
        """Choose the first model and round: the neighbours' average, or this peer's own model."""
        bootstrapper = self._bootstrapper
        position = self._local.progress.position
        # A peer has *dropped out* if it took no steps while the others went on, like a script whose
        # daemon was down. `group_size` counts the peers of recent rounds, and is 0 in a new daemon.
        has_daemon_just_started = not position.group_size
        if self._job.trains_script and has_daemon_just_started:
            position.drop_out()
        else:
            position.rejoin()
        # If an earlier run has trained this peer's model for longer than the neighbours' models,
        # the peer keeps it, and takes only their round.
        if (round := bootstrapper.round_of_less_trained(own_state)) is None:
            # A peer that resumes its run follows the neighbours more than one round ahead.
            peers = bootstrapper.peers_to_follow(own_state, lead=1) if own_state.round else ()
            goes_back = bool(peers) and self.goes_back(peers)
            if not goes_back:
                position.drop_out()
            # Any other checkpoint is only an older state of the neighbours' model.
            has_trained_apart = goes_back or self._counter.repeats > 0
            if peers and has_trained_apart and self._keeps_model(peers):
                self._rejoin(peers)
                return
            round = await bootstrapper.start(own_state)
        if round is not None:
            self._counter.continue_at(round)
        resumes_own_checkpoint = own_state.round and not self._continued_run
        if not resumes_own_checkpoint:
            await self._settle_first_weights(own_state, round)

    async def _settle_first_weights(self, own_state: TrainState, round: int | None) -> None:
        """Tell a script whose weights it starts from, and choose them if no trained model exists.

        `round` is the neighbours' round to which this peer has jumped, or None.
        """
        bootstrapper = self._bootstrapper
        if round is not None and bootstrapper.taken_from:  # these donors have given their models
            await self._first_weights.on_joined(bootstrapper.taken_from, round)
        elif not own_state.trained and self._job.trains_script:
            await self._first_weights.choose(bootstrapper.join)
        elif self._continued_run:
            await self._first_weights.on_continued(self._continued_run, "this peer's model")

    def peers_to_follow(self) -> tuple[str, ...]:
        """Return the neighbours to whose round this peer has to jump now. In async mode, rounds
        differ anyway, so only a peer that was cut off from the others jumps.
        """
        was_cut_off = self._counter.repeats > 0  # it has repeated its round without partners
        if not (self._exchange.lockstep or was_cut_off):  # `lockstep` is false in async mode
            return ()
        if trio.current_time() < self._retry_at or self._exchange.history.catches_up:
            return ()
        # A neighbour may be up to `lead` rounds ahead before this peer has to follow it.
        peers = self._bootstrapper.peers_to_follow(
            self._local.train_state(), lead=self._exchange.lead
        )
        # A single neighbour may report a false round. The exchange `doubts` one that cannot be so
        # far ahead, for example because it has just mixed with this peer.
        return () if len(peers) == 1 and self._exchange.doubts(peers[0]) else peers

    def goes_back(self, peers: tuple[str, ...]) -> bool:
        """Whether the `peers` to follow are at an earlier round, so that this peer's run has to
        restart. After a network split, a small group that is far ahead follows the large one.
        """
        return max(map(self._local.view.round_of, peers)) < self._local.progress.position.round

    async def follow(self, peers_to_follow: tuple[str, ...]) -> bool:
        """Continue at the round of the `peers_to_follow`, with this peer's own model or with the
        average of their models. Returns False if their models did not arrive.
        """
        local = self._local
        if self._keeps_model(peers_to_follow):
            self._rejoin(peers_to_follow)
            return True
        local.report("train.behind", {"round": local.progress.position.round})
        if (round := await self._bootstrapper.start_from(peers_to_follow)) is None:
            self._retry_at = trio.current_time() + RETRY_S
            return False
        self._counter.continue_at(round)
        if self._job.trains_script:
            text = f"the others went on meanwhile; this script has their model of round {round} now"
            await self._learner.call(TellScript("say", text), ScriptTold)
        return True

    def _keeps_model(self, peers_to_follow: tuple[str, ...]) -> bool:
        """Whether this peer can keep its model when it jumps to the round of the `peers_to_follow`.

        Later rounds must then mix it with theirs, so one of these peers must still be training.
        """
        view = self._local.view
        position = self._local.progress.position
        trained = position.round + self._counter.repeats
        missed = max(map(view.round_of, peers_to_follow)) - trained
        if position.has_dropped_out and missed > MAX_MISSED_ROUNDS:
            return False
        # A peer in the merge trains no more.
        states = [view.state(peer) for peer in peers_to_follow if view.merging(peer) is None]
        can_mix_diverged_models = self._job.exchanges_over_rounds
        has_trained_with_others = position.had_partners
        return (
            can_mix_diverged_models
            and has_trained_with_others
            and any(state is not None and state.life.is_active for state in states)
        )

    def _rejoin(self, peers_to_follow: tuple[str, ...]) -> None:
        """Jump to the round of the `peers_to_follow` with this peer's own model."""
        before = self._local.progress.position.round
        self._counter.end_round(self._bootstrapper.take_up_round(peers_to_follow), counts=True)
        self._exchange.on_rounds_skipped(self._local.progress.position.round - before)
        self._local.report(
            "train.rejoined", {"round": self._local.progress.position.round, "from": before}
        )
        self._local.send_state()
