"""Applies the correction of `scaffold` in the built-in trainer, and measures the mean gradient.

For each round, `learner.algorithms.scaffold` supplies a `Correction`. In return, it needs the mean
of the round's uncorrected gradients. Scripts do the same in `gossipd.script.correction.gradients`.
"""

from __future__ import annotations

import torch
from torch import Tensor

from learner.training.local_training import Correction, State


class GradientCorrection:
    """Sums up and corrects the gradients of one round. Tensors are [n peers, trained values]."""

    def __init__(self) -> None:
        self.delay = 0
        """How many of the round's steps are taken early, during the previous exchange. The
        lookahead is not known then, so it is added in the step after them.
        """
        self._is_on = False
        self._correction: Correction | None = None
        self._total: Tensor | None = None
        self._steps = 0

    @property
    def total(self) -> Tensor | None:
        """The sum of the round's gradients so far; None before a step, and after `take_mean`."""
        return self._total

    def use(self, correction: Correction | None, device: torch.device) -> None:
        """Begin to sum up gradients, and to add `correction` to them unless it is None."""
        self._is_on = True
        if correction is not None:  # the lookahead is used once, so it stays on the CPU
            correction = Correction(correction.gradient.to(device), correction.lookahead)
        self._correction = correction

    def apply(self, gradients: Tensor, weights: Tensor) -> None:
        """Add a step's gradients to the sum, and then correct them in place. In one step of the
        round, also add the lookahead to the weights.
        """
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
        """Return the mean uncorrected gradient, or None if there was no step. Then stop summing and
        correcting until the next `use`.
        """
        mean = None if self._total is None else self._total.div_(self._steps)
        self._is_on = False
        self._correction = None
        self._total = None
        self._steps = 0
        self.delay = 0
        return mean

    def state(self) -> State:
        """Return the sum of an unfinished round, for a checkpoint. The correction is not saved,
        because the algorithm supplies it again.
        """
        if self._total is None:
            return {}
        return {
            "total": self._total,
            "steps": torch.tensor([self._steps]),
            "delay": torch.tensor([self.delay]),
        }

    def restore(self, state: State, device: torch.device) -> None:
        """The inverse of `state`."""
        self.take_mean()  # called only to reset this object
        if state:
            self._total = state["total"].to(device, copy=True)
            self._steps = int(state["steps"])
            self.delay = int(state.get("delay", 0))  # checkpoints of 0.5.0 have none
