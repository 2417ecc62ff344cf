"""The guard of the built-in trainer: skips batches that would wreck the model (`training.guard`).

A batch is judged before an optimizer or an algorithm sees its gradient, so every algorithm and mode
is covered. Scripts take their steps themselves: see `gossipd.script.guard.outliers`.

Theory of operation. The *usual norm* is the largest norm of the recent gradients. A gradient that
exceeds it by more than the factor JUMP is suspicious. The trainer then *rehearses* its next steps
twice, with and without that batch, and undoes both tries. The batch is replaced only if the model
is worse with it, or if a value is not finite. An *accident* is a batch that was replaced, or whose
effect was limited.

Rules kept here:
- without evidence of harm, training gives the same bits as without the guard;
- the clipped gradient is judged, because clipping has already made an extreme one harmless;
- a single batch may spoil running statistics without raising the training loss. Then it is still
  used: BatchNorm's statistics are put back, and Adam gets its gradient at the usual size;
- a single batch does not raise the usual norm, so a bad record is caught in every epoch;
- private jobs have no guard. Their clipping bounds each record, and another batch would spend
  privacy that was not counted.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from statistics import median
from typing import TYPE_CHECKING

import torch
from torch import Tensor

from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.script.guard.evidence import (
    JUMP,
    MIN_SCALE,
    RECENT_STEPS,
    WATCHED_STEPS,
    are_far_apart,
)
from gossipd.script.guard.running_statistics import running_statistics

if TYPE_CHECKING:
    from learner.training.trainer import Trainer

# The most batches that are replaced in one step. A guess: more than a damaged file fills, but few
# enough to afford whenever the scale of the gradients really changes.
MAX_REPLACED = 100
# A model is worse if its loss is higher by this fraction, and by at least MIN_HARM. The second
# bound lets a rare class be learnt: its batches multiply a converged loss, which is near 0.
WORSE_FRACTION = 0.5
MIN_HARM = 0.1 * MIN_SCALE

CHECK_DATA = "look for extreme or missing numbers in your data, such as 999999"
SWITCH_OFF = Remedy("if they are right, submit the job with training.guard = false", page="")


@dataclass(frozen=True, slots=True)
class Batch:
    """The result of the forward and backward pass on one batch."""

    gradients: Tensor  # clipped, float32 [n, d]
    losses: Tensor  # [n]
    records: int  # the size of the first peer's batch


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """What happened in one try of the next steps."""

    losses: list[float]  # the loss of each step
    gradient: float  # the median norm of the steps' gradients
    statistics: float  # the median norm of the running statistics after a step
    moment: float  # the square root of Adam's largest second moment at the end; 0 for SGD


class BatchGuard:
    """Replaces the batches that would make the model worse."""

    def __init__(self, trainer: Trainer) -> None:
        self._trainer = trainer
        self._statistics = running_statistics([trainer.module()])  # BatchNorm's, in the module
        self._recent: deque[float] = deque(maxlen=RECENT_STEPS)  # norms of gradients
        self._replaced = 0  # the number of batches that were replaced
        self._limited = 0  # the number of batches that were used with a limited effect
        self._reported = 0  # the number of accidents at the last warning

    def sound_batch(self, draw: Callable[[], Batch]) -> Batch:
        """Return the next batch that does no harm. Each call of `draw` computes a new batch."""
        before = [buffer.clone() for buffer in self._buffers()]
        for attempt in range(MAX_REPLACED):
            if (batch := self._judge(draw(), draw, before)) is not None:
                self._replaced += attempt
                return batch
            # The batch is dropped, so undo what its forward pass did to the running statistics.
            _put_back(self._buffers(), before)
        # No single record spoils so many batches. Use the next one, and take its norm as usual.
        batch = draw()
        if math.isfinite(gradient := _gradient_norm(batch)):  # otherwise the trainer will fail
            self._replaced += MAX_REPLACED
            self._recent.append(gradient)
        return batch

    def take_warning(self, round: int) -> Message:
        """Return a warning for the owner at the first accident, and whenever their number has
        doubled."""
        accidents = self._replaced + self._limited
        if not accidents or accidents < 2 * self._reported:
            return NO_MESSAGE
        self._reported = accidents
        findings = []
        if self._replaced:
            findings.append(
                f"{_batches_were(self._replaced)} held back and replaced, because the update made"
                " the model worse or was not finite"
            )
        if self._limited:
            findings.append(
                f"{_batches_were(self._limited)} used, but kept from spoiling the statistics of"
                " Adam or BatchNorm"
            )
        return Message(f"up to round {round}, {', and '.join(findings)}", CHECK_DATA, SWITCH_OFF)

    def _judge(self, batch: Batch, draw: Callable[[], Batch], before: list[Tensor]) -> Batch | None:
        """Return the batch to use, or None if it must be replaced. `before` has the running
        statistics from before the batch's forward pass.
        """
        gradient_norm = _gradient_norm(batch)
        statistics_norm = _norm(self._buffers())
        if not math.isfinite(gradient_norm + statistics_norm):
            return None
        usual_norm = max(self._recent, default=MIN_SCALE)
        statistics_norm_before = _norm(before)
        statistics_jumped = statistics_norm > JUMP * statistics_norm_before
        if gradient_norm <= JUMP * usual_norm and not statistics_jumped:
            self._recent.append(gradient_norm)
            return batch

        # The gradient or the statistics have jumped.
        without_batch = self._rehearse(
            first=None, draw=draw, before=before, limit=JUMP * usual_norm
        )
        # At the start of training there are no recent norms, so the rehearsal gives the usual one.
        if not self._recent and math.isfinite(without_batch.gradient):
            usual_norm = without_batch.gradient
        is_limited = False
        if gradient_norm > JUMP * usual_norm:
            with_batch = self._rehearse(batch, draw, before, limit=JUMP * usual_norm)
            if _is_worse(with_batch.losses, without_batch.losses, float(batch.losses)):
                return None
            # The losses are not worse. If the next gradients are large too, the data have changed,
            # and this norm is the usual one from now on.
            if gradient_norm <= JUMP * without_batch.gradient:
                usual_norm = gradient_norm
            elif with_batch.moment > max(JUMP * without_batch.moment, MIN_SCALE):
                # The batch would inflate Adam's second moments, and so shrink later steps.
                batch = replace(batch, gradients=batch.gradients * (usual_norm / gradient_norm))
                is_limited = True
        # Undo a jump of the statistics if only this batch causes it. That is so if the following
        # batches leave their norm below the geometric mean of the norms before and after the jump.
        if (
            statistics_jumped
            and without_batch.statistics**2 < statistics_norm * statistics_norm_before
        ):
            _put_back(self._buffers(), before)
            is_limited = True
        self._recent.append(min(gradient_norm, usual_norm))
        if is_limited:
            self._limited += 1
        return batch

    def _rehearse(
        self, first: Batch | None, draw: Callable[[], Batch], before: list[Tensor], *, limit: float
    ) -> Rehearsal:
        """Try one step with `first`, if it is given, and then the next WATCHED_STEPS steps. Undo
        them all. Gradients with a norm above `limit` are not applied, because they may be further
        accidents.
        """
        trainer = self._trainer
        buffers = self._buffers()
        after = [buffer.clone() for buffer in buffers]
        losses = []
        gradients = []
        statistics = []
        with trainer.rehearsing() as optimizer:
            if first is not None:
                trainer.apply(first.gradients.clone())
            for _ in range(WATCHED_STEPS):
                # Each step starts from the same statistics, so that their norms can be compared.
                _put_back(buffers, before)
                batch = draw()
                losses.append(float(batch.losses.nan_to_num(math.inf, math.inf)))
                gradients.append(_gradient_norm(batch))
                statistics.append(_norm(buffers))
                if gradients[-1] <= limit:
                    trainer.apply(batch.gradients)
            # "exp_avg_sq" is Adam's second moment. SGD has none.
            states = [state for state in optimizer.state.values() if "exp_avg_sq" in state]
            moment = max((float(state["exp_avg_sq"].max()) for state in states), default=0.0)
        _put_back(buffers, after)
        return Rehearsal(losses, median(gradients), median(statistics), math.sqrt(moment))

    def _buffers(self) -> list[Tensor]:
        """Return the tensors with the running statistics. If the job averages buffers, they follow
        the parameters in `x`. Otherwise they are only in the module.
        """
        averaged = self._trainer.x[0, self._trainer.layout.trained :]
        return [averaged] if len(averaged) else self._statistics


def _is_worse(losses: list[float], others: list[float], suspected: float) -> bool:
    """Return whether most `losses` are clearly above the `others`. A majority is needed, because a
    single batch may have a bad record itself.

    If one of the `others` is 0 or negative, as in reinforcement learning, a loss may jump with each
    reward. A higher loss then counts only if it is far from `suspected`, the suspicious batch's.
    """
    is_loss_positive = min(others) > 0
    worse = sum(
        loss > other + max(WORSE_FRACTION * abs(other), MIN_HARM)
        and (is_loss_positive or are_far_apart(loss, suspected))
        for loss, other in zip(losses, others, strict=True)
    )
    return 2 * worse > len(losses)


def _batches_were(count: int) -> str:
    return "1 batch was" if count == 1 else f"{count} batches were"


def _gradient_norm(batch: Batch) -> float:
    return _norm([batch.gradients]) if math.isfinite(float(batch.losses)) else math.inf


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
