"""Trains BatchNorm layers with the statistics with which the joint model is scored.

An owner normalizes by its own batches, while the joint model has the mean of all owners' running
statistics. If the owners' data differ, that model is a function that nobody has trained. So from
the middle of a run, the layers use the mean, which then stays *fixed* (Zhong et al., 2023, "Making
Batch Normalization Great in Federated Deep Learning").

Without batch statistics, nothing holds the activations' scale, and a learning rate that was safe
may diverge. So `GradientLimit` keeps the gradients near the norm that they had before. Deep
networks still learn worse, so the statistics are fixed only if `Offset` finds that owners differ.

Rules kept here:
- a fixed layer is in evaluation mode, whatever `train` is called with. PyTorch's class is patched
  for that, and not the layer, so that copies and pickles of a model are plain ones;
- a model whose script keeps all its layers in evaluation mode trains as it would without this.
"""

from __future__ import annotations

import functools
import math
import weakref
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor

MAX_RATIO = 1.5  # of a gradient's norm to the typical one
MEMORY_STEPS = 100  # the typical norm is a geometric mean over about this many steps
# An offset lasts if a tensor's n moves agree by MIN_AGREEMENT + CHANCE / n, on a scale from 0 to 1.
# With equal data, the highest of a network's tensors reaches about CHANCE / n. With other classes
# or scanners, the most distant owner has 0.7 to 1.
MIN_AGREEMENT = 0.3
CHANCE = 2.5

# The fixed layers, each with the mode that was last asked of it.
_asked_modes: weakref.WeakKeyDictionary[Any, bool] = weakref.WeakKeyDictionary()


def batch_norms(modules: Iterable[Any], averaged: Iterable[Tensor]) -> list[Any]:
    """List the BatchNorm layers whose running statistics are among the `averaged` tensors."""
    from torch.nn.modules.batchnorm import _BatchNorm

    ids = set(map(id, averaged))
    layers = (layer for module in modules for layer in module.modules())
    return [
        layer for layer in layers if isinstance(layer, _BatchNorm) and id(layer.running_var) in ids
    ]


def fix(layers: Iterable[Any]) -> None:
    """Let the layers normalize by their running statistics, until `release`."""
    for layer in layers:
        if layer.training or layer not in _asked_modes:
            _patch_class()
            _asked_modes[layer] = layer.training
            layer.training = False


def release(layers: Iterable[Any]) -> None:
    """Give each layer the mode that was last asked of it."""
    for layer in layers:
        layer.training = _asked_modes.pop(layer, layer.training)


def is_asked_to_train(layer: Any) -> bool:
    """Whether the layer would use its batch's statistics if it were not fixed."""
    return bool(layer.training or _asked_modes.get(layer))


@functools.cache
def _patch_class() -> None:
    from torch.nn.modules.batchnorm import _BatchNorm

    train = _BatchNorm.train
    reset = _BatchNorm.reset_running_stats

    def train_unless_fixed(layer: Any, mode: bool = True) -> Any:
        train(layer, mode)  # timm's layers have children, which follow the mode
        if layer in _asked_modes:
            _asked_modes[layer] = mode
            layer.training = False
        return layer

    def release_and_reset(layer: Any) -> None:
        release([layer])  # the caller estimates the statistics anew, as `update_bn` does
        reset(layer)

    _BatchNorm.train = train_unless_fixed  # type: ignore[method-assign, assignment]
    _BatchNorm.reset_running_stats = release_and_reset  # type: ignore[method-assign, assignment]


class GradientLimit:
    """Follows the typical norm of one optimizer's gradients, without waiting for their device."""

    def __init__(self) -> None:
        # The logarithm of the typical norm, and the number of steps in it. None before the first.
        self.state: Tensor | None = None

    def factor(self, norm: Tensor, *, limits: bool) -> Tensor:
        """Take in a step's norm. Returns the factor for its gradients, which is 1 unless `limits`.
        A norm that is zero or not finite does not count."""
        import torch

        log_norm = norm.float().log()
        state = log_norm.new_zeros(2) if self.state is None else self.state.to(norm.device)
        log_typical, steps = state
        counts = log_norm.isfinite()
        excess = (log_norm - log_typical).where(counts, 0.0)
        cut = (excess - math.log(MAX_RATIO)).relu() * (steps > 0) * limits
        steps = (steps + counts).clamp(max=MEMORY_STEPS)
        self.state = torch.stack([log_typical + (excess - cut) / steps.clamp(min=1), steps])
        return torch.exp(-cut)


class Offset:
    """Finds whether an owner's running statistics lie beside the joint ones by more than chance.

    An exchange moves each statistic from the owner's value to the joint one. How far says little,
    because the owners' weights drift apart with equal data too. But then the direction is a coin
    toss, while other data give the same direction again and again. So this counts how often two
    moves of one statistic agree.
    """

    def __init__(self) -> None:
        # [2, statistics]: the sum of each one's directions, and the number of its moves.
        self.state: Tensor | None = None

    def add(self, moves: Tensor) -> None:
        """Take in how an exchange has changed the statistics, without waiting for their device."""
        import torch

        directions = moves.flatten().sign().float()
        added = torch.stack([directions, directions.abs()])
        if self.state is not None and self.state.shape == added.shape:
            added += self.state.to(added.device)
        self.state = added

    def is_lasting(self, sizes: Sequence[int]) -> bool:
        """Check each of the tensors, which have these sizes: another scanner shows only in the
        first layer, because that normalizes it away."""
        import torch

        if self.state is None:
            return False
        sums, moves = self.state
        lengths = _on_device(tuple(sizes), sums.device)
        tensor_of = torch.repeat_interleave(lengths, output_size=len(sums))
        # The ordered pairs of moves that agree, less those that differ; all pairs; and the moves.
        counts = torch.stack([sums.square() - moves, moves * (moves - 1), moves])
        agreeing, pairs, moves = counts.new_zeros(3, len(sizes)).index_add_(1, tensor_of, counts)
        return bool((agreeing > pairs * (MIN_AGREEMENT + CHANCE * lengths / moves)).any())


@functools.lru_cache(maxsize=8)
def _on_device(sizes: tuple[int, ...], device: Any) -> Tensor:
    """An upload would make the steps wait."""
    import torch

    return torch.tensor(sizes, device=device)
