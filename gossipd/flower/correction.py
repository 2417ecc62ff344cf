"""Correct the gradients of a Flower client whose `fit` builds its own model and optimizer.

Theory of operation. torch's hook for all optimizers shows the one that steps during `fit`. Each of
its weights is *matched* to the exchanged array that has its values before the first step, and
whose result has its values after the last one. The second test tells equal arrays apart, such as
biases of zeros. The early fit (`gossipd.flower.training`) finds the matches, and later fits are
corrected by `gossipd.script.correction` as any script is.

Rules kept here:
- a fit is corrected only if its optimizer starts from the matched arrays;
- its mean gradient is sent only if it returns the optimizer's weights unchanged. So the gradient
  never shows what a mod has hidden by clipping or noise;
- a fit that fails a test is only averaged, and the owner reads why.
"""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from gossipd.flower.clients import Result
from gossipd.flower.parameters import Array, Named
from gossipd.script.correctable import why_not_corrected
from gossipd.script.correction import GradientCorrection
from gossipd.script.optimizers import Optimizers
from gossipd.script.ranks import current_ranks
from gossipd.script.segments import Segments
from gossipd.script.step_hooks import listen_to_steps
from gossipd.script.terminal import say

if TYPE_CHECKING:
    from torch import Tensor

NO_EXAMPLES = "the client's first fit has had no examples"
NO_OPTIMIZER = "no optimizer of PyTorch takes a step in the client's process"
SEVERAL_OPTIMIZERS = "the client uses several optimizers"
IS_PRIVATE = "the client trains with Opacus, whose gradients are mostly noise"
OTHER_START = "the client's optimizer does not start from the arrays that it gets"
OTHER_RESULT = "the client does not return its optimizer's weights as they are"
AMBIGUOUS = "several arrays have the values of one weight, as with tied weights"


@dataclass
class _Steps:
    """What is known of a fit's optimizer. `candidates` has, for each of its `weights`, the
    positions of the arrays that it may be."""

    optimizer: Any
    weights: list[Tensor]
    candidates: list[list[int]]
    correction: GradientCorrection


