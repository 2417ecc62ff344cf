"""Figures on held-out records other than loss and accuracy, which the task itself computes.

A metric is one function in this file:

    @metric("value", larger_is_better=False)
    def largest_error(outputs: Tensor, y: Tensor) -> float:
        return float((outputs - y).abs().max())

It gets the outputs (float32 [n, k]) and targets of all held-out records at once, on the CPU, so it
need not be a mean over records. It returns NaN if it does not apply to them, and is then left out.
Its value appears under its name in `Evaluation.figures`. Status, report, Prometheus, exported files
and `training.best_by` take it from there.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from gossipd.tasks import Task, task_named

if TYPE_CHECKING:
    from torch import Tensor

Compute = Callable[["Tensor", "Tensor"], float]


class Metric(NamedTuple):
    """A function of outputs and targets, and the names of the tasks that it is for."""

    compute: Compute
    tasks: tuple[str, ...]
    larger_is_better: bool


METRICS: dict[str, Metric] = {}


def metric(*tasks: str, larger_is_better: bool) -> Callable[[Compute], Compute]:
    """Make a function a metric of these tasks. Raises ValueError for an unknown task, and for a
    name that another figure has."""
    names = tuple(task_named(name).name for name in tasks)

    def add(compute: Compute) -> Compute:
        if compute.__name__ in (*METRICS, "accuracy", "loss", "records"):
            raise ValueError(f"there is a figure called {compute.__name__} already")
        METRICS[compute.__name__] = Metric(compute, names, larger_is_better)
        return compute

    return add


def metrics_of(task: Task) -> dict[str, Metric]:
    """The task's metrics by name."""
    return {name: one for name, one in METRICS.items() if task.name in one.tasks}


def measure(task: Task, outputs: Tensor, y: Tensor) -> dict[str, float]:
    """The finite values of the task's metrics."""
    found = {name: float(one.compute(outputs, y)) for name, one in metrics_of(task).items()}
    return {name: value for name, value in found.items() if math.isfinite(value)}


def is_larger_better(name: str) -> bool:
    """The direction of a figure. Larger is better for accuracy and for a script's own figures."""
    return METRICS[name].larger_is_better if name in METRICS else name != "loss"
