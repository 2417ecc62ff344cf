"""The built-in trainer's part in `learner.algorithms.scaffold`: add up the gradients of a round,
and correct them. Scripts do the same in `gossipd.script.correction`."""

from __future__ import annotations

import torch
from torch import Tensor

from learner.training.local_training import Correction, State


class GradientCorrection:
    """The sum of a round's gradients, float32 [n, trained], and their correction."""

    def __init__(self) -> None:
        self.delay = 0
        """How many of the round's steps come before its lookahead is known."""
        self._is_on = False
        self._correction: Correction | None = None
        self._total: Tensor | None = None
        self._steps = 0

    def use(self, correction: Correction | None, device: torch.device) -> None:
        """Add up the gradients from now on, and correct them; None is zero."""
        self._is_on = True
        if correction is not None:  # the lookahead is used once, so it stays on the CPU
            correction = Correction(correction.gradient.to(device), correction.lookahead)
        self._correction = correction

    def apply(self, gradients: Tensor, weights: Tensor) -> None:
        """Count a step's gradients, and correct them and the weights in place."""
        if not self._is_on:
            return
        if self._total is None:
            self._total = torch.zeros_like(gradients)
        self._total += gradients
        self._steps += 1
        if self._correction is None:
            return
        gradients += self._correction.gradient
        if self._steps == self.delay + 1:
            weights += self._correction.lookahead.to(weights.device)

    def take_mean(self) -> Tensor | None:
        """Return the mean gradient since the last call, None without a step, and stop."""
        mean = None if self._total is None else self._total.div_(self._steps)
        self._is_on = False
        self._correction = None
        self._total = None
        self._steps = 0
        self.delay = 0
        return mean

    def state(self) -> State:
        """Return the sum of a round in progress. The algorithm gives the correction again."""
        if self._total is None:
            return {}
        return {
            "total": self._total,
            "steps": torch.tensor([self._steps]),
            "delay": torch.tensor([self.delay]),
        }

    def restore(self, state: State, device: torch.device) -> None:
        """The inverse of `state`."""
        self.take_mean()
        if state:
            self._total = state["total"].to(device, copy=True)
            self._steps = int(state["steps"])
            self.delay = int(state.get("delay", 0))  # checkpoints of 0.5.0 have none