class FitCorrection:
    """The `WholeTurnCorrection` of a client."""

    def __init__(self, *, why_off: str = "") -> None:
        """With a reason `why_off`, no fit is watched."""
        self.why_uncorrected = why_off or NO_EXAMPLES
        """Empty once the early fit has matched all weights. The learner tells the owner."""
        self._matches: list[int | None] | None = None  # by weight; None for one that never moves
        self._is_early = not why_off
        self._is_wanted = False  # by the learner, for this turn
        self._shared: Array | None = None  # correction and lookahead, bfloat16 as uint16 [2, all]
        self._mean: Array | None = None  # of the last fit's gradients, float32 [all]
        self._reasons: set[str] = set()
        # Within a fit:
        self._start: list[Array] | None = None
        self._steps: _Steps | None = None
        self._obstacle = ""

    def begin_turn(self, shared: memoryview | None, *, in_place: Segments | None = None) -> None:
        """See `GradientCorrection`. The correction is copied, so `in_place` is not used."""
        self._is_wanted = True
        self._shared = (
            None if shared is None else np.frombuffer(shared, np.uint16).reshape(2, -1).copy()
        )

    def write_mean(self, out: memoryview | None) -> bool:
        """Write the last fit's mean gradient, float32. Returns False if it has none."""
        if self._mean is None or out is None:
            return False
        np.frombuffer(out, np.float32)[: self._mean.size] = self._mean
        return True

    def end(self) -> None:
        """Leave the gradients as they are until the next turn."""
        self._is_wanted = False
        self._shared = None

    def around(self, fit: Callable[[], Result], arrays: Named) -> Result:
        """Call `fit`, which trains from `arrays`, and correct its steps."""
        self._mean = None
        if not (self._is_early or self._is_wanted):
            return fit()
        if "torch" in sys.modules:
            listen_to_steps(self)
        self._start = list(arrays.values())
        self._obstacle = ""
        try:
            result = fit()
            if result.count:
                self._end_fit(list(result.arrays.values()))
        finally:
            self._is_early = False
            self._start = None
            self._steps = None  # which frees the client's model, and ends the hooks
        return result

    def before_step(self, optimizer: Any) -> None:
        """Some optimizer of this process begins a step."""
        if self._start is None or self._obstacle:
            return
        if self._steps is None:
            self._obstacle = self._follow(optimizer, self._start)
        elif optimizer is not self._steps.optimizer:
            self._obstacle = SEVERAL_OPTIMIZERS
            self._steps.correction.end()

    def _follow(self, optimizer: Any, start: list[Array]) -> str:
        """Correct an optimizer from its first step on. Returns why that is not possible, or ''."""
        groups = optimizer.param_groups
        weights = [weight for group in groups for weight in group["params"] if weight.requires_grad]
        if any(hasattr(weight, "grad_sample") for weight in weights):
            return IS_PRIVATE
        optimizers = Optimizers(optimizer)
        if len(optimizers.with_wrappers) > 1:
            return SEVERAL_OPTIMIZERS
        if reason := why_not_corrected(optimizers, weights):
            return reason
        if self._matches is None:
            candidates = [list(range(len(start))) for _ in weights]
        else:
            candidates = [[] if match is None else [match] for match in self._matches]
        if len(candidates) != len(weights):
            return OTHER_START
        equal = _equal_arrays(weights, candidates, start)
        if any(before and not after for before, after in zip(candidates, equal, strict=True)):
            return OTHER_START
        correction = GradientCorrection(optimizers, lambda: weights, current_ranks())
        correction.begin_turn(self._correction_of(weights, start))
        correction.join_step(optimizer)
        self._steps = _Steps(optimizer, weights, equal, correction)
        return ""

    def _correction_of(self, weights: list[Tensor], start: list[Array]) -> memoryview | None:
        """Return the turn's correction and lookahead, in the order of the optimizer's weights."""
        if self._shared is None or self._matches is None:
            return None
        places = _slices([array.size for array in start])
        parts = [
            np.zeros((2, weight.numel()), np.uint16)
            if match is None
            else self._shared[:, places[match]]
            for weight, match in zip(weights, self._matches, strict=True)
        ]
        return np.concatenate(parts, axis=1).reshape(-1).data

    def _end_fit(self, returned: list[Array]) -> None:
        """Keep the mean gradient of a fit that has `returned` these arrays, or say why not."""
        reason = self._obstacle or self._keep_mean(returned)
        if self._is_early:
            self.why_uncorrected = reason
        elif reason and reason not in self._reasons:
            self._reasons.add(reason)
            say(f"this round's model is only averaged, as by FedAvg, because {reason}")

    def _keep_mean(self, returned: list[Array]) -> str:
        steps = self._steps
        start = self._start
        if steps is None or start is None:
            return NO_OPTIMIZER
        if [array.shape for array in returned] != [array.shape for array in start]:
            return OTHER_RESULT
        weight_places = _slices([weight.numel() for weight in steps.weights])
        gradients = np.zeros(sum(weight.numel() for weight in steps.weights), np.float32)
        if not gradients.size or not steps.correction.write_mean(gradients.data):
            return NO_OPTIMIZER

        equal = _equal_arrays(steps.weights, steps.candidates, returned)
        matches: list[int | None] = []
        for before, after, place in zip(steps.candidates, equal, weight_places, strict=True):
            if before and not after:
                return OTHER_RESULT
            if len(after) > 1 and gradients[place].any():
                return AMBIGUOUS
            matches.append(after[0] if len(after) == 1 else None)
        positions = [match for match in matches if match is not None]
        if not positions or len(set(positions)) < len(positions):
            return AMBIGUOUS

        self._matches = matches
        array_places = _slices([array.size for array in start])
        self._mean = np.zeros(array_places[-1].stop, np.float32)
        for match, place in zip(matches, weight_places, strict=True):
            if match is not None:
                self._mean[array_places[match]] = gradients[place]
        return ""


def _equal_arrays(
    weights: list[Tensor], candidates: list[list[int]], arrays: list[Array]
) -> list[list[int]]:
    """Keep for each weight those of its candidates whose array has its shape and values."""
    equal = []
    for weight, positions in zip(weights, candidates, strict=True):
        values = weight.detach().cpu().float().numpy()
        equal.append([position for position in positions if _are_equal(values, arrays[position])])
    return equal


def _are_equal(values: Array, array: Array) -> bool:
    # The first values tell most of a large model's arrays apart, without a pass over them.
    if values.shape != array.shape or (values.size and values.flat[0] != np.float32(array.flat[0])):
        return False
    return np.array_equal(values, array.astype(np.float32, copy=False))


def _slices(sizes: list[int]) -> list[slice]:
    """Return the parts of a vector that has arrays of these sizes."""
    bounds = itertools.accumulate(sizes, initial=0)
    return [slice(begin, end) for begin, end in itertools.pairwise(bounds)]
