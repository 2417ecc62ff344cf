"""Shows one fragment of a script's model to an algorithm, as if it were a whole model.

While a run streams (`learner.job.streaming`), the trainer's `x` is the joint model, and the script
keeps its own weights. Of those, only the fragment in flight is shared, in the segment `fragment`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate, pairwise

import torch
from torch import Tensor

from learner.job.streaming import Fragment
from learner.model.fragments import Ranges, put
from learner.model.vector import Entry, Layout
from learner.script.shared_model import SharedModel
from learner.training.local_training import CORRECTION_DTYPE, Correction, EditResult


def ranges_of(layout: Layout, fragment: Fragment) -> tuple[slice, slice]:
    """Return where a fragment's weights and buffers are in the vector. Its weights may begin and
    end within a tensor. A buffer belongs to the fragment in whose share it begins."""
    sizes = [entry.values for entry in layout.entries[layout.parameters :]]
    starts = list(accumulate(sizes, initial=0))
    share = fragment.part(starts[-1])
    first, stop = (next(at for at in starts if at >= end) for end in (share.start, share.stop))
    return fragment.part(layout.trained), slice(layout.trained + first, layout.trained + stop)


class FragmentTrainer:
    """Has those parts of `LocalTraining` and `CorrectsGradients` that a joint round uses. It takes
    no steps: the caller puts their result into `x` and `gradient`."""

    steps_left = 0

    def __init__(self, memory: SharedModel, fragment: Fragment) -> None:
        self.ranges = ranges_of(memory.layout, fragment)
        weights, buffers = self.ranges
        entries = memory.layout.entries
        spans = pairwise(accumulate((entry.values for entry in entries), initial=0))
        sizes = [
            min(stop, weights.stop) - max(start, weights.start)
            for start, stop in spans
            if stop > start
        ]
        self.tensors = [number for number, size in enumerate(sizes) if size > 0]
        """Which of the model's tensors with values have weights in this fragment."""
        shapes = [*(sizes[number] for number in self.tensors), buffers.stop - buffers.start]
        self.layout = Layout(
            tuple(Entry("", (size,), "float32") for size in shapes), parameters=len(self.tensors)
        )
        self._memory = memory.fragment(self.layout.trained, self.layout.dimension)
        self.x = self._memory.values
        self.gradient: Tensor | None = None
        """The mean gradient of the steps since the fragment last left."""
        self.may_edit = False  # false for weights that must arrive as they are
        self._mean_tracker: Tensor | None = None

    def __len__(self) -> int:
        return 1

    @property
    def written_gradient(self) -> Tensor:
        """Where the script writes the mean gradient."""
        return self._memory.gradient

    def load(self, *, weights: Tensor | None = None, buffers: Tensor | None = None) -> None:
        """Copy this fragment's weights or buffers from whole models, [1, d]."""
        count = self.layout.trained
        if weights is not None:
            self.x[:, :count] = weights[:, self.ranges[0]]
        if buffers is not None:
            self.x[:, count:] = buffers[:, self.ranges[1]]

    def store_buffers(self, model: Tensor) -> None:
        """Copy the buffers to a whole model, and free what only the mixing has needed."""
        model[:, self.ranges[1]] = self.x[:, self.layout.trained :]
        self._mean_tracker = None

    def run(self, steps: int) -> None:
        """The steps are taken already."""

    def put(self, x: Tensor, ranges: Ranges) -> None:
        put(self.x, ranges, x)

    def correction_buffers(self) -> Correction:
        """The script reads the lookahead from the whole model's memory, so the second tensor only
        serves the mixing, which keeps the mean tracker there."""
        if self._mean_tracker is None:
            self._mean_tracker = torch.empty(1, self.layout.trained, dtype=CORRECTION_DTYPE)
        return Correction(self._memory.correction, self._mean_tracker)

    def correct_by(self, correction: Correction | None) -> None:
        """The script has got the correction with the last result."""

    @contextmanager
    def editing_result(self, edit: EditResult | None) -> Iterator[None]:
        yield
        if edit is not None and self.may_edit:
            edit(self.gradient)

    def take_mean_gradient(self) -> Tensor | None:
        return self.gradient
