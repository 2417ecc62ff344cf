"""Estimates the number of records behind a script's accuracy, if `evaluate` returns only numbers.

Other peers get an accuracy only if its records reach the threshold for small cells. The estimate
should therefore be too low rather than too high. Counting the rows of input that pass through the
model during `evaluate` is not enough: a script may pass each record several times, or also pass its
training records.

So the estimate is the denominator of the accuracy in lowest terms: 0.75 may be 3 of 4 however many
rows have passed, while 0.754 needs 500 records.

Rules kept here:
- the accuracy must equal an integer divided by the number of rows that have passed. A mean over
  pixels or over unequal batches does not, and then the number of records is unknown;
- the highest estimate so far is kept as long as the number of rows stays the same, because an
  accuracy of 450/500 alone would prove only 10 records;
- the estimate is at most the sum of the batch sizes. Rows are counted on the first axis, but a
  batch of sequences may have its records on the second. So the shorter axis is its size.

The estimate can be too high in two cases. Copies of a record that get their own predictions, as in
augmentation, look like separate records. And a rounded accuracy, or a mean over labels, may by
chance equal a fraction of repeated or extra rows.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from gossipd.script.hooks.compiler import watching_calls

MAX_ROUNDING_ERROR = 2e-7  # of a fraction that was computed in float32


class CountedMetrics(dict[str, float]):
    """Metrics with the number of their records, which a Flower client reports."""

    def __init__(self, metrics: Mapping[str, float], records: int) -> None:
        super().__init__(metrics)
        self.records = records


class RecordCounter:
    """Watches the models of a script during its evaluations."""

    def __init__(self, models: Sequence[Any]) -> None:
        """`models` are torch modules."""
        self._models = models
        self._rows = 0  # the rows that passed through the model in the last evaluation
        self.records = 0  # the sum of their batch sizes
        self._max_denominator = 0  # the highest estimate with this number of rows

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Count the rows that pass through each model during the block."""
        if not self._models:
            yield
            return
        counters = [_BatchCounter() for _ in self._models]
        with contextlib.ExitStack() as stack:
            for model, counter in zip(self._models, counters, strict=True):
                stack.enter_context(watching_calls(model, counter.add))
            yield
        # With several models, the one that has seen the most rows counts.
        rows, self.records = max((counter.rows, counter.records) for counter in counters)
        if rows != self._rows:
            self._rows = rows
            self._max_denominator = 0

    def stop(self) -> None:
        """Stop watching for good, because the script's metrics need no estimate."""
        self._models = ()

    def min_records(self, accuracy: float) -> int:
        """Return a lower bound on the records behind the last evaluation's accuracy; 0 if
        unknown."""
        if not (self._rows and 0 <= accuracy <= 1 and _is_fraction(accuracy, self._rows)):
            return 0
        denominator = next(
            candidate for candidate in range(1, self._rows + 1) if _is_fraction(accuracy, candidate)
        )
        self._max_denominator = max(self._max_denominator, denominator)
        return min(self._max_denominator, self.records)


def _is_fraction(value: float, denominator: int) -> bool:
    return abs(value - round(value * denominator) / denominator) <= MAX_ROUNDING_ERROR


class _BatchCounter:
    def __init__(self) -> None:
        self.rows = 0
        self.records = 0

    def add(self, inputs: Iterable[Any]) -> None:
        rows, records = _batch_size(inputs)
        self.rows += rows
        self.records += records


def _batch_size(inputs: Iterable[Any]) -> tuple[int, int]:
    """Return the rows and the batch size of the first tensor among a model's inputs. A
    one-dimensional tensor counts as one record.
    """
    for value in inputs:
        if isinstance(value, Mapping):
            return _batch_size(value.values())
        if (dimensions := getattr(value, "ndim", 0)) == 1:
            return 1, 1
        if dimensions:
            # Sequences are vectors in three dimensions, or token ids in two.
            is_sequences = dimensions == 3 or (dimensions == 2 and "int" in str(value.dtype))
            return len(value), min(value.shape[:2]) if is_sequences else len(value)
    return 0, 0
