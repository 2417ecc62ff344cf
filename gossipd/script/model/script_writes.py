"""Notices which weights a script itself has written, outside its optimizers' steps.

torch counts the in-place writes of each tensor, except those through `.data`. Reading that count
needs no device. It is compared across each stretch in which only the script's own code runs.

Rules kept here:
- if a tensor was also written since its fragment last left, the write is a part of the steps, as a
  clamp is. So are all steps of a script without an optimizer.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.optimizers import weights_in
from gossipd.script.hooks.step_hooks import listen_to_steps
from gossipd.script.model.pieces import Range

if TYPE_CHECKING:
    from torch import Tensor


class ScriptWrites:
    """Follows the writes of one script. Weights are known by their numbers in the model."""

    def __init__(self) -> None:
        self._weights: Sequence[Tensor] = ()
        self._counts: list[int] = []  # when the script got control; empty while it has none
        self._thread = 0  # that which got control
        self._flight = 0  # counts the fragments that have left
        self._written_in: dict[int, int] = {}  # by weight: the flight of its last write
        self._last_flights: dict[Range, int] = {}  # by fragment
        self._recurring: set[int] = set()  # those in flight that were written before they left

    def follow(self, weights: Sequence[Tensor]) -> None:
        """Watch these weights from now on. Without any, a step costs nothing."""
        if weights and not self._weights:
            listen_to_steps(self)
        self._weights = weights
        self._counts = []

    def resume(self) -> None:
        """Call this when the script gets control back from an optimizer or from gossipd."""
        self._thread = threading.get_ident()
        self._counts = self._read_counts()

    def pause(self) -> None:
        """Call this before an optimizer or gossipd may write."""
        if self._counts:
            pairs = enumerate(zip(self._counts, self._read_counts(), strict=True))
            for number, (before, now) in pairs:
                if before != now:
                    self._written_in[number] = self._flight
        self._counts = []

    def before_step(self, optimizer: Any) -> None:
        """Another thread may train another model, and so calls this at any moment."""
        is_own_thread = threading.get_ident() == self._thread
        if is_own_thread or not weights_in([optimizer]).isdisjoint(map(id, self._weights)):
            self.pause()

    def on_sent(self, part: Range, numbers: set[int]) -> None:
        """Note that a fragment with values of these weights has left."""
        self._recurring = self._written_since(self._last_flights.get(part, 0), numbers)
        self._flight += 1
        self._last_flights[part] = self._flight

    def edited(self, numbers: set[int]) -> set[int]:
        """Return which of the weights in flight were edited since they left."""
        return self._written_since(self._flight, numbers) - self._recurring

    def _written_since(self, flight: int, numbers: set[int]) -> set[int]:
        return {number for number in numbers if self._written_in.get(number, -1) >= flight}

    def _read_counts(self) -> list[int]:
        """A tensor that was made in inference mode has no count."""
        return [
            0 if weight.is_inference() else weight._version  # noqa: SLF001
            for weight in self._weights
        ]
