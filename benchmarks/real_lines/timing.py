"""Pad a script's steps with sleep, time them, and keep snapshots of its model.

gossipd works in hooks of the optimizer. That time is not part of a step, and the sleep does not
hide it. All processes read the same monotonic clock.
"""

from __future__ import annotations

import pickle
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from torch import Tensor, nn
from torch.optim.optimizer import register_optimizer_step_pre_hook

from benchmarks.quality.tasks import Script
from benchmarks.real_lines.tasks import weights_of


@dataclass(slots=True)
class Trace:
    """What a process hands to the benchmark. The last snapshot is the final model."""

    first_step_at: float = 0.0
    ended_at: float = 0.0
    steps: int = 0
    steps_s: float = 0.0
    snapshots: list[tuple[float, list[Tensor]]] = field(default_factory=list)

    def take_snapshot(self, model: nn.Module) -> None:
        """Keep a copy of the model, with the time."""
        self.snapshots.append((time.monotonic(), [tensor.clone() for tensor in weights_of(model)]))

    def write(self, file: Path) -> None:
        """Store it for `read`."""
        file.write_bytes(pickle.dumps(self))

    @staticmethod
    def read(file: Path) -> Trace:
        """Read what a process of this benchmark has written."""
        trace: Trace = pickle.loads(file.read_bytes())
        return trace


class PaddedSteps:
    """Takes a script's steps, each in at least `step_s`. Create it before `attach`, so that its
    hooks enclose those of gossipd."""

    def __init__(self, script: Script, trace: Trace, *, step_s: float) -> None:
        self._script = script
        self._trace = trace
        self._step_s = step_s
        self._began_at = 0.0  # of the step, moved on by the time in gossipd's hooks
        self._paused_at = 0.0
        self._hooks = ExitStack()  # those of the current step
        register_optimizer_step_pre_hook(self._pause)  # global hooks run first
        script.optimizer.register_step_post_hook(self._pad)

    def step(self) -> Tensor:
        """Take one step. Returns its loss."""
        self._began_at = time.monotonic()
        if not self._trace.steps:
            self._trace.first_step_at = self._began_at
        with self._hooks:
            self._hooks.enter_context(register_optimizer_step_pre_hook(self._add_last_hook))
            return self._script.step()

    def _add_last_hook(self, *_: object) -> None:
        """In each step, gossipd's global hook moves its other hooks to the end. This runs later."""
        self._hooks.enter_context(self._script.optimizer.register_step_pre_hook(self._resume))

    def _pause(self, *_: object) -> None:
        self._paused_at = time.monotonic()

    def _resume(self, *_: object) -> None:
        self._began_at += time.monotonic() - self._paused_at

    def _pad(self, *_: object) -> None:
        time.sleep(max(0.0, self._began_at + self._step_s - time.monotonic()))
        self._trace.steps += 1
        self._trace.steps_s += time.monotonic() - self._began_at
