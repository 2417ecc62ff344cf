"""Keeps the number of rounds that a run has completed, and the count of its model's training
(`learner.slices.training`). No other module writes these numbers.

The number advances with each round that counts, and jumps if this peer was away and has peers to
follow. `daemon.job.state.network_splits` has the rules for a peer that is cut off.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise

from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import Exchange, Setup, Trained
from daemon.job.state.messages import STALLED
from daemon.job.state.network_splits import TOGETHER, repeats, size_after
from daemon.job.state.progress import Position
from daemon.job.state.round_result import RoundResult
from learner.slices import training

KEPT_RUNS = 20  # how many runs are remembered under the store's key TOGETHER


class RoundCounter:
    """Counts the rounds of one run in `Progress.position.round`."""

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        *,
        history: Sequence[RoundResult],
        had_partners: bool,
    ) -> None:
        """Begin at the round of the model that the learner has loaded.

        `history` has the run's last stored rounds, the oldest first. `had_partners` is true if this
        peer has trained the model together with others.
        """
        self._local = setup.local
        self._exchange = exchange
        self._rounds = setup.job.training.rounds
        self._peers_needed = setup.job.peers_needed
        position = setup.local.progress.position
        self._position = position
        self.restore(
            position,
            round=setup.configured.round,
            trained=setup.configured.trained,
            rounds=self._rounds,
        )
        position.had_partners = had_partners
        position.training = setup.configured.training or training_in(history, round=position.round)
        # How often this peer has trained the current round again while it was cut off. If the
        # exchange is all or nothing, the history has a round twice only after a return to a
        # checkpoint, so it shows no such rounds. Repeats of a later round than the checkpoint's
        # next one are not in the model.
        is_outdated = bool(history) and history[-1].round - history[-1].span > position.round
        self.repeats = 0 if exchange.is_all_or_nothing or is_outdated else repeats(history)
        # Those of the repeats in which a needed partner has dropped out. The history does not say
        # which, and a restart must not use up the last round.
        self._interrupted = self.repeats if self._peers_needed > 1 else 0

    @property
    def used_rounds(self) -> int:
        """How many of the job's rounds are used up: the completed ones, and the repeats. A turn
        that has lost a partner that the job needs uses up none, because it is to be done again."""
        return self._position.round + max(0, self.repeats - self._interrupted)

    @staticmethod
    def restore(position: Position, *, round: int, trained: int, rounds: int) -> None:
        """Set `position` from a saved model, without a learner.

        - `round`: the rounds that the model has completed in this run.
        - `trained`: the rounds that trained it in all runs together.
        - `rounds`: the total number of rounds of this run.
        """
        position.round = round
        position.rounds = rounds
        position.earlier = trained - round

    @staticmethod
    def expect_model(position: Position, *, trained: int) -> None:
        """Record that a learner is about to load a model that has `trained` rounds, so that
        neighbours wait for that model.
        """
        position.earlier = trained

    def partners(self) -> tuple[str, ...]:
        """Return the neighbours that train this run with this peer.

        In a sync job (`lockstep`), they may be at most `lead` rounds ahead or behind. An async job
        has no such limit. But there a peer that was cut off leaves out the neighbours that are
        ahead, because it first has to jump to their round.
        """
        local = self._local
        exchange = self._exchange
        own_state = local.train_state()
        linked = local.overlay.links.keys()
        if exchange.lockstep:
            return local.view.partners(own_state, linked, lead=exchange.lead)
        was_cut_off = self.repeats > 0
        peers_to_follow = self.peers_to_follow() if was_cut_off else {}
        ahead = {peer for peer, round in peers_to_follow.items() if round > own_state.round}
        return local.view.partners(own_state, linked - ahead, lead=math.inf)

    def peers_to_follow(self) -> dict[str, int]:
        """Return the neighbours to whose round this peer has to jump, with their rounds."""
        view = self._local.view
        own_state = self._local.train_state()
        return view.peers_to_follow(own_state, lead=self._exchange.lead, rounds=self._rounds)

    def counts(self, partners: Sequence[str]) -> bool:
        """Whether the current round counts, with these partners."""
        own_state = self._local.train_state()
        view = self._local.view
        # A peer that has never trained with others does not wait for them.
        if partners or not self._position.had_partners:
            return True
        # A peer without partners is not cut off if it skips a stalled neighbour whose model it
        # could mix (`fits`), or if a neighbour has completed this round already. Its round then
        # counts, unless it has to jump anyway.
        skips_partner = any(
            state.run == own_state.run and state.state == STALLED and own_state.fits(state)
            for state in view.states().values()
        )
        is_in_contact = skips_partner or view.progress(own_state.run) > own_state.round
        return is_in_contact and not self.peers_to_follow()

    def training_after(self, trained: Trained, gathered: Gathered) -> int:
        """Count the training that the model will have after an exchange of whole models."""
        own_count = self._position.training
        if not gathered.counts:
            return own_count
        announced = (self._local.view.announced(peer, trained.round) for peer in gathered.received)
        notes = [note for note in announced if note is not None]
        active = sum(not note.lag for note in notes)
        if not trained.is_idle:
            active += 1
        return training.after_mean(
            [own_count, *(note.training for note in notes)],
            active=active,
            span=self._exchange.turn.span,
            round=trained.round,
        )

    def on_counted(self, count: int) -> None:
        """Record the training in the model that the learner has mixed, or has got from donors."""
        self._position.training = count

    def end_round(self, number: int, *, counts: bool) -> None:
        """Advance to round `number` if it counts; otherwise count a repeat."""
        if counts:
            self._position.round = number
            self.repeats = 0
            self._interrupted = 0
        # If the exchange is all or nothing, such a round is discarded, and has trained nothing.
        elif not self._exchange.is_all_or_nothing:
            if self._is_interrupted():
                self._interrupted += 1
            self.repeats += 1

    def _is_interrupted(self) -> bool:
        """Whether a turn that does not count has lost a partner that the job needs. That may be
        back already after the first try. Later tries are also taken beside peers that count as
        ready, but will never be partners."""
        if self._peers_needed == 1:
            return False
        return not self.repeats or self._local.trainers.count_ready() < self._peers_needed

    def continue_at(self, number: int) -> None:
        """Continue after round `number` once this peer has caught up: end the repeated rounds, and
        tell the exchange that the model is new.
        """
        self.end_round(number, counts=True)
        self._exchange.on_model_replaced()

    def jump_to(self, number: int) -> None:
        """Set only the round's number, as while another peer's model is loaded. `repeats` stays."""
        self._position.round = number

    def follow(self, followed: str, *, at_least: int = 0) -> int:
        """Jump to a neighbour's round, or to `at_least` if that is later. Returns the new round."""
        view = self._local.view
        self.jump_to(max(at_least, view.round_of(followed)))
        # After a network split, the number of peers on each side decides which side jumps. This
        # peer has changed sides, so it takes the neighbour's number (`company`). With its earlier
        # one, it could jump back and forth for ever.
        if (state := view.state(followed)) is not None and state.company:
            # A side cannot be larger than the member table, which includes members that have gone.
            member_count = len(self._local.overlay.members.members())
            self._position.group_size = min(state.company, member_count)
        return self._position.round

    def on_model_replaced(self, *, earlier: int) -> None:
        """Record that the learner has another model, with `earlier` rounds from earlier runs."""
        self._position.earlier = earlier

    def update_group_size(self, partners: Sequence[str], round_s: float) -> None:
        """Update the moving average of the number of peers on this side of a network split, if any.
        Also store that this run has had partners, so that a restart does not forget it."""
        local = self._local
        position = self._position
        position.group_size = size_after(position.group_size, local.trainers.count(), round_s)
        if partners and not position.had_partners:
            position.had_partners = True
            runs = [*local.store.get(TOGETHER).split(), local.progress.run][-KEPT_RUNS:]
            local.remember({TOGETHER: " ".join(runs)})


def training_in(history: Sequence[RoundResult], *, round: int) -> int:
    """Count the training up to `round` from the stored rounds, for a checkpoint of a release before
    0.9.0, which has no count. Rounds without a stored exchange get the owners of the next one."""
    partners = {
        result.round: result.mixed or 0
        for result in history
        if result.round <= round and result.exchange_round is None and not result.is_merge
    }
    count = round  # this peer's own rounds
    for before, number in pairwise([0, *sorted(partners)]):
        count += (number - before) * partners[number]
    return training.possible(count, round=round)
