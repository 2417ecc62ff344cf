"""Shows one fragment of a streamed model (`learner.job.streaming`) to the arithmetic of a round.

The values are in the segment `fragment`, where the script hands them over. The large tensors of the
state are parts of the whole model's. So a checkpoint or a joint state looks the same with any
number of fragments, and that number may change between two turns.

Rules kept here:
- each fragment has its own damping and gains. The whole model has the damping of the last one;
- the whole model has only one beta. So a fragment multiplies its momentum by its beta, and the
  whole beta is 1. The reference keeps its bits, and the momentum is the script's lookahead.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import accumulate, pairwise

import torch
from torch import Tensor

from learner.algorithms.scaffold_state import OwnState
from learner.algorithms.views import ModelView
from learner.job.streaming import Fragment
from learner.model.fragments import Ranges, put
from learner.script.legs import ranges_of
from learner.script.shared_model import SharedModel
from learner.training.local_training import CORRECTION_DTYPE, Correction


class FragmentView(ModelView):
    """A fragment's weights, followed by its buffers."""

    def __init__(self, whole: ModelView, memory: SharedModel, fragment: Fragment) -> None:
        self.in_model = ranges_of(memory.layout, fragment)
        """Where its weights and its buffers are in the whole model."""
        weights, buffers = self.in_model
        spans = pairwise(accumulate(whole.tensor_sizes, initial=0))
        sizes = [min(stop, weights.stop) - max(start, weights.start) for start, stop in spans]
        self.tensors = [number for number, size in enumerate(sizes) if size > 0]
        """Which of the whole model's tensors have weights in it."""
        weight_count = weights.stop - weights.start
        count = weight_count + buffers.stop - buffers.start
        super().__init__(
            whole.settings,
            [sizes[number] for number in self.tensors],
            weight_ranges=(slice(0, weight_count),),
            buffer_ranges=(slice(weight_count, count),) if count > weight_count else (),
        )
        self.memory = memory.fragment(weight_count, count)
        self.own = OwnState(damping=whole.own.damping, step_factor=whole.own.step_factor)
        self._whole = whole
        self._mean_tracker: Tensor | None = None

    @property
    def x(self) -> Tensor:
        return self.memory.values

    def put(self, x: Tensor, ranges: Ranges) -> None:
        put(self.x, ranges, x)

    def correction_buffers(self) -> Correction:
        """The script reads the lookahead from the whole model's memory, so the second tensor only
        serves the mixing, which keeps the mean tracker there."""
        if self._mean_tracker is None:
            self._mean_tracker = torch.empty(1, self.weight_count, dtype=CORRECTION_DTYPE)
        return Correction(self.memory.correction, self._mean_tracker)

    def load_weights(self, model: Tensor) -> None:
        """Copy the weights from a whole model, [1, d]."""
        self.x[:, : self.weight_count] = model[:, self.in_model[0]]

    def load_buffers(self, model: Tensor) -> None:
        """Copy the buffers from a whole model, [1, d]."""
        self.x[:, self.weight_count :] = model[:, self.in_model[1]]

    def refresh(self) -> None:
        """View the whole model's tensors as they are now."""
        whole = self._whole
        weights = self.in_model[0]
        self.shared = whole.shared.part(weights)
        correction, remainder = (
            None if tensor is None else tensor[:, weights]
            for tensor in (whole.own.correction, whole.own.remainder)
        )
        self.own = replace(self.own, correction=correction, remainder=remainder, capped=None)

    def share_damping(self) -> None:
        """Give the whole model this fragment's damping, which the daemon announces."""
        own = self.own
        self._whole.own = replace(
            self._whole.own, damping=own.damping, step_factor=own.step_factor, norm=None
        )

    def complete_entry(self) -> None:
        """Bring the whole model up to date with what an entry has not changed in place."""
        whole = self._whole
        if self.shared.momentum is not None:
            self.shared.write_lookahead(self.shared.momentum)
        whole.own = replace(whole.own, round=self.own.round)
        self.share_damping()
        whole.x[:, self.in_model[1]] = self.x[:, self.weight_count :]
        self._mean_tracker = None
