"""Simulate exchanges over lines so slow that a transfer takes longer than a round.

Rules kept here, as on the network:
- a pair is slow if one of its peers is slow; it never mixes within a round;
- a peer has at most one exchange with a slow partner at a time, so that the transfer has the full
  bandwidth. Among several partners, the one whose last exchange is oldest is next;
- a completed exchange changes both models by half of the difference between them as they were sent
  (`Algorithm.meet`), before the next local work;
- if one of the two peers leaves, the exchange has no effect.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from torch import Tensor

from learner.lab.weights import Round

Pair = tuple[int, int]


@dataclass(frozen=True, slots=True, eq=False)
class Exchange:
    """An exchange of two peers: the round in which it started, and their messages, float32 [2,
    m]."""

    pair: Pair
    opened: int
    messages: Tensor


class SlowLines:
    """All exchanges over slow lines."""

    def __init__(self, slow: Collection[int], rounds: float) -> None:
        """`slow`: the peers on slow lines; `rounds`: the duration of a transfer."""
        self._slow = frozenset(slow)
        self._rounds = rounds
        self._last_opened: dict[Pair, int] = {}  # the round in which a pair's last exchange started
        self.open: list[Exchange] = []

    def left_out(self, weights: Round, *, push: bool) -> Round:
        """A round's weights without the slow pairs."""
        pairs = self._pairs(weights)
        return weights.without(pairs | {(higher, lower) for lower, higher in pairs}, push=push)

    def begin(self, round: int, weights: Round, messages: Tensor) -> None:
        """After a round's local work: start an exchange for each slow pair of which both peers are
        free. `messages`: all peers' messages in this round, float32 [n, m]."""
        busy = {peer for exchange in self.open for peer in exchange.pair}
        for pair in sorted(
            self._pairs(weights), key=lambda pair: (self._last_opened.get(pair, 0), pair)
        ):
            if busy.isdisjoint(pair):
                busy.update(pair)
                self._last_opened[pair] = round
                self.open.append(Exchange(pair, round, messages[list(pair)]))

    def completed(self, round: int, present: Collection[int]) -> list[Exchange]:
        """Before a round's local work: remove and return the completed exchanges. Exchanges of
        absent peers are dropped."""
        still = [exchange for exchange in self.open if set(exchange.pair) <= set(present)]
        done = [exchange for exchange in still if round - exchange.opened >= self._rounds]
        self.open = [exchange for exchange in still if exchange not in done]
        return done

    def _pairs(self, weights: Round) -> set[Pair]:
        """The slow pairs with a weight, the lower number first."""
        if not self._slow:
            return set()
        return {
            (min(receiver, sender), max(receiver, sender))
            for receiver, row in enumerate(weights.rows)
            for sender in row
            if receiver in self._slow or sender in self._slow
        }
