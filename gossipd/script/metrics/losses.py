"""Collects the losses and metrics that a script gives to `peer.step` and `peer.report` in a turn.

Rules kept here:
- a tensor is only added to a sum and is not read, so that no step has to wait for the GPU;
- a script's own tensor is never kept: CUDA graphs overwrite it in the next step;
- sums have at least the precision of float32: in bfloat16, 256 + 1 is 256;
- a dictionary of losses, as detection models return it, counts as the sum of its values. Each value
  is also shown under its own name.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

TOTAL = ""  # the name under which the whole loss is summed


class Losses:
    """Sums the losses over two periods: the turn, which `take` ends, and the step, which
    `take_step` ends. A step has several losses if it accumulates gradients."""

    def __init__(self) -> None:
        self._sums: dict[str, Any] = {}  # by the loss's name, or TOTAL
        self._count = 0  # the turn's calls of `add`
        self._first: Any = None  # the turn's first loss
        self._step_sum: Any = 0.0
        self._step_count = 0

    def add(self, loss: Any) -> None:
        """Add a loss to both periods. Raises TypeError for anything but a number, a tensor with one
        value, or a dictionary of these.
        """
        if not isinstance(loss, Mapping):
            self._add(TOTAL, _as_scalar(loss))
        elif loss:
            values = {str(name): _as_scalar(value) for name, value in loss.items()}
            total = sum(values.values())
            for name, value in [(TOTAL, total), *values.items()]:
                self._add(name, value)
        if not self._count:
            self._first = self._sums.get(TOTAL)
        self._count += 1

    def take_step(self) -> Any:
        """Return the step's mean loss, or None without a loss. It may still be on its device."""
        total = self._step_sum
        count = self._step_count
        self._step_sum = 0.0
        self._step_count = 0
        if not count:
            return None
        return total if count == 1 else total / count

    def is_finite(self) -> bool:
        """Whether all of the turn's losses are finite. Waits for the device."""
        return math.isfinite(float(self._sums.get(TOTAL, 0.0)))

    def first(self) -> float | None:
        """Return the turn's first loss, if it has one."""
        return float(self._first) if self._count and self._first is not None else None

    def take(self) -> tuple[float | None, dict[str, float]]:
        """Return the turn's mean loss, or None without a loss, and the mean of each named loss."""
        means = {name: float(total) / self._count for name, total in self._sums.items()}
        self._sums = {}
        self._count = 0
        return means.pop(TOTAL, None), means

    def _add(self, name: str, value: Any) -> None:
        self._sums[name] = self._sums.get(name, 0.0) + value
        if name == TOTAL:
            self._step_sum = self._step_sum + value
            self._step_count += 1


class ReportedMetrics:
    """The last value of each metric."""

    def __init__(self) -> None:
        self._values: dict[str, Any] = {}

    def add(self, metrics: Mapping[str, Any]) -> None:
        """Store the metrics. Raises TypeError or ValueError unless each value is a number or a
        tensor with one value.
        """
        for name, value in metrics.items():
            shape = getattr(value, "shape", None)
            is_array = shape is not None and all(size == 1 for size in shape)
            # Adding 0.0 copies the script's tensor.
            self._values[name] = 0.0 + _as_scalar(value) if is_array else float(value)

    def take(self) -> dict[str, float]:
        """The metrics since the last call."""
        values = self._values
        self._values = {}
        return {name: float(value) for name, value in values.items()}


def is_on_host(loss: Any) -> bool:
    """Check whether a loss of `Losses` can be read without waiting for a device."""
    return isinstance(loss, float) or bool(getattr(loss, "is_cpu", False))


def _as_scalar(loss: Any) -> Any:
    """Return a number, or a detached scalar of the loss's framework with at least 32 bits."""
    if isinstance(loss, float | int):
        return loss
    if hasattr(loss, "detach") and not loss.ndim:  # a torch scalar: the usual case comes first
        return loss.detach() if loss.dtype.itemsize >= 4 else loss.detach().float()
    shape = getattr(loss, "shape", ())
    if not hasattr(loss, "__float__") or any(size != 1 for size in shape):
        description = type(loss).__name__
        if shape:
            description += f" with the shape {list(shape)}"
        raise TypeError(
            "peer.step takes as its loss a number, a tensor with one value, or a dictionary of"
            f" these, not {description}"
        )
    if hasattr(loss, "detach"):
        return _as_scalar(loss.reshape(()))
    # Read numpy's values and unknown types at once. Arrays of JAX and MLX stay on their device.
    if type(loss).__module__ == "numpy" or not hasattr(loss, "__array_namespace__"):
        return float(loss.reshape(()) if shape else loss)
    return loss.reshape(()).astype(loss.__array_namespace__().float32)
