"""Sets the mixing weights of an async job in which some peers are *idle*: they take no training
steps. A peer's *lag* is 0 if it trains, and positive if it is idle. `idle_peers` has the theory.

Peers count different rounds here, so a lag only tells how far the nearest active peer is.

Rules kept here:
- an idle peer takes the mean of the messages that have arrived, if one has a smaller lag. Its
  rounds last as long as those of its fastest such partner, or it would use them all up at once;
- an active peer gives an idle one no weight on a complete graph, or when that one has finished;
- otherwise it compares the idle peer's message with its own of their exchange before. A much
  slower peer does not: the idle one has followed faster peers meanwhile, and lacks no steps.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import replace

import trio

from daemon.job.exchange.idle_peers import (
    MAX_COMPARED,
    capped,
    heeds_lags,
    is_complete,
    mean_of,
    newest_lag,
)
from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import Trained
from daemon.job.life import State
from daemon.job.state.local_peer import LocalPeer
from learner.job.settings import Job
from learner.protocol.shared_memory import Payload

# An idle peer's message is one of its rounds old. If that is less than this share of the own round,
# it is nearer to this peer's newest message than to the one before.
MIN_ROUND_SHARE = 0.5
# How often an overdue partner is checked. Its next announcement ends the wait at once.
CHECK_S = 0.1


class AsyncLags:
    """The lag of this peer in an async job, and the weights that follow from its partners' lags."""

    def __init__(self, local: LocalPeer, job: Job) -> None:
        self._local = local
        self._job = job
        self.own = 0
        self.ignored: Collection[str] = ()  # idle partners that pass on nothing new
        self._lags: dict[str, int] = {}  # of the partners
        self._previous: dict[str, Payload] = {}  # this peer's last message to each idle partner

    def on_model_replaced(self) -> None:
        """Forget the earlier messages, which do not belong to the new model."""
        self._previous.clear()

    def on_trained(
        self, trained: Trained, partners: Collection[str], finished: Collection[str]
    ) -> None:
        """Read the lags of a round's partners, of which some have `finished`."""
        if not heeds_lags(self._job, trained.round):
            self.own = 0
            self.ignored = ()
            self._lags = {}
            return
        self._lags = {peer: newest_lag(self._local, peer) for peer in partners}
        nearest = min(self._lags.values(), default=0)
        self.own = min(nearest, self.own) + 1 if trained.is_idle else 0
        idle = {peer for peer, lag in self._lags.items() if lag}
        if idle and min(nearest, self.own) == 0 and is_complete(self._local, trained.round):
            self.ignored = idle
        else:
            self.ignored = idle.intersection(finished)
        self._previous = {peer: self._previous[peer] for peer in idle & self._previous.keys()}

    async def keep_pace(self, trained: Trained) -> None:
        """Extend an idle round while all the partners that it follows need longer for theirs."""
        local = self._local
        began = trio.current_time() - trained.local_s
        while self.own and not (local.pause or trained.is_run_over()):
            rounds_s = [
                local.view.work_s(peer)
                for peer, state in local.view.states().items()
                if peer in self._lags
                and state.life is State.TRAINING
                and newest_lag(local, peer) < self.own
            ]
            left_s = began + min(filter(None, rounds_s), default=0.0) - trio.current_time()
            if left_s <= 0:
                return
            with trio.move_on_after(max(left_s, CHECK_S)):
                await local.changed()

    def follow(self, gathered: Gathered, newest: Payload) -> Gathered | None:
        """Return `gathered` with the weights for an idle peer, whose own last message is `newest`.
        Returns None if no sender is nearer to an active peer than this one."""
        senders = [peer for peer in gathered.received if peer not in self.ignored]
        if not any(self._lags.get(peer, 0) < self.own for peer in senders):
            return None
        gathered = replace(gathered, earlier=(newest,) * len(gathered.received))
        return mean_of(gathered, senders, with_own=False)

    def weigh(self, gathered: Gathered, round_s: float) -> Gathered:
        """Replace the usual weights of idle senders. `round_s` is the duration of the own round."""
        weights = dict(gathered.weights)
        earlier = dict(zip(gathered.received, gathered.earlier, strict=True))
        compared = {}
        for peer in gathered.received:
            if peer in self.ignored:
                weights[peer] = 0.0
            elif self._lags.get(peer) and not self.own:
                previous = self._previous.get(peer)
                self._previous[peer] = earlier[peer]
                if previous is None:
                    weights[peer] = 0.0
                elif self._local.view.work_s(peer) >= MIN_ROUND_SHARE * round_s:
                    earlier[peer] = previous
                    compared[peer] = weights[peer]
        weights |= capped(compared, MAX_COMPARED)
        return replace(
            gathered,
            weights=weights,
            own_weight=1.0 - math.fsum(weights.values()),
            earlier=tuple(earlier.values()),
        )
