"""Sets the mixing weights of an async job in which some peers are idle.

An idle peer's model lacks the newest steps, so plain averaging with it would undo progress
(`learner.job.lags` has the theory). Therefore each peer announces its lag, which is 0 if it is
active. The peers of an async job are in different rounds, so here a lag is only the number of hops
to the nearest active peer.

Rules kept here:
- an idle peer takes the mean of the messages that have arrived, if at least one sender has a
  smaller lag. Its rounds last as long as the rounds of its fastest such partner. Otherwise it would
  use up all the job's rounds at once;
- an active peer gives an idle partner the weight 0 on a complete graph, or when that partner has
  finished;
- otherwise the active peer computes the delta with its own message of their previous exchange,
  because both messages then lack the same steps (`weigh`).
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import replace

import trio

from daemon.job.exchange.gossip.idle_peers import is_complete, newest_lag
from daemon.job.exchange.interface import Trained
from daemon.job.life import State
from daemon.job.state.local_peer import LocalPeer
from learner.job.forms import MixingRow
from learner.job.lags import MAX_COMPARED, capped, heeds_lags
from learner.job.settings import Job
from learner.protocol.shared_memory import Payload

# If an idle partner's rounds are shorter than this fraction of this peer's, it has followed faster
# peers meanwhile, and lacks no steps. Its delta then uses this peer's current message, as usual.
MIN_ROUND_FRACTION = 0.5
# How often an overdue partner is checked. Its next announcement ends the wait at once.
CHECK_S = 0.1


class AsyncLags:
    """This peer's lag (`own`), and the weights that follow from its partners' lags.

    In each round, an idle peer tries `follow`. If that gives no row, or the peer is active, `weigh`
    is used. A row's `earlier` has, for each sender, the own message that its delta subtracts.
    """

    def __init__(self, local: LocalPeer, job: Job) -> None:
        self._local = local
        self._job = job
        self.own = 0
        self.ignored: Collection[str] = ()  # idle partners that get the weight 0
        self._lags: dict[str, int] = {}  # the lag of each partner
        self._previous: dict[str, Payload] = {}  # this peer's last message to each idle partner

    @property
    def is_idle(self) -> bool:
        """Whether this peer counts as idle, which it never does in a job that ignores lags."""
        return self.own != 0

    def on_model_replaced(self) -> None:
        """Forget the earlier messages, which do not belong to the new model."""
        self._previous.clear()

    def on_trained(
        self, trained: Trained, partners: Collection[str], finished: Collection[str]
    ) -> None:
        """Update this peer's lag from the lags of a round's partners. `finished` lists the partners
        that have done all their rounds.
        """
        if not heeds_lags(self._job, trained.round):  # for example with a robust rule
            self.own = 0
            self.ignored = ()
            self._lags = {}
            return
        self._lags = {peer: newest_lag(self._local, peer) for peer in partners}
        smallest_lag = min(self._lags.values(), default=0)
        # An idle peer is one hop further from an active peer than its nearest partner. The lag
        # grows by at most 1 in a round.
        self.own = min(smallest_lag, self.own) + 1 if trained.is_idle else 0
        idle = {peer for peer, lag in self._lags.items() if lag}
        # On a complete graph with an active peer, all reach that peer directly, so idle partners
        # pass on nothing new. On other graphs, only the idle partners that have finished are
        # ignored.
        is_any_active = min(smallest_lag, self.own) == 0
        if idle and is_any_active and is_complete(self._local, trained.round):
            self.ignored = idle
        else:
            self.ignored = idle.intersection(finished)
        self._previous = {peer: self._previous[peer] for peer in idle & self._previous.keys()}

    async def keep_pace(self, trained: Trained) -> None:
        """Make an idle peer's round last as long as the round of its fastest partner with a smaller
        lag.
        """
        local = self._local
        began = trio.current_time() - trained.local_s  # the round began before its local work
        while self.is_idle and not (local.pause or trained.is_run_over()):
            rounds_s = [
                local.view.work_s(peer)
                for peer, state in local.view.states().items()
                if peer in self._lags
                and state.life is State.TRAINING
                and newest_lag(local, peer) < self.own
            ]
            # `work_s` is how long a partner's round takes; 0 if it is silent. If all are, go on.
            left_s = began + min(filter(None, rounds_s), default=0.0) - trio.current_time()
            if left_s <= 0:
                return
            with trio.move_on_after(max(left_s, CHECK_S)):
                await local.changed()

    def follow(self, row: MixingRow, newest: Payload) -> MixingRow | None:
        """Return `row` with the weights for an idle peer: the mean of the senders' messages,
        without its own model.

        `newest` is this peer's last message. Returns None if no sender has a smaller lag than this
        peer.
        """
        senders = [peer for peer in row.weights if peer not in self.ignored]
        if not any(self._lags.get(peer, 0) < self.own for peer in senders):
            return None
        # Each delta subtracts this peer's newest message, and the weights add up to 1. So the
        # result is the senders' mean.
        row = replace(row, earlier=dict.fromkeys(row.weights, newest))
        return row.mean_of(senders, with_own=False)

    def weigh(self, row: MixingRow, round_s: float) -> MixingRow:
        """Return `row` with changed weights for the idle senders. `round_s` is the duration of
        this peer's round.
        """
        weights = dict(row.weights)
        own_messages = dict(row.earlier)
        difference_weights = {}
        for peer in row.weights:
            if peer in self.ignored:
                weights[peer] = 0.0
            # This peer is active, and the sender is idle.
            elif self._lags.get(peer) and not self.is_idle:
                previous = self._previous.get(peer)
                self._previous[peer] = own_messages[peer]
                if previous is None:  # their first exchange: no own message lacks the same steps
                    weights[peer] = 0.0
                elif self._local.view.work_s(peer) >= MIN_ROUND_FRACTION * round_s:
                    own_messages[peer] = previous
                    difference_weights[peer] = weights[peer]
        # These deltas act one round late, so large weights would make the models oscillate.
        weights |= capped(difference_weights, MAX_COMPARED)
        return replace(
            row,
            weights=weights,
            own_weight=1.0 - math.fsum(weights.values()),
            earlier=own_messages,
        )
