"""The guard of the built-in trainer against outliers (`training.guard`), for one peer.

A batch is judged before an optimizer or an algorithm sees its gradient, and an outlier is replaced
by the next batch. So nothing has to be undone but BatchNorm's statistics, and every algorithm and
mode is covered. A gradient does not depend on the learning rate, so no schedule looks like an
accident. Scripts take their steps themselves: see `learner.script.outliers`.

Rules kept here:
- without an outlier, training has the same bits as without the guard;
- the clipped gradient is judged, because clipping has already made an extreme one harmless;
- outliers do not raise the limit, so a bad record is caught in every epoch;
- if MAX_REPLACED successive batches are outliers, the cause is no single record. The next one is
  used as it is, and sets the new scale;
- private jobs have no such guard. Their clipping bounds each record, and another batch would spend
  privacy that was not counted.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING

import torch
from torch import Tensor

from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.script.outliers import MIN_SCALE, running_statistics

if TYPE_CHECKING:
    from learner.training.trainer import Trainer

# An outlier is more than so many times the largest earlier value. Healthy training stays well
# below this (docs/robustness.md), and a code such as 999999 among values near 1 far above.
MAX_RATIO = 30.0
# A guess: more than a damaged file fills, and cheap enough to try once for each change of scale.
MAX_REPLACED = 100
# With so many further batches, a large first one is compared. Their median ignores one outlier.
PROBES = 3

CHECK_DATA = "look for extreme or missing numbers in your data, such as 999999"
TURN_OFF = Remedy("if they are right, submit the job with training.guard = false", page="")


@dataclass(frozen=True, slots=True)
class Batch:
    """A batch's clipped gradients, float32 [n, d], its losses [n], and the first peer's records."""

    gradients: Tensor
    losses: Tensor
    records: int


class BatchGuard:
    """Replaces the batches whose gradient or statistics are far beyond all earlier ones."""

    def __init__(self, trainer: Trainer) -> None:
        self._trainer = trainer
        self._statistics = running_statistics([trainer.module()])
        self._largest: tuple[float, float] | None = None  # norms of a gradient, and of statistics
        self._replaced = 0
        self._reported = 0

    def sound_batch(self, draw: Callable[[], Batch]) -> Batch:
        """Call `draw` until it gives a batch that is no outlier."""
        averaged = self._trainer.x[0, self._trainer.layout.trained :]
        buffers = [averaged] if len(averaged) else self._statistics
        before = [buffer.clone() for buffer in buffers]
        level = _norm(before)  # the mixing may have raised it
        for attempt in range(MAX_REPLACED + 1):
            batch = draw()
            gradient, statistics = _sizes(batch, buffers)
            if self._largest is None and max(gradient, statistics / level) > MAX_RATIO:
                self._largest = self._probe(draw, buffers, before)
            usual_gradient, usual_statistics = self._largest or (gradient, statistics)
            ratio = max(gradient / usual_gradient, statistics / max(usual_statistics, level))
            if ratio <= MAX_RATIO or attempt == MAX_REPLACED:
                break
            _put_back(buffers, before)
        if math.isfinite(gradient + statistics):  # else the trainer fails
            self._replaced += attempt
            self._largest = max(usual_gradient, gradient), max(usual_statistics, statistics)
        return batch

    def take_warning(self, round: int) -> Message:
        """Return news for the owner: at the first outlier, and when their number has doubled."""
        if not self._replaced or self._replaced < 2 * self._reported:
            return NO_MESSAGE
        self._reported = self._replaced
        batches = "1 batch was" if self._replaced == 1 else f"{self._replaced} batches were"
        return Message(
            f"up to round {round}, {batches} held back and replaced, because the update was far"
            " beyond the earlier ones",
            CHECK_DATA,
            TURN_OFF,
        )

    def _probe(
        self, draw: Callable[[], Batch], buffers: list[Tensor], before: list[Tensor]
    ) -> tuple[float, float]:
        """Measure the next batches without using them up."""
        after = [buffer.clone() for buffer in buffers]
        sizes = []
        with self._trainer.peeking():
            for _ in range(PROBES):
                _put_back(buffers, before)
                sizes.append(_sizes(draw(), buffers))
        _put_back(buffers, after)
        gradient, statistics = map(median, zip(*sizes, strict=True))
        if not math.isfinite(gradient + statistics):
            return MIN_SCALE, MIN_SCALE
        return gradient, statistics


def _sizes(batch: Batch, buffers: list[Tensor]) -> tuple[float, float]:
    """Return the norms of a batch's gradient, and of the statistics after it."""
    is_finite = math.isfinite(float(batch.losses))
    return _norm([batch.gradients]) if is_finite else math.inf, _norm(buffers)


def _norm(tensors: list[Tensor]) -> float:
    """Return the Euclidean norm of all values, at least MIN_SCALE, and infinity for NaN."""
    if not tensors:
        return MIN_SCALE
    values = tensors[0] if len(tensors) == 1 else torch.cat([t.flatten() for t in tensors])
    norm = float(torch.linalg.vector_norm(values))
    return math.inf if math.isnan(norm) else max(MIN_SCALE, norm)


def _put_back(buffers: list[Tensor], values: list[Tensor]) -> None:
    for buffer, value in zip(buffers, values, strict=True):
        buffer.copy_(value)
