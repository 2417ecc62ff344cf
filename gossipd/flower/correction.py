"""Applies `scaffold` to a Flower client whose `fit` builds its own model and optimizer.

The difficulty is that gossipd sees only the client's arrays, not its optimizer.

Theory of operation. torch's global optimizer hook reveals the optimizer that steps during `fit`.
Each weight of that optimizer is *matched* to one of the exchanged arrays. The array must equal the
weight before the first step, and the array that `fit` returns in that position must equal the
weight after the last step. The second test tells equal arrays apart, such as biases of zeros. The
matches are found in the early fit. Later fits are corrected like any script's turns
(`gossipd.script.correction.gradients`).

Example: a client exchanges [weight, bias, running_mean], and both the bias and the running mean are
zeros at first. So before the first step, the optimizer's bias has the *candidates* 1 and 2. After
the fit, only array 1 equals it, and that is its match.

Rules kept here:
- a fit is corrected only if its optimizer starts from the matched arrays;
- a fit's mean gradient is sent only if the fit returns the optimizer's weights unchanged. So the
  gradient never reveals what a Flower mod has hidden by clipping or noise;
- the result of a fit that fails a test is only averaged, and the reason is printed.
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
from gossipd.script.correction.correctable import why_not_corrected
from gossipd.script.correction.gradients import GradientCorrection
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.hooks.step_hooks import listen_to_steps
from gossipd.script.processes.ranks import current_ranks
from gossipd.script.terminal import say
from gossipd.script.transport.segments import Segments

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
class _FitOptimizer:
    """The optimizer of the current fit. `candidates` has a list for each of its `weights`."""

    optimizer: Any
    weights: list[Tensor]
    candidates: list[list[int]]
    correction: GradientCorrection


class FitCorrection:
    """Corrects the fits of one client. It implements `WholeTurnCorrection`."""

    def __init__(self, *, why_off: str = "") -> None:
        """`why_off` is the reason why the correction is switched off, or '' if it is on."""
        # NO_EXAMPLES stays the reason unless the early fit trains, and `_end_fit` replaces it.
        self.why_uncorrected = why_off or NO_EXAMPLES
        """Why the gradients cannot be corrected; '' once the early fit has matched all weights. The
        learner shows this reason to the peer's owner.
        """
        # For each weight, the position of its array, or None for a weight that never moves. The
        # whole list is None until the early fit has found the matches.
        self._matches: list[int | None] | None = None
        self._is_early_fit = not why_off  # whether the next or current fit is the early fit
        self._corrects_turn = False  # whether the learner has asked to correct this turn
        # bfloat16 [2, values], in the order of the arrays. numpy lacks that type, so it is uint16.
        self._correction_and_lookahead: Array | None = None
        self._mean: Array | None = None  # the last fit's mean gradient, float32 [values]
        self._printed_reasons: set[str] = set()
        # The arrays from which the current fit starts; None between fits.
        self._start: list[Array] | None = None
        self._fit_optimizer: _FitOptimizer | None = None  # None before the fit's first step
        # Why the current fit cannot be corrected, or ''.
        self._obstacle = ""

    def begin_turn(self, shared: memoryview | None, *, in_place: Segments | None = None) -> None:
        """Correct the next fit. `shared` has the correction and the lookahead; None means zeros.
        They are copied, so `in_place` is not used.
        """
        self._corrects_turn = True
        self._correction_and_lookahead = (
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
        self._corrects_turn = False
        self._correction_and_lookahead = None

    def around(self, fit: Callable[[], Result], arrays: Named) -> Result:
        """Call `fit`, which trains from `arrays`, and correct its steps."""
        self._mean = None
        if not (self._is_early_fit or self._corrects_turn):
            return fit()
        if "torch" in sys.modules:
            listen_to_steps(self)  # each optimizer's step now calls `before_step`
        self._start = list(arrays.values())
        self._obstacle = ""
        try:
            result = fit()
            if result.count:  # of examples
                self._end_fit(list(result.arrays.values()))
        finally:
            self._is_early_fit = False
            self._start = None
            self._fit_optimizer = None  # this frees the client's model, and ends the hooks
        return result

    def before_step(self, optimizer: Any) -> None:
        """Begin to correct the first optimizer that steps during a fit. This is called before the
        step of every optimizer in the process.
        """
        if self._start is None or self._obstacle:
            return
        if self._fit_optimizer is None:
            self._obstacle = self._begin_correcting(optimizer, self._start)
        elif optimizer is not self._fit_optimizer.optimizer:
            self._obstacle = SEVERAL_OPTIMIZERS
            self._fit_optimizer.correction.end()

    def _begin_correcting(self, optimizer: Any, start: list[Array]) -> str:
        """Correct an optimizer from its first step on. Returns why that is not possible, or ''."""
        groups = optimizer.param_groups
        weights = [weight for group in groups for weight in group["params"] if weight.requires_grad]
        # Opacus adds this attribute for the gradients of single examples.
        if any(hasattr(weight, "grad_sample") for weight in weights):
            return IS_PRIVATE
        optimizers = Optimizers(optimizer)
        if len(optimizers.with_wrappers) > 1:  # this optimizer wraps another
            return SEVERAL_OPTIMIZERS
        if reason := why_not_corrected(optimizers, weights):
            return reason
        # In the early fit, any array may match a weight. Later, only the known match is checked.
        if self._matches is None:
            candidates = [list(range(len(start))) for _ in weights]
        else:
            candidates = [[] if match is None else [match] for match in self._matches]
        if len(candidates) != len(weights):
            return OTHER_START
        matching = _equal_arrays(weights, candidates, start)
        # Give up if a weight has lost all its candidates.
        if any(before and not after for before, after in zip(candidates, matching, strict=True)):
            return OTHER_START
        correction = GradientCorrection(optimizers, lambda: weights, current_ranks())
        correction.begin_turn(self._correction_of(weights, start))
        correction.join_step(optimizer)  # the optimizer's first step has begun already
        self._fit_optimizer = _FitOptimizer(optimizer, weights, matching, correction)
        return ""

    def _correction_of(self, weights: list[Tensor], start: list[Array]) -> memoryview | None:
        """Return the turn's correction and lookahead, in the order of the optimizer's weights."""
        if self._correction_and_lookahead is None or self._matches is None:
            return None
        places = _slices([array.size for array in start])
        parts = [
            np.zeros((2, weight.numel()), np.uint16)
            if match is None
            else self._correction_and_lookahead[:, places[match]]
            for weight, match in zip(weights, self._matches, strict=True)
        ]
        return np.concatenate(parts, axis=1).reshape(-1).data

    def _end_fit(self, returned: list[Array]) -> None:
        """Keep the mean gradient of a fit, or report why it cannot be used."""
        reason = self._obstacle or self._store_matches_and_mean(returned)
        if self._is_early_fit:
            self.why_uncorrected = reason
        elif reason and reason not in self._printed_reasons:
            self._printed_reasons.add(reason)
            say(f"this round's model is only averaged, as by FedAvg, because {reason}")

    def _store_matches_and_mean(self, returned: list[Array]) -> str:
        """Store the matches and the mean gradient. Returns why that is not possible, or ''."""
        fit_optimizer = self._fit_optimizer
        start = self._start
        if fit_optimizer is None or start is None:
            return NO_OPTIMIZER
        if [array.shape for array in returned] != [array.shape for array in start]:
            return OTHER_RESULT
        # `gradients` is in the order of the optimizer's weights.
        weight_places = _slices([weight.numel() for weight in fit_optimizer.weights])
        gradients = np.zeros(sum(weight.numel() for weight in fit_optimizer.weights), np.float32)
        if not gradients.size or not fit_optimizer.correction.write_mean(gradients.data):
            return NO_OPTIMIZER

        # Several remaining candidates are harmless only if the weight has no gradient; it then
        # stays unmatched.
        equal = _equal_arrays(fit_optimizer.weights, fit_optimizer.candidates, returned)
        matches: list[int | None] = []
        for candidates, remaining, place in zip(
            fit_optimizer.candidates, equal, weight_places, strict=True
        ):
            if candidates and not remaining:
                return OTHER_RESULT
            if len(remaining) > 1 and gradients[place].any():
                return AMBIGUOUS
            matches.append(remaining[0] if len(remaining) == 1 else None)
        positions = [match for match in matches if match is not None]
        # At least one weight must be matched, and no two weights to the same array.
        if not positions or len(set(positions)) < len(positions):
            return AMBIGUOUS

        # `_mean` is in the order of the arrays. Unmatched arrays get zeros.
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
    """For each weight, return the candidates whose array equals it."""
    equal = []
    for weight, positions in zip(weights, candidates, strict=True):
        values = weight.detach().cpu().float().numpy()
        equal.append([position for position in positions if _are_equal(values, arrays[position])])
    return equal


def _are_equal(values: Array, array: Array) -> bool:
    # The first element tells most arrays apart without reading them whole.
    if values.shape != array.shape or (values.size and values.flat[0] != np.float32(array.flat[0])):
        return False
    return np.array_equal(values, array.astype(np.float32, copy=False))


def _slices(sizes: list[int]) -> list[slice]:
    """Return each array's slice in a flat vector that joins arrays of these sizes."""
    bounds = itertools.accumulate(sizes, initial=0)
    return [slice(begin, end) for begin, end in itertools.pairwise(bounds)]
