"""Changes a script over to fixed BatchNorm statistics (`gossipd.script.optimization.batch_norm`).

The change comes with the first step of a round that the learner names, also within a turn. So it
does not depend on the plan, and a script that joins or restarts later finds the same rule.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from gossipd.script.correction.correctable import searches_line
from gossipd.script.hooks.gradient_hooks import GradientHooks
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.tensors import Ranges, dimension, local_shard
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.optimization import batch_norm
from gossipd.script.terminal import say

if TYPE_CHECKING:
    from torch import Tensor

FIXED = "from round {} on, BatchNorm uses the joint statistics (gossipd manual training)"
ENDS_EARLY = (
    "this script ends before round {}, from which BatchNorm would have trained with the joint"
    " statistics. If the owners' data differ, the model may be much worse for that: tell attach how"
    " many `steps` the script really takes"
)


class JointStatistics:
    """The BatchNorm layers of one script."""

    def __init__(self, trained: TrainedModel) -> None:
        self.has_training_layer = False
        """Whether the script has taken a step with one of them in training mode."""
        self._trained = trained
        self._layers: list[Any] = []
        self._changed: list[Any] = []  # those that were in training mode when they were fixed
        self._fixed_from = 0  # a round; 0 for never
        self._round = 0  # of the next step
        self._optimizers: Optimizers | None = None
        self._hooks: GradientHooks | None = None
        self._limits = weakref.WeakKeyDictionary[Any, batch_norm.GradientLimit]()  # by optimizer
        self._has_told = False
        self._offset = batch_norm.Offset()
        self._moved_sizes: list[int] = []  # of the tensors that have moved since `has_offset`
        self._has_offset = False

    @property
    def _is_fixed(self) -> bool:
        return 0 < self._fixed_from <= self._round

    def begin_turn(
        self, fixed_from: int, optimizers: Optimizers | None, *, exchanges_buffers: bool
    ) -> None:
        """Call this after the correction has begun its turn, so that the limit covers that too."""
        batch_norm.release(self._layers)
        self._fixed_from = fixed_from
        self._layers = []
        if exchanges_buffers and self._trained.modules:
            self._layers = batch_norm.batch_norms(self._trained.modules, self._trained.exchanged())
        is_limited = bool(fixed_from and self._layers)
        if is_limited and optimizers is not None and optimizers is not self._optimizers:
            self._optimizers = optimizers
            self._hooks = GradientHooks(optimizers, self._limit_gradients)

    def follow(self, round: int) -> None:
        """Prepare the layers for a step of this round."""
        self._round = round
        if not self._is_fixed:
            self._restore_modes()
            return
        self._changed = self._changed or [layer for layer in self._layers if layer.training]
        batch_norm.fix(self._layers)

    def _restore_modes(self) -> None:
        """Lightning restores a fixed layer's mode after a validation without calling `train`, so
        the layer would seem frozen by the script."""
        for layer in self._changed:
            layer.training = any(module.training for module in self._trained.modules)
        self._changed = []

    @contextmanager
    def mixing(self, changed: Ranges | None) -> Iterator[None]:
        """Watch how the block loads these ranges of the joint model; None replaces the model."""
        is_watched = bool(self._layers and changed) and not (self._is_fixed or self._has_offset)
        if not is_watched or not self._has_buffers(changed or ()):
            yield
            return
        own = _joined(self._running_statistics())
        yield
        self._offset.add(_joined(self._running_statistics()) - own)
        self._moved_sizes = [each.numel() for each in self._running_statistics()]

    def has_offset(self) -> bool:
        """Check whether the script's statistics lie beside the joint ones. This may wait for the
        device, so call it at the end of a turn."""
        if sizes := self._moved_sizes:
            self._moved_sizes = []
            self._has_offset = self._offset.is_lasting(sizes)
        return self._has_offset

    def _has_buffers(self, ranges: Ranges) -> bool:
        parameters = dimension(self._trained.weights.parameters)
        return any(stop > parameters for _, stop in ranges)

    def _running_statistics(self) -> list[Tensor]:
        pairs = ((layer.running_mean, layer.running_var) for layer in self._layers)
        return [local_shard(each) for pair in pairs for each in pair]

    def after_step(self) -> None:
        if not self.has_training_layer:
            self.has_training_layer = any(map(batch_norm.is_asked_to_train, self._layers))
        if self.has_training_layer and self._is_fixed and not self._has_told:
            self._has_told = True
            say(FIXED.format(self._fixed_from))

    def on_script_ended(self) -> None:
        if self.has_training_layer and self._round < self._fixed_from:
            say(ENDS_EARLY.format(self._fixed_from))

    def leave(self) -> None:
        """Give the layers back to the script."""
        self.begin_turn(0, None, exchanges_buffers=False)
        self._restore_modes()

    def _limit_gradients(self, optimizer: Any) -> None:
        """The round before the change only measures."""
        import torch

        is_near = 0 < self._fixed_from <= self._round + 1
        if not (is_near and self.has_training_layer) or searches_line(optimizer):
            return
        weights = (weight for group in optimizer.param_groups for weight in group["params"])
        gradients = [weight.grad for weight in weights if weight.grad is not None]
        if not (gradients := [each for each in gradients if each.layout == torch.strided]):
            return
        with torch.no_grad():
            norm = _total_norm(gradients)
            # A fused optimizer gets its gradients with GradScaler's scale.
            if (scale := getattr(optimizer, "grad_scale", None)) is not None:
                norm = norm / scale
            limit = self._limits.setdefault(optimizer, batch_norm.GradientLimit())
            factor = limit.factor(norm, limits=self._is_fixed)
            for device in {gradient.device for gradient in gradients}:
                shards = [local_shard(each) for each in gradients if each.device == device]
                torch._foreach_mul_(shards, factor.to(device))


def _joined(tensors: list[Tensor]) -> Tensor:
    import torch

    return torch.cat([each.to(tensors[0].device) for each in tensors])


def _total_norm(gradients: list[Tensor]) -> Tensor:
    """Compute the norm of plain and distributed tensors, which torch takes only apart."""
    import torch

    by_mesh: dict[Any, list[Tensor]] = {}
    for gradient in gradients:
        by_mesh.setdefault(getattr(gradient, "device_mesh", None), []).append(gradient)
    norms: list[Any] = [torch.nn.utils.get_total_norm(group) for group in by_mesh.values()]
    wholes = [norm.full_tensor() if hasattr(norm, "full_tensor") else norm for norm in norms]
    return wholes[0] if len(wholes) == 1 else torch.nn.utils.get_total_norm(wholes)
