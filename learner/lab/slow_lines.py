"""Simulates exchanges over slow lines, for `learner.lab.rounds`.

Rules kept here, as on a real network:
- a pair of peers is slow if one of them has a slow line. It is left out of each round's mixing;
- a peer has at most one exchange with a slow partner at a time, so that the transfer has the full
  bandwidth. Among several partners, the one whose last exchange is oldest is next;
- a completed exchange adds w · (the partner's message − the own message) to each model, before the
  next local training. w is 1/2. If peers are weighted by records, it is the partner's fraction of
  the pair's records;
- if one of the two peers leaves, the exchange has no effect.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from torch import Tensor

from learner.lab.weights import Round

Pair = tuple[int, int]  # the numbers of two peers, the lower one first


@dataclass(frozen=True, slots=True, eq=False)
class Exchange:
    """An exchange between two peers that is under way."""

    pair: Pair
    opened: int  # the round in which the exchange started
    messages: Tensor  # the two peers' messages of that round, float32 [2, m]


class SlowLines:
    """Keeps the exchanges over slow lines. `open` has those that are under way."""

    def __init__(self, slow: Collection[int], rounds: float) -> None:
        """`slow` has the peers on slow lines. One transfer takes `rounds` rounds."""
        self._slow = frozenset(slow)
        self._rounds = rounds
        self._last_opened: dict[Pair, int] = {}  # the round in which a pair's last exchange started
        self.open: list[Exchange] = []

    def left_out(self, weights: Round, *, push: bool) -> Round:
        """Return a round's weights without the exchanges of slow pairs. For `push`, see
        `Round.without`.
        """
        pairs = self._slow_pairs(weights)
        return weights.without(pairs | {(higher, lower) for lower, higher in pairs}, push=push)

    def begin(self, round: int, weights: Round, messages: Tensor) -> None:
        """Start an exchange for each slow pair in which neither peer has an exchange under way.

        `messages` has all peers' messages of this round, float32 [n, m].
        """
        busy = {peer for exchange in self.open for peer in exchange.pair}
        for pair in sorted(
            self._slow_pairs(weights), key=lambda pair: (self._last_opened.get(pair, 0), pair)
        ):
            if busy.isdisjoint(pair):
                busy.update(pair)
                self._last_opened[pair] = round
                self.open.append(Exchange(pair, round, messages[list(pair)]))

    def completed(self, round: int, present: Collection[int]) -> list[Exchange]:
        """Remove and return the exchanges that have ended. Those of absent peers are dropped."""
        of_present_peers = [
            exchange for exchange in self.open if set(exchange.pair) <= set(present)
        ]
        done = [
            exchange for exchange in of_present_peers if round - exchange.opened >= self._rounds
        ]
        self.open = [exchange for exchange in of_present_peers if exchange not in done]
        return done

    def _slow_pairs(self, weights: Round) -> set[Pair]:
        if not self._slow:
            return set()
        return {
            (min(receiver, sender), max(receiver, sender))
            for receiver, row in enumerate(weights.rows)
            for sender in row
            if receiver in self._slow or sender in self._slow
        }
