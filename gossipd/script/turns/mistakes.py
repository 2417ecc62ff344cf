"""Warns of a script's mistakes that would keep it from learning with the others.

These are steps that change no weight, weights that change without a step, new tensors that no
optimizer has, and an optimizer that overwrites the mixed weights. Each is told once.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from gossipd.script.hooks.optimizers import Optimizers, weights_in
from gossipd.script.model.tensors import Sample
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.terminal import say

# While no optimizer step is counted, the weights are checked once in this many calls of
# `peer.step`. Each check waits for the device.
IDLE_CALLS = 20
# `has_undone_mixing` ignores a mixing that has moved the weights by less than this fraction of the
# largest weight, about a thousand roundings of float32. In a model that has converged, an ordinary
# step can undo such a small mixing by chance.
MIN_MIXED_FRACTION = 1e-4


class Mistakes:
    """Watches one script."""

    def __init__(self, trained: TrainedModel, optimizers: Optimizers | None) -> None:
        self._trained = trained
        self._optimizers = optimizers
        # By name: the id of each parameter that an optimizer had at the last `check_replaced`.
        self._optimized_ids: dict[str, int] = {}
        # A few values of the weights at the last check of `check_idling`.
        self._idle_sample: list[float] | None = None
        self._has_warned_of_idling = False
        # A few values of the weights before and after the last mixing, until the next step.
        self._mixing_samples: tuple[Sample, Sample] | None = None
        # The same, and after that step. They are read at the next sync, which waits anyway.
        self._unread_samples: tuple[Sample, Sample, Sample] | None = None
        self._has_warned_of_overwriting = False
        self._has_ever_moved = False  # whether the script's steps have changed the weights yet
        self.check_replaced()  # this first call only fills `_optimized_ids`

    @contextmanager
    def mixing(self) -> Iterator[None]:
        """Note that this block loads mixed weights."""
        before = self._trained.weights.sample()
        yield
        self._mixing_samples = (before, self._trained.weights.sample())
        self._idle_sample = None

    def forget_mixing(self) -> None:
        """Compare no later weights with those so far. For example, a load that has only shortened
        the script's own change may be undone by a healthy step."""
        self._mixing_samples = None
        self._idle_sample = None

    def after_step(self) -> None:
        if self._mixing_samples is not None and not self._has_warned_of_overwriting:
            self._unread_samples = (*self._mixing_samples, self._trained.weights.sample())
        self._mixing_samples = None

    def check_optimizer(self) -> None:
        """Warn if the optimizer has replaced the mixed weights by a copy of its own (DeepSpeed and
        other optimizers with master weights do). Waits for the device."""
        samples = self._unread_samples
        self._unread_samples = None
        if samples is not None and has_undone_mixing(*(sample.tolist() for sample in samples)):
            self._has_warned_of_overwriting = True
            say(
                "the optimizer overwrites the weights that the network has mixed: it keeps a copy"
                " of its own (master weights). Train without it; other peers do not help this one"
            )

    def check_moving(self, steps: int, *, has_moved: bool) -> None:
        """Warn if no turn has changed a weight so far. The last one had `steps` steps."""
        self._has_ever_moved |= has_moved
        if not self._has_ever_moved:
            say(
                f"{steps} steps have changed no weight. Call peer.step() after"
                " loss.backward() and optimizer.step(), and attach the model that they train"
            )

    def check_idling(self, calls: int) -> None:
        """Warn if the weights change although the optimizer takes no step. `calls` counts the calls
        of `peer.step` since the last optimizer step."""
        if calls % IDLE_CALLS or self._has_warned_of_idling:
            return
        before = self._idle_sample
        self._idle_sample = self._trained.weights.sample().tolist()
        # The first check after an optimizer step only takes a sample: the sample before it may be
        # older than that step.
        if calls > IDLE_CALLS and before is not None and _distance(before, self._idle_sample) > 0:
            self._has_warned_of_idling = True
            say(
                "the weights change, but the optimizer that attach was given takes no step(), so"
                " nothing is exchanged. Call attach without it: then each peer.step() counts"
            )

    def check_replaced(self) -> None:
        """Warn if a parameter was replaced by one that the optimizers do not have."""
        if self._optimizers is None:
            return
        earlier_ids = self._optimized_ids
        parameters = self._trained.parameters()
        optimized = weights_in(self._optimizers.with_wrappers)
        self._optimized_ids = {
            name: id(weight) for name, weight in parameters.items() if id(weight) in optimized
        }
        for name, earlier_id in earlier_ids.items():
            is_lost = (
                name in parameters
                and name not in self._optimized_ids
                and id(parameters[name]) != earlier_id
            )
            if is_lost and parameters[name].requires_grad:
                # The name begins with the index of its model, as in "0.head.weight". Leave that
                # out.
                say(
                    f"{name.partition('.')[2]} was replaced after attach. The new tensor is"
                    " exchanged, but the optimizer still trains the old one: make a new optimizer"
                )
                return


def has_undone_mixing(before: list[float], mixed: list[float], now: list[float]) -> bool:
    """Check whether a step has taken the weights back to where they were before the mixing: they
    are `now` ten times nearer to `before` than to `mixed`.
    """
    if _distance(before, mixed) <= MIN_MIXED_FRACTION * max(map(abs, mixed), default=0.0):
        return False
    return 10 * _distance(now, before) < _distance(now, mixed)


def _distance(a: list[float], b: list[float]) -> float:
    return max((abs(x - y) for x, y in zip(a, b, strict=True)), default=0.0)
