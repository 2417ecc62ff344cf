"""Shortens the steps of a script's optimizers, as `scaffold` asks (`learner.job.damping`).

The learning rate is changed only within `optimizer.step`, so the script's schedulers, logs and
checkpoints see its own rate. That scales the whole step, with its weight decay.

SGD also gets a lower momentum. With its full momentum, it would gain speed too slowly in a short
turn. It would also overshoot in steep directions, and the outer momentum amplifies that. SGD moves
at the speed rate / (1 − momentum). To multiply this speed by a factor f, the rate is multiplied by
√f, and 1 − momentum is divided by √f. For f = 0.25, the rate is halved, and a momentum of 0.9
becomes 0.8.
"""

from __future__ import annotations

import math
from typing import Any

from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.optimization.by_clock import is_proportional

MIN_MOMENTUM = 1e-6  # with 0, SGD would ignore its buffer and its `dampening`


def kind_of(optimizers: Optimizers, *, corrects_all: bool) -> str:
    """Return "sgd" or "adaptive"; '' unless all steps are known to be proportional to a rate.

    With "sgd", the steps are shortened further, and the outer momentum makes up for that. It moves
    only corrected weights, so "sgd" needs `corrects_all`.
    """
    if not all(map(is_proportional, optimizers.with_wrappers)):
        return ""
    is_sgd = all(map(_is_sgd, optimizers.all))
    return "sgd" if is_sgd and corrects_all else "adaptive"


def _is_sgd(optimizer: Any) -> bool:
    return type(optimizer).__name__ == "SGD"


class ScaledRates:
    """The learning rates and momenta that are scaled for the running step."""

    def __init__(self) -> None:
        # Each entry has a parameter group, a key, the script's value, and the scaled value.
        self._numbers: list[tuple[dict[str, Any], str, float, float]] = []
        self._tensors: dict[Any, Any] = {}  # a copy of each rate that is a tensor

    def scale(self, optimizer: Any, factor: float) -> None:
        """Multiply an optimizer's rates until `restore`."""
        self.restore()  # the last step may have raised an error
        if factor == 1 or not is_proportional(optimizer):
            return
        for group in optimizer.param_groups:
            rate = group["lr"]
            if not hasattr(rate, "mul_"):
                momentum_effect = self._lower_momentum(group, factor) if _is_sgd(optimizer) else 1.0
                self._set(group, "lr", rate * factor / momentum_effect)
            elif rate not in self._tensors:  # parameter groups may share one tensor
                # Scale in place, because a compiled step may depend on the tensor's address. The
                # momentum stays, because a new one would make torch compile the step again.
                self._tensors[rate] = rate.detach().clone()
                rate.detach().mul_(factor)

    def _lower_momentum(self, group: dict[str, Any], factor: float) -> float:
        """Lower SGD's momentum, and return the factor by which that multiplies its speed."""
        momentum = float(group.get("momentum", 0))
        lowered = max(MIN_MOMENTUM, 1 - (1 - momentum) / math.sqrt(factor))
        if lowered >= momentum:
            return 1.0
        self._set(group, "momentum", lowered)
        return (1 - momentum) / (1 - lowered)

    def _set(self, group: dict[str, Any], key: str, value: float) -> None:
        self._numbers.append((group, key, group[key], value))
        group[key] = value

    def restore(self) -> None:
        """Put the script's own values back."""
        while self._numbers:
            group, key, own, scaled = self._numbers.pop()
            if group[key] == scaled:  # otherwise the script has set a new one
                group[key] = own
        while self._tensors:
            rate, copy = self._tensors.popitem()
            rate.detach().copy_(copy)
