"""Shortens the steps of a script's optimizers, as `scaffold` asks (`learner.job.damping`).

The learning rate is changed only within `optimizer.step`, so the script's schedulers, logs and
checkpoints see its own rate. That scales the whole step, with its weight decay.
"""

from __future__ import annotations

from typing import Any

from gossipd.script.by_clock import is_proportional
from gossipd.script.optimizers import Optimizers


def kind_of(optimizers: Optimizers, *, corrects_all: bool) -> str:
    """Return "sgd" or "adaptive"; '' unless all steps are known to be proportional to a rate.

    "sgd" relies on the outer momentum, so it needs a correction for all weights (`corrects_all`).
    """
    if not all(map(is_proportional, optimizers.with_wrappers)):
        return ""
    is_sgd = all(type(inner).__name__ == "SGD" for inner in optimizers.all)
    return "sgd" if is_sgd and corrects_all else "adaptive"


class ScaledRates:
    """The learning rates that are scaled for the running step."""

    def __init__(self) -> None:
        self._numbers: list[tuple[dict[str, Any], float, float]] = []  # group, own and scaled rate
        self._tensors: dict[Any, Any] = {}  # a copy of each rate that is a tensor

    def scale(self, optimizer: Any, factor: float) -> None:
        """Multiply an optimizer's rates until `restore`."""
        self.restore()  # the last step may have raised an error
        if factor == 1 or not is_proportional(optimizer):
            return
        for group in optimizer.param_groups:
            rate = group["lr"]
            if not hasattr(rate, "mul_"):
                group["lr"] = rate * factor
                self._numbers.append((group, rate, group["lr"]))
            elif rate not in self._tensors:  # groups may share one tensor
                # In place, because a compiled step may depend on the tensor's address.
                self._tensors[rate] = rate.detach().clone()
                rate.detach().mul_(factor)

    def restore(self) -> None:
        """Put the script's own rates back."""
        while self._numbers:
            group, own, scaled = self._numbers.pop()
            if group["lr"] == scaled:  # otherwise the script has set a new one
                group["lr"] = own
        while self._tensors:
            rate, copy = self._tensors.popitem()
            rate.detach().copy_(copy)
