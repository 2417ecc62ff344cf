"""What the arithmetic of a round works on: some exchanged values, and their state.

`scaffold_rule` and `joint` know neither an algorithm nor a trainer. They get a `ModelView`, which
shows either all exchanged values or one fragment (`learner.exchange.sliced.fragment_view`).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from itertools import accumulate
from typing import cast

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm
from learner.algorithms.scaffold_state import OwnState, SharedState
from learner.job.settings import Job
from learner.model.fragments import Ranges, take_to_cpu
from learner.training.local_training import Correction, CorrectsGradients


class ModelView(ABC):
    """The values of n peers' models. Only `put` may change them."""

    shared: SharedState
    own: OwnState

    def __init__(
        self,
        settings: Job,
        tensor_sizes: Sequence[int],
        *,
        weight_ranges: Ranges,
        buffer_ranges: Ranges,
    ) -> None:
        """The ranges are those of `x`. `tensor_sizes` divides the weights."""
        self.settings = settings
        self.tensor_sizes = list(tensor_sizes)
        self.weight_ranges = weight_ranges
        self.buffer_ranges = buffer_ranges
        self.ranges = weight_ranges + buffer_ranges
        self.weight_count = sum(tensor_sizes)
        self.buffer_count = sum(part.stop - part.start for part in buffer_ranges)

    @property
    @abstractmethod
    def x(self) -> Tensor:
        """The values after a turn, float32 [n, …], which the mixing replaces."""

    @abstractmethod
    def put(self, x: Tensor, ranges: Ranges) -> None:
        """Replace some ranges of the values."""

    @abstractmethod
    def correction_buffers(self) -> Correction:
        """As in `CorrectsGradients`."""

    @property
    def start(self) -> Tensor:
        """`SharedState.start`, during a turn or with a joint model."""
        start = self.shared.start
        assert start is not None
        return start

    def read_buffers(self) -> Tensor:
        """Copy the buffers to the CPU, float32 [n, `buffer_count`]."""
        if not self.buffer_ranges:
            return torch.empty(len(self.x), 0)
        return take_to_cpu(self.x, self.buffer_ranges)


class WholeView(ModelView):
    """All values that an algorithm exchanges. Their state is in its `memory`."""

    def __init__(self, algorithm: Algorithm) -> None:
        self.algorithm = algorithm
        layout = algorithm.trainer.layout
        ranges = algorithm.exchanged_ranges
        sizes = [entry.values for entry in layout.entries[: layout.parameters] if entry.values]
        # The exchanged ranges consist of whole tensors, so test only where a tensor ends.
        exchanged_sizes = [
            size
            for size, end in zip(sizes, accumulate(sizes), strict=True)
            if any(part.start < end <= part.stop for part in ranges)
        ]
        super().__init__(
            algorithm.settings,
            exchanged_sizes,
            weight_ranges=tuple(part for part in ranges if part.start < layout.trained),
            buffer_ranges=tuple(part for part in ranges if part.start >= layout.trained),
        )

    @property
    def x(self) -> Tensor:
        return self.algorithm.trainer.x

    def put(self, x: Tensor, ranges: Ranges) -> None:
        self.algorithm.trainer.put(x, ranges)

    @property
    def corrector(self) -> CorrectsGradients:
        """The trainer of a job with `scaffold`."""
        return cast("CorrectsGradients", self.algorithm.trainer)

    def correction_buffers(self) -> Correction:
        return self.corrector.correction_buffers()

    @property
    def shared(self) -> SharedState:
        return SharedState.of(self.algorithm.memory)

    @shared.setter
    def shared(self, state: SharedState) -> None:
        self.algorithm.memory = state.into(self.algorithm.memory)

    @property
    def own(self) -> OwnState:
        return OwnState.of(self.algorithm.memory)

    @own.setter
    def own(self, state: OwnState) -> None:
        self.algorithm.memory = state.into(self.algorithm.memory)
