"""Detects from each round's metrics when a partner joins or leaves a run."""

from __future__ import annotations

from collections.abc import Collection

from gossipd.api.metrics import RoundMetrics


class Partners:
    """The peers with which this one has exchanged models in one run."""

    def __init__(self) -> None:
        self.round = 0  # the newest round that was added
        self._last_rounds: dict[str, int] = {}  # by peer id: the last round with an exchange

    def add_round(self, metrics: RoundMetrics) -> list[str]:
        """Take note of a round. Returns the ids of the peers that have joined in it."""
        is_first = not self.round
        self.round = metrics["round"]
        # "weights" has the peers whose models were mixed in, and "exchanged" those of completed
        # exchanges that took several rounds. "neighbours" is the number of the round's partners.
        peers = [*(metrics.get("weights") or ()), *(metrics.get("exchanged") or ())]
        new_peers = sorted(set(peers) - set(self._last_rounds))
        self._last_rounds |= dict.fromkeys(peers, self.round)
        # A topology may rotate the partners, so a peer that is new here may have trained with
        # others all the time. It counts as having joined only if this round had room for all
        # partners that this peer has met.
        has_room = len(self._last_rounds) <= (metrics.get("neighbours") or 0)
        return new_peers if has_room and not is_first else []

    def remove(self, absent: Collection[str], *, is_waiting: bool) -> dict[str, int]:
        """Forget and return the partners that have left, each with the round of its last exchange.

        `absent` has the peers that no longer train or have left the network. Such a partner has
        left the run once a round has ended without it. If this peer `is_waiting`, no round ends, so
        the partner counts as having left at once.
        """
        departed = {
            peer: last_round
            for peer, last_round in self._last_rounds.items()
            if peer in absent and (is_waiting or last_round < self.round)
        }
        for peer in departed:
            del self._last_rounds[peer]
        return departed
