"""How much of its own model a member keeps when it changes to another history."""

from __future__ import annotations

from collections.abc import Collection
from statistics import median_low
from typing import NamedTuple


class _Moment(NamedTuple):
    round: int
    trained: int  # the rounds that this peer has really trained; it may skip or repeat some


class OwnShare:
    """Remembers when this peer has last mixed with each member, and how far it had trained then."""

    def __init__(self, round: int) -> None:
        """Begin with a model of this round, which has none of this peer's own training yet."""
        self._start = _Moment(round, trained=0)
        self._trained = 0
        self._mixed_at: dict[str, _Moment] = {}

    def on_mixed(self, partners: Collection[str], *, round: int, trained_rounds: int) -> None:
        """Count a turn of `trained_rounds` that has ended with exchange `round`."""
        self._trained += trained_rounds
        self._mixed_at |= dict.fromkeys(partners, _Moment(round, self._trained))

    def beside(self, members: Collection[str], *, round: int) -> float:
        """Return the fraction of the rounds apart from `members` that this peer has trained: 1 for
        a half of a split network, and 0 for a machine that has slept. They are at `round`."""
        # Some of them may have been on this peer's side, and have changed over before it.
        parted = median_low(self._mixed_at.get(member, self._start) for member in members)
        return min(1.0, (self._trained - parted.trained) / max(1, round - parted.round))
