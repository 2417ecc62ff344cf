"""Ends a script's turns after a fixed time (`training.round_s`), and scales their learning rate.

Fast peers then take more steps than slow peers. So the learner scales each turn's update to the
effective steps (`learner.job.pace`). It also gives each turn a factor for the learning rate, which
`RateScaler` or `StepScaler` applies.

Rules kept here:
- a turn has at least one step. It gets a further step if that step is expected to end in time;
- the clock is read at most once a step, so no turn ends between accumulated batches;
- if the script has several processes, the first process reads the clock, and broadcasts the step of
  the next check. A turn of n steps takes about 1.5·log₂ n such broadcasts;
- the script's optimizer is never changed. Its step runs on a stand-in with scaled rates, so hooks,
  closures, schedulers and checkpoints see the script's own rate, also after an exception;
- a compiled step keeps its rate, because another one would compile it again. The learner then does
  all of the scaling. Without a known optimizer, each step is scaled afterwards.
"""

from __future__ import annotations

import copy
import math
from collections import UserDict
from collections.abc import Callable, Iterable
from time import monotonic
from typing import Any

from gossipd.script.hooks.gradient_hooks import Arguments
from gossipd.script.hooks.optimizers import Optimizers, weights_in
from gossipd.script.hooks.step_hooks import has_compiled_step, hook_steps, watch_for_compiled_steps
from gossipd.script.processes.ranks import Ranks

# The steps until the next check are at most this multiple of the turn's steps so far. A GPU queues
# its work, so the first steps of a turn can look much faster than they are.
MAX_EXTRAPOLATION = 3
# The optimizers of torch whose step is proportional to the current learning rate.
PROPORTIONAL = ("SGD", "Adam", "AdamW", "Adamax", "NAdam", "RAdam", "RMSprop", "Adagrad")
# `StepScaler` needs a copy of the weights on their device. This limits it to 128 MB in float32.
MAX_COPIED_VALUES = 2**25


class Deadline:
    """Decides after which step a turn ends. The turn begins when this is created."""

    def __init__(self, seconds: float, ranks: Ranks) -> None:
        self._seconds = seconds
        self._ranks = ranks
        self._began = monotonic()
        self._next_check = 1  # the step after which the clock is read
        self._is_over = False

    def is_over(self, steps: int) -> bool:
        """Check whether the turn ends after `steps` steps. All processes must call this."""
        if not self._is_over and steps >= self._next_check:
            further: int = self._ranks.share(self._further_steps(steps))  # rank 0's number counts
            self._next_check = steps + further
            self._is_over = not further
        return self._is_over

    def steps_beyond(self, steps: int) -> int:
        """Return how many of the turn's `steps` were taken after its deadline had passed."""
        # Once the turn is over, `_next_check` stays at the step that has ended it.
        return max(0, steps - self._next_check)

    def _further_steps(self, steps: int) -> int:
        """Return how many steps to take before the clock is read again, 0 to end the turn."""
        elapsed_s = monotonic() - self._began
        # Would one more step of average length pass the deadline?
        if elapsed_s * (steps + 1) > self._seconds * steps:
            return 0
        # A single process can check after each step. With no elapsed time, there is no estimate.
        if self._ranks.count == 1 or not elapsed_s:
            return 1
        steps_that_fit = int((self._seconds - elapsed_s) * steps / elapsed_s)
        # Check again after half of the steps that still fit, because each check is a broadcast.
        return max(1, min(steps_that_fit // 2, MAX_EXTRAPOLATION * steps))


class RateScaler:
    """Multiplies the learning rate of a script's optimizers during their steps."""

    def __init__(self, optimizers: Optimizers | None) -> None:
        self._optimizers = optimizers
        self._factor = 1.0
        self._hooked: list[Any] = []  # the optimizers that got the hooks at the turn's beginning

    def begin_turn(self, factor: float, parameters: Iterable[Any]) -> None:
        """Multiply the learning rate by `factor` from now on. The factor stays 1 unless all trained
        `parameters` belong to optimizers whose step is proportional to the rate.
        """
        optimizers = self._optimizers
        self._factor = 1.0
        # `all` has the innermost optimizers, and `with_wrappers` also those that wrap them.
        if optimizers is None or not all(map(is_proportional, optimizers.with_wrappers)):
            return
        trained = {id(weight) for weight in parameters if weight.requires_grad}
        if not trained <= weights_in(optimizers.all):
            return
        self._factor = factor
        watch_for_compiled_steps()
        for optimizer in optimizers.all:
            hook_steps(optimizer, self._scale)
        self._hooked = optimizers.all

    def end_turn(self) -> float:
        """Return to the script's own rate. Returns the factor that the turn's steps had."""
        factor = self._factor
        self._factor = 1.0
        # If the script has replaced an optimizer during the turn, the new optimizer had no hooks.
        is_replaced = self._optimizers is not None and self._optimizers.all != self._hooked
        return 1.0 if is_replaced or self._is_compiled else factor

    @property
    def _is_compiled(self) -> bool:
        return any(map(has_compiled_step, self._hooked))

    def _scale(
        self, optimizer: Any, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> Arguments | None:
        """The pre-hook of `step`. It replaces the first argument, which is the optimizer itself."""
        if self._factor == 1 or self._is_compiled:
            return None
        stand_in = object.__new__(type(optimizer))
        vars(stand_in).update(vars(optimizer))  # so both have the same state
        stand_in.param_groups = [
            _ScaledGroup(group, self._factor) for group in optimizer.param_groups
        ]
        return (stand_in, *arguments[1:]), options


class _ScaledGroup(UserDict[str, Any]):
    """A view of a parameter group with a scaled rate. It shows a rate that a closure sets too."""

    def __init__(self, group: dict[str, Any], factor: float) -> None:
        self.data = group
        self._factor = factor

    def __getitem__(self, key: str) -> Any:
        return self.data[key] * self._factor if key == "lr" else self.data[key]


class StepScaler:
    """Scales the weights' change after each step, which has the effect of another learning rate."""

    def __init__(self, values: Callable[[], list[Any]]) -> None:
        """`values` returns the trained tensors or arrays, which are changed in place."""
        self._values = values
        self._factor = 1.0
        self._before: list[Any] = []  # the weights before the current step; empty if not scaling

    def begin_turn(self, factor: float) -> None:
        """Use this factor from now on, unless the model is large or a weight has under 32 bits."""
        self.end_turn()
        values = self._values()
        if factor == 1 or not values or any(value.dtype.itemsize < 4 for value in values):
            return
        if sum(math.prod(value.shape) for value in values) <= MAX_COPIED_VALUES:
            self._factor = factor
            self._before = [copy.deepcopy(value) for value in values]

    def after_step(self) -> None:
        """Scale the change since the last call."""
        if not self._before:
            return
        # `_values` returns an empty list if the script has replaced an array by one that cannot be
        # changed in place. The lengths then differ, and nothing is scaled.
        for value, before in zip(self._values(), self._before, strict=False):
            # Compute the scaled result in `before`, which is then also the start of the next step.
            before += self._factor * (value - before)
            value[...] = before

    def end_turn(self) -> float:
        """Scale no further step. Returns the factor that the turn's steps had."""
        factor = self._factor
        self._factor = 1.0
        self._before = []
        return factor


def is_proportional(optimizer: Any) -> bool:
    optimizer_type = type(optimizer)
    return (
        optimizer_type.__module__.startswith("torch.optim")
        and optimizer_type.__name__ in PROPORTIONAL
    )
