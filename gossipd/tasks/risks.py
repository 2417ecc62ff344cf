"""Computes the metrics of classification, such as AUROC, F1 and the Brier score, with numpy.

Each output is treated as a yes/no *question* about a record: is the record of this class, or does
this label apply? Two classes make only one question, about the second class. The events are the
records whose true answer is yes. With several questions, a metric is the mean over the questions
for which it is defined ("macro" average), and NaN if it is defined for no question. The definitions
are scikit-learn's.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy

if TYPE_CHECKING:
    from numpy.typing import NDArray
    from torch import Tensor

BINS = 10  # of equal width, for calibration
# The cache of `shared`, by outputs and targets.
_KNOWN: ContextVar[dict[tuple[Tensor, Tensor], Risks] | None] = ContextVar("risks", default=None)


@contextmanager
def shared() -> Iterator[None]:
    """In this block, all metrics of the same two tensors use one `Risks`."""
    token = _KNOWN.set({})
    try:
        yield
    finally:
        _KNOWN.reset(token)


@dataclass(frozen=True)
class Risks:
    """A model's predictions for m questions about n records. All arrays have the shape [m, n]."""

    scores: NDArray[Any]
    """Logits or log probabilities. They have the same order as the probabilities, but not the ties
    that rounding causes near 0 and 1.
    """
    probabilities: NDArray[Any]
    decided: NDArray[Any]
    """Whether the model decides for yes."""
    truth: NDArray[Any]
    """Whether the true answer is yes."""
    are_classes: bool
    """True for more than two classes, where exactly one question has the answer yes."""

    @classmethod
    def of(cls, outputs: Tensor, y: Tensor) -> Risks:
        """Build it from logits [n, k], and class numbers [n] or labels [n, k]."""
        if (cache := _KNOWN.get()) is None:
            return cls._computed(outputs, y)
        if (outputs, y) not in cache:
            cache[outputs, y] = cls._computed(outputs, y)
        return cache[outputs, y]

    @classmethod
    def _computed(cls, outputs: Tensor, y: Tensor) -> Risks:
        logits = outputs.numpy().T.astype(float, order="C")
        targets = y.numpy()
        has_classes = targets.ndim == 1  # otherwise there are labels
        if has_classes and len(logits) != 2:
            # One question for each class. The scores are the log-softmax.
            scores = logits - logits.max(0)
            scores -= numpy.log(numpy.exp(scores).sum(0))
            classes = numpy.arange(len(logits))[:, None]
            decided = logits.argmax(0) == classes
            return cls(
                scores,
                probabilities=numpy.exp(scores),
                decided=decided,
                truth=targets == classes,
                are_classes=True,
            )
        # One question for two classes, or one for each label. The scores are log odds.
        scores = logits[1:] - logits[:1] if has_classes else logits
        probabilities = numpy.exp(-numpy.logaddexp(0, -scores))  # a sigmoid without overflow
        truth = numpy.atleast_2d(targets.T > 0.5)
        return cls(scores, probabilities, decided=scores > 0, truth=truth, are_classes=False)

    def auroc(self) -> float:
        """Return the probability that an event scores higher than a non-event (Mann-Whitney). A tie
        counts half.
        """
        # For each event, the two searches count the non-events below it, and those not above it. So
        # their sum counts a lower one twice, and a tie once.
        return _mean(
            [
                (non_events.searchsorted(events) + non_events.searchsorted(events, "right")).sum()
                / (2 * len(events) * len(non_events))
                for events, non_events in self._ranked
            ]
        )

    def average_precision(self) -> float:
        """Take each event's score as a cut-off, and return the mean precision at these cut-offs."""
        precisions = []
        for events, non_events in self._ranked:
            true_positives = len(events) - events.searchsorted(events)
            false_positives = len(non_events) - non_events.searchsorted(events)
            precisions.append(
                (true_positives / (true_positives + false_positives)).sum() / len(events)
            )
        return _mean(precisions)

    @cached_property
    def _ranked(self) -> list[tuple[NDArray[Any], NDArray[Any]]]:
        """For each question that has both events and non-events: the sorted scores of the events,
        and of the non-events.
        """
        return [
            (numpy.sort(scores[truth]), numpy.sort(scores[~truth]))
            for scores, truth in zip(self.scores, self.truth, strict=True)
            if 0 < numpy.count_nonzero(truth) < len(truth)
        ]

    def recall(self, *, of_events: bool) -> float:
        """Return the fraction of the events that the model gets right, or of the non-events if
        `of_events` is false.
        """
        wanted = self.truth == of_events
        return _mean_ratio((wanted & (self.decided == of_events)).sum(1), wanted.sum(1))

    def f1(self, *, of_events: bool) -> float:
        """The harmonic mean of precision and recall; `of_events` is as in `recall`."""
        wanted = self.truth == of_events
        decided = self.decided == of_events
        return _mean_ratio(2 * (wanted & decided).sum(1), wanted.sum(1) + decided.sum(1))

    def brier(self) -> float:
        """Return the mean squared error of the probabilities. With more than two classes, the
        errors are summed over the classes.
        """
        errors = numpy.square(self.probabilities - self.truth).mean(1)
        return float(errors.sum() if self.are_classes else errors.mean())

    def calibration_bins(self) -> list[tuple[float, float, int]]:
        """Sort the predictions into BINS bins by probability. For each bin that is not empty,
        return the mean probability, the observed frequency of yes, and the number of predictions.
        With more than two classes, only the predicted class of each record counts.
        """
        is_counted = self.decided if self.are_classes else numpy.ones_like(self.decided)
        probabilities = self.probabilities[is_counted]
        truth = self.truth[is_counted]
        bins = numpy.linspace(0, 1, BINS + 1)[1:-1].searchsorted(probabilities)
        # With the weights None, `bincount` counts the predictions.
        sums = (numpy.bincount(bins, weights) for weights in (probabilities, truth, None))
        return [
            (float(probability_sum / count), float(yes_count / count), int(count))
            for probability_sum, yes_count, count in zip(*sums, strict=True)
            if count
        ]

    def roc_curve(self) -> list[tuple[float, float]]:
        """(1 − specificity, sensitivity) at each cut-off, from (0, 0) to (1, 1). Empty unless there
        is one question, with events and other records."""
        if len(self.scores) != 1 or not self._ranked:
            return []
        cut_offs = numpy.unique(self.scores)[::-1]
        true_rates, false_rates = (
            1 - scores.searchsorted(cut_offs) / len(scores) for scores in self._ranked[0]
        )
        return [(0.0, 0.0), *zip(false_rates.tolist(), true_rates.tolist(), strict=True)]


def _mean(values: list[Any]) -> float:
    return float(sum(values) / len(values)) if values else math.nan


def _mean_ratio(counts: NDArray[Any], totals: NDArray[Any]) -> float:
    return _mean((counts[totals > 0] / totals[totals > 0]).tolist())
