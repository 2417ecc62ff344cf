"""Repairs BatchNorm's running statistics after a batch with an extreme value.

A layer normalises each training batch by itself, so the training loss stays as it was. But its
running variance, which evaluations use, is spoilt for hundreds of steps.

If a layer's running variance, summed over its channels, rises to more than JUMP times its last good
value, the statistics are suspected. The next step shows the variance of the next batch. If that is
as small as before, the statistics are wrong, and their last good values are restored. No update of
the weights is discarded.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from gossipd.script.guard.evidence import JUMP
from gossipd.script.model.buckets import clones, norms
from gossipd.script.model.tensors import local_shard
from gossipd.script.processes.ranks import Ranks

if TYPE_CHECKING:
    from torch import Tensor


class RunningStatistics:
    """Watches the statistics of some modules. Their current values count as good."""

    def __init__(self, modules: Iterable[Any], ranks: Ranks) -> None:
        self._layers = [
            layer
            for module in modules
            for layer in module.modules()
            if getattr(layer, "running_var", None) is not None
        ]
        self._ranks = ranks
        # The layers' variances after a jump; empty without a suspicion.
        self._suspected: list[float] = []
        self._keep(self._variances())

    @property
    def is_suspected(self) -> bool:
        """Whether another step has to show if the statistics are right."""
        return bool(self._suspected)

    def check(self) -> bool:
        """Check after a step, in all processes. Returns whether the statistics were put back."""
        variances = self._variances()
        suspected = self._suspected
        self._suspected = []
        if not suspected:  # look for a new jump
            if any(
                current > JUMP * good for current, good in zip(variances, self._good, strict=True)
            ):
                self._suspected = variances
            return False
        # The last step had a jump. If this step's batch confirms it, the new values count as good.
        if not any(map(_is_refuted, self._layers, self._good, suspected, variances)):
            self._keep(variances)
            return False
        for tensor, copy in zip(running_statistics(self._layers), self._copies, strict=True):
            local_shard(tensor).copy_(copy)
        return True

    def drop_suspicion(self) -> None:
        """Drop a suspicion. Only the step right after the jump can decide it, so call this if
        `check` will miss that step."""
        self._suspected = []

    def _keep(self, variances: list[float]) -> None:
        self._good = variances
        self._copies = clones([local_shard(tensor) for tensor in running_statistics(self._layers)])

    def _variances(self) -> list[float]:
        """Return each layer's variance; with torch.distributed, the largest of all processes."""
        sums = norms([local_shard(layer.running_var) for layer in self._layers], 1)
        return self._ranks.largest(sums) if sums else []


def _is_refuted(layer: Any, good: float, suspected: float, current: float) -> bool:
    """Check whether the last batch disproves a layer's jump: on a logarithmic scale, the batch's
    variance is nearer to the `good` running variance than to the `suspected` value. `current` is
    the running variance after that batch.
    """
    if suspected <= JUMP * good:
        return False
    momentum = getattr(layer, "momentum", None)
    if not momentum:  # a plain mean of all batches
        momentum = 1 / max(1, int(getattr(layer, "num_batches_tracked", 1)))
    # Solve BatchNorm's update for the batch: current = suspected + momentum·(batch − suspected).
    batch_variance = max(0.0, suspected + (current - suspected) / momentum)
    return bool(batch_variance * batch_variance < suspected * good)


def running_statistics(modules: Iterable[Any]) -> list[Tensor]:
    """List the means and variances that the modules' normalisation layers keep."""
    return [
        buffer
        for module in modules
        for name, buffer in module.named_buffers()
        if name.endswith(("running_mean", "running_var"))
    ]
