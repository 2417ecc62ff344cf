"""Whether a round counts, or has to be repeated because this peer is cut off from its partners.

`daemon.job.state.network_splits` has the rules.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from daemon.job.exchange.interface import Exchange
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import STALLED
from daemon.job.state.network_splits import TOGETHER, repeats, size_after
from daemon.job.state.round_result import RoundResult

KEPT_RUNS = 20  # under TOGETHER


class RoundCounter:
    """Counts the rounds of one run in `Progress.position.round`."""

    def __init__(
        self, local: LocalPeer, exchange: Exchange, *, rounds: int, history: Sequence[RoundResult]
    ) -> None:
        """`rounds`: those of the job. `history`: the run's last stored rounds, oldest first."""
        self._local = local
        self._exchange = exchange
        self._rounds = rounds
        # How often the current round has been repeated alone. The history of a joint model has a
        # round twice only after a return to a checkpoint.
        self.repeats = 0 if exchange.is_joint else repeats(history)

    def partners(self) -> tuple[str, ...]:
        """The neighbours that train this run with this peer. In async mode, a peer that was cut off
        first jumps to the round of the others."""
        local = self._local
        exchange = self._exchange
        mine = local.train_state()
        linked = local.overlay.links.keys()
        if exchange.lockstep:
            return local.view.partners(mine, linked, lead=exchange.lead)
        leaders = self.leaders() if self.repeats else {}
        ahead = {peer for peer, round in leaders.items() if round > mine.round}
        return local.view.partners(mine, linked - ahead, lead=math.inf)

    def leaders(self) -> dict[str, int]:
        """The neighbours to whose round this peer has to jump, with their rounds."""
        mine = self._local.train_state()
        return self._local.view.leaders(mine, lead=self._exchange.lead, rounds=self._rounds)

    def counts(self, partners: Sequence[str]) -> bool:
        """Whether the current round counts. If there are leaders, this peer jumps to their round
        instead."""
        mine = self._local.train_state()
        view = self._local.view
        if partners or not self._local.progress.position.was_joint:
            return True
        # A peer that hears a stalled neighbour is not cut off from it.
        skips_partner = any(
            (state.run, state.state) == (mine.run, STALLED) and mine.fits(state)
            for state in view.states().values()
        )
        return (skips_partner or view.progress(mine.run) > mine.round) and not self.leaders()

    def end_round(self, number: int, *, counts: bool) -> None:
        """Round `number` is mixed."""
        if counts:
            self._local.progress.position.round = number
            self.repeats = 0
        elif not self._exchange.is_joint:  # there it was discarded, and has trained nothing
            self.repeats += 1

    def continue_at(self, number: int) -> None:
        """Continue after round `number`, which other peers have completed."""
        self.end_round(number, counts=True)
        self._exchange.on_model_replaced()

    def remember_company(self, partners: Sequence[str], round_s: float) -> None:
        """Record with how many others this peer trains."""
        local = self._local
        progress = self._local.progress
        progress.position.company = size_after(progress.position.company, local.trainers(), round_s)
        if partners and not progress.position.was_joint:
            progress.position.was_joint = True
            runs = [*local.store.get(TOGETHER).split(), progress.run][-KEPT_RUNS:]
            local.remember({TOGETHER: " ".join(runs)})
