"""Collects the values by which the guard judges steps: their losses, or else gradient norms.

Rules kept here:
- a loss is the better evidence, but an inquiry needs a loss after each step. So gradients are used
  from the second step without a loss, until RECENT_STEPS successive steps have had a loss again. A
  single missing loss means nothing, because a step's loss may arrive after the guard has looked at
  that step;
- while no loss is missing, no gradient is measured;
- if the script has several processes, the largest value counts. It is enough if one process reports
  the losses.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

from gossipd.script.guard.evidence import RECENT_STEPS
from gossipd.script.guard.gradient_norms import GradientNorms
from gossipd.script.metrics.losses import is_on_host
from gossipd.script.model.buckets import read_scalars
from gossipd.script.processes.ranks import Ranks


@dataclass(frozen=True)
class Readings:
    """The values of the latest steps, equal in all processes. Infinity stands for NaN."""

    losses: list[float]
    gradients: list[float]  # squared norms


class StepSignals:
    """Keeps the values of steps unread, so that no step has to wait for the device."""

    def __init__(self, norms: GradientNorms, ranks: Ranks) -> None:
        self.steps_since_gradient = math.inf
        """How many steps have been read since the last one whose gradient was measured."""
        self._norms = norms
        self._ranks = ranks
        self._losses: list[Any] = []
        self._gradients: list[list[Any]] = []  # for each step, a value from each device
        self._unread_steps = 0  # steps since the last `read`
        # The steps that were read minus their losses. A loss that comes late lowers it again.
        self._missing_losses = 0
        self._steps_with_loss = 0  # steps since the last step without a loss

    @property
    def lacks_losses(self) -> bool:
        """Whether gradients are used in place of losses, as of the last `read`."""
        return self._missing_losses > 1

    @property
    def is_free_to_read(self) -> bool:
        """Whether `read` waits neither for a device nor for another process."""
        unread = chain(self._losses, chain.from_iterable(self._gradients))
        return self._ranks.count == 1 and all(map(is_on_host, unread))

    def begin_turn(self) -> None:
        """Measure the next step's gradient, unless the script is known to report losses."""
        self._norms.is_on = bool(self._missing_losses) or not self._steps_with_loss

    def end_turn(self, *, goes_on: bool) -> None:
        """Drop the unread values. If `goes_on` is true, the script keeps training, so measuring
        stays on for the steps before the next turn.
        """
        self._losses.clear()
        self._gradients.clear()
        self._norms.take()  # discards the measured norms
        self._unread_steps = 0
        if not goes_on:
            self._norms.is_on = False

    def add_loss(self, loss: Any) -> None:
        self._losses.append(loss)

    def add_steps(self, count: int) -> None:
        """Count further steps, and keep the largest gradient norm that was measured in them."""
        self._unread_steps += count
        self._gradients.append(self._norms.take())
        # Measure the next gradient only if some step, read or unread, still lacks its loss.
        self._norms.is_on = self._missing_losses + self._unread_steps > len(self._losses)

    def read(self) -> Readings:
        """Read the new losses, and the gradients if `lacks_losses`. All processes call this."""
        losses = self._read_losses()
        missing = self._unread_steps - len(losses)
        self._missing_losses = max(0, self._missing_losses + missing)
        self._steps_with_loss = 0 if missing > 0 else self._steps_with_loss + self._unread_steps
        self._unread_steps = 0
        if self._steps_with_loss >= RECENT_STEPS:
            self._missing_losses = 0
        gradients = self._read_gradients() if self.lacks_losses else []
        # One loss is missing. Keep that step's gradient, in case the next loss is missing too.
        is_undecided = missing > 0 and not self.lacks_losses
        self._gradients = self._gradients[-1:] if is_undecided else []
        return Readings(losses, gradients)

    def _read_losses(self) -> list[float]:
        losses = read_scalars(self._losses)
        self._losses.clear()
        if self._ranks.count > 1:
            # Processes may have different numbers of losses. Pad with −inf, below any real loss.
            (count,) = self._ranks.largest([len(losses)])
            losses += [-math.inf] * (int(count) - len(losses))
        return self._ranks.largest(losses)

    def _read_gradients(self) -> list[float]:
        """Return each step's largest value over the devices. Steps without a value are left out."""
        values = iter(read_scalars(list(chain.from_iterable(self._gradients))))
        # A step without a value gets −inf, so that all processes compare the same steps.
        squares = [max(islice(values, len(parts)), default=-math.inf) for parts in self._gradients]
        squares = self._ranks.largest(squares)
        for square in squares:
            self.steps_since_gradient = 0 if square >= 0 else self.steps_since_gradient + 1
        return [square for square in squares if square >= 0]
