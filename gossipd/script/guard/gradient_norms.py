"""Measures the norms of a script's gradients, by which the guard judges steps without a loss.

Rules kept here:
- the gradients are the script's own: after unscaling and clipping, and before `scaffold`'s
  correction. They are only read;
- a step starts a few kernels for each device and dtype, and does not wait for them;
- of several optimizers, devices or calls of a closure, the largest norm counts.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.gradient_hooks import GradientHooks
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.hooks.step_hooks import runs_hooks
from gossipd.script.model.tensors import local_shard
from gossipd.script.subclasses import plain

if TYPE_CHECKING:
    from torch import Tensor


class GradientNorms:
    """The squared norms of this process's gradients."""

    def __init__(self) -> None:
        self.is_on = False
        """Whether steps are measured."""
        self._optimizers: Optimizers | None = None
        self._hooks: GradientHooks | None = None
        self._largest: dict[Any, Tensor] = {}  # since `take`, by device

    @property
    def can_measure(self) -> bool:
        """Whether the script has an optimizer that shows its gradients."""
        return self._optimizers is not None and any(map(runs_hooks, self._optimizers.all))

    def follow(self, optimizers: Optimizers, *, stepping: Any = None) -> None:
        """Measure the steps of these optimizers. `stepping` is an optimizer whose step has just
        begun; that step is measured too.
        """
        self._optimizers = optimizers
        self._hooks = GradientHooks(optimizers, self._measure)
        if stepping is not None:
            self._hooks.before_step(stepping)

    def take(self) -> list[Tensor]:
        """Return the largest squared norm on each device since the last call, as tensors that are
        still on their devices. −inf means that GradScaler has skipped all those steps.
        """
        largest = list(self._largest.values())
        self._largest.clear()
        return largest

    def _measure(self, optimizer: Any) -> None:
        import torch

        if not self.is_on:
            return
        # LBFGS computes gradients several times in one step. Only the first is at the real weights;
        # the later ones are at trial points.
        if self._largest and "line_search_fn" in optimizer.defaults:
            return
        for (device, dtype), gradients in _gradients(optimizer).items():
            # In float16, the norm of finite values can overflow.
            wider = torch.float32 if dtype == torch.float16 else None
            norms = torch._foreach_norm(gradients, 2, dtype=wider)  # noqa: SLF001
            norm = torch.linalg.vector_norm(torch.stack(norms).float())
            # A fused optimizer gets gradients that are still scaled. GradScaler sets its attributes
            # `grad_scale` (None after `unscale_`) and `found_inf` (above 0 for a skipped step).
            if (scale := getattr(optimizer, "grad_scale", None)) is not None:
                norm = norm / scale.to(device)
            square = norm.square()
            if (found_inf := getattr(optimizer, "found_inf", None)) is not None:
                square = torch.where(found_inf.to(device) > 0, -math.inf, square)
            if device in self._largest:
                square = torch.maximum(square, self._largest[device])
            self._largest[device] = square


def _gradients(optimizer: Any) -> dict[tuple[Any, Any], list[Tensor]]:
    """Group this process's gradients by device and dtype, as the fast foreach kernels need."""
    import torch

    groups: dict[tuple[Any, Any], list[Tensor]] = {}
    for weight in (weight for group in optimizer.param_groups for weight in group["params"]):
        if (gradient := weight.grad) is None:
            continue
        if type(gradient) is not torch.Tensor or gradient.requires_grad:
            gradient = plain(local_shard(gradient))
        if gradient.is_sparse:  # `values` needs `coalesce`, which waits for the device
            gradient = gradient._values()  # noqa: SLF001
        elif gradient.layout != torch.strided:
            gradient = gradient.values()
        groups.setdefault((gradient.device, gradient.dtype), []).append(gradient)
    return groups
