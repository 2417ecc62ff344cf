"""Changes the built-in trainer over to fixed BatchNorm statistics.

`gossipd.script.optimization.batch_norm` has the reasons and the arithmetic.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor, nn

from gossipd.script.optimization import batch_norm
from learner.training.local_training import State


class JointStatistics:
    """The BatchNorm layers of one `Trainer`."""

    def __init__(self, layers: Sequence[nn.Module], sizes: Sequence[int]) -> None:
        """`sizes` are those of all peers' buffers."""
        self.layers = layers
        self._sizes = sizes
        self.offset_round = 0  # as in `LocalTraining`
        self.limit = batch_norm.GradientLimit()
        self._offset = batch_norm.Offset()
        self._own: Tensor | None = None  # the buffers after this peer's last step

    def after_step(self, buffers: Tensor) -> None:
        if self.layers and not self.offset_round:
            self._own = buffers.clone()

    def after_mixing(self, buffers: Tensor, next_round: int) -> None:
        if self._own is not None:
            self._offset.add(buffers - self._own.to(buffers.device))
            self._own = None
            self.offset_round = next_round if self._offset.is_lasting(self._sizes) else 0

    def state(self, offset_round: int) -> State:
        tensors = {
            "limit": self.limit.state,
            "offset": self._offset.state,
            "own": self._own,
            "round": torch.tensor(offset_round) if offset_round else None,
        }
        return {name: tensor for name, tensor in tensors.items() if tensor is not None}

    def restore(self, state: State) -> None:
        self.limit.state = state.get("limit")
        self._offset.state = state.get("offset")
        self._own = state.get("own")
        self.offset_round = int(state.get("round", 0))
