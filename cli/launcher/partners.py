"""Notice when a partner joins or leaves a run in progress. Without I/O.

A peer sees only its neighbours, and a topology may give it other partners in each round. So:
- a new partner has joined only if the round has room for all partners that are known. Otherwise it
  may have trained with others all the time;
- a partner has left only if its state or its departure says so, and the run goes on without it.
"""

from __future__ import annotations

from collections.abc import Collection

from gossipd.api.metrics import RoundMetrics


class Partners:
    """The peers with which this one has exchanged models in one run."""

    def __init__(self) -> None:
        self.round = 0  # the newest that was added
        self._last_rounds: dict[str, int] = {}  # of the last exchange, by peer id

    def add_round(self, metrics: RoundMetrics) -> list[str]:
        """Take note of a round. Returns the ids of the peers that have joined in it."""
        is_first = not self.round
        self.round = metrics["round"]
        peers = [*(metrics.get("weights") or ()), *(metrics.get("exchanged") or ())]
        new_peers = sorted(set(peers) - set(self._last_rounds))
        self._last_rounds |= dict.fromkeys(peers, self.round)
        has_room = len(self._last_rounds) <= (metrics.get("neighbours") or 0)
        return new_peers if has_room and not is_first else []

    def remove(self, absent: Collection[str], *, is_waiting: bool) -> dict[str, int]:
        """Forget the partners that are `absent`, once a round has ended without them or this peer
        `is_waiting`. Returns their last rounds, by peer id."""
        departed = {
            peer: last_round
            for peer, last_round in self._last_rounds.items()
            if peer in absent and (is_waiting or last_round < self.round)
        }
        for peer in departed:
            del self._last_rounds[peer]
        return departed
