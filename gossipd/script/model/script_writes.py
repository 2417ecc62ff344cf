"""Notices which weights a script itself has written, outside its optimizers' steps.

torch counts the in-place writes of each tensor, except those through `.data`. Reading that count
needs no device. It is compared across each stretch in which only the script's own code runs.

Rules kept here:
- a write that has also happened earlier in the tensor's turn is a part of the steps, as a clamp is.
  So are all steps of a script without an optimizer.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.step_hooks import listen_to_steps

if TYPE_CHECKING:
    from torch import Tensor


class ScriptWrites:
    """Follows the writes of one script. Weights are known by their numbers in the model."""

    def __init__(self) -> None:
        self._weights: Sequence[Tensor] = ()
        self._counts: list[int] = []  # when the script got control; empty while it has none
        self._written: set[int] = set()  # since each weight's fragment last left
        self._recurring: set[int] = set()  # those in flight that were written before they left

    def follow(self, weights: Sequence[Tensor]) -> None:
        """Watch these weights from now on. Without any, a step costs nothing."""
        if weights and not self._weights:
            listen_to_steps(self)
        self._weights = weights
        self._counts = []

    def resume(self) -> None:
        """Call this when the script gets control back from an optimizer or from gossipd."""
        self._counts = self._read_counts()

    def pause(self) -> None:
        """Call this before an optimizer or gossipd may write."""
        if self._counts:
            pairs = enumerate(zip(self._counts, self._read_counts(), strict=True))
            self._written.update(number for number, (before, now) in pairs if before != now)
        self._counts = []

    def before_step(self, optimizer: Any) -> None:
        self.pause()

    def on_sent(self, numbers: set[int]) -> None:
        self._recurring = self._written & numbers
        self._written -= numbers

    def edited(self, numbers: set[int]) -> set[int]:
        """Return which of the weights in flight were edited since they left."""
        return (self._written & numbers) - self._recurring

    def _read_counts(self) -> list[int]:
        return [weight._version for weight in self._weights]  # noqa: SLF001
