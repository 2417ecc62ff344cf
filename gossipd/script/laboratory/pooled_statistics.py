"""Lets BatchNorm normalize over all owners' batches, for the pooled baseline.

The layers' means and variances are averaged like the gradients, and so are the derivatives by
them. So the owners compute what one model computes on their joined batches.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

# Returns the owners' mean of a float64 vector, and their number; None if nothing is pooled now.
Average = Callable[[Tensor], tuple[Tensor, int] | None]


class _Mean(torch.autograd.Function):
    """Stands for the owners' `mean` of `own` in the graph."""

    @staticmethod
    def forward(context: Any, own: Tensor, mean: Tensor, average: Average) -> Tensor:
        context.average = average
        return mean

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor, None, None]:
        mean, _ = context.average(gradient.detach()) or (gradient.detach(), 1)
        # A gradient penalty differentiates this mean too.
        return _Mean.apply(gradient, mean, context.average), None, None  # type: ignore[no-untyped-call]


def pool_statistics(average: Average, personal: Container[int]) -> None:
    """Replace the function that all kinds of BatchNorm layers call, for good. It leaves out the
    layers whose statistics' ids are in `personal`."""
    original = functional.batch_norm

    def batch_norm(
        input: Tensor,
        running_mean: Tensor | None,
        running_var: Tensor | None,
        weight: Tensor | None = None,
        bias: Tensor | None = None,
        training: bool = False,
        momentum: float = 0.1,
        eps: float = 1e-5,
    ) -> Tensor:
        arguments = (input, running_mean, running_var, weight, bias, training, momentum, eps)
        if not training or id(running_var) in personal:
            return original(*arguments)
        channels = input.movedim(1, -1).to(torch.promote_types(input.dtype, torch.float32))
        variance, mean = torch.var_mean(channels, tuple(range(input.dim() - 1)), correction=0)
        own = torch.cat([mean.double(), variance + mean.double().square()])
        if (pooled := average(own.detach())) is None:
            return original(*arguments)
        moments, owners = pooled
        mean, square = _Mean.apply(own, moments, average).chunk(2)  # type: ignore[no-untyped-call]
        variance = (square - mean.square()).clamp(min=0)
        if running_mean is not None and running_var is not None:
            count = owners * input.numel() // len(mean)
            unbiased = variance * count / max(1, count - 1)
            running_mean.lerp_(mean.detach().to(running_mean), momentum)
            running_var.lerp_(unbiased.detach().to(running_var), momentum)
        scale = (variance + eps).rsqrt().to(channels) * (1 if weight is None else weight)
        output: Tensor = (channels - mean.to(channels)) * scale + (0 if bias is None else bias)
        return output.movedim(-1, 1).to(input.dtype)

    functional.batch_norm = batch_norm
    torch.compiler.set_stance("force_eager")  # a compiled graph cannot wait for the other owners
