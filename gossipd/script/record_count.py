"""Estimate the number of records behind a script's accuracy, if `evaluate` returns only numbers.

Neighbours get an accuracy only if it rests on `share.least_records` records, so in doubt the
count is low. The rows that pass through the model during `evaluate` are not enough for that:
a script may pass each record several times, or also pass its training records.

Rules kept here:
- the accuracy must be a whole number of right answers among the rows that have passed. A mean over
  pixels or over unequal batches is not, and has no count;
- the count is the denominator of the accuracy in lowest terms. 0.75 may be 3 of 4 however many rows
  have passed, while 0.754 needs 500 records;
- the highest count holds as long as the number of rows stays the same, because 450 of 500 alone
  would prove only 10;
- a batch of sequences may have its records first or second, so the shorter of the two counts.

Copies of a record that get answers of their own, as in augmentation, cannot be told from records.
Nor can a rounded accuracy, or a mean over labels, that happens to be a fraction of repeated or
extra rows: then the count is too high.
"""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

MAX_ROUNDING_ERROR = 2e-7  # of a fraction that was computed in float32
COMPILED_WITH_HOOKS = r"Using `torch.compile\(module\)` when there are global hooks"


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
        self._rows = 0  # that passed through the model in the last evaluation
        self._records = 0  # that these rows surely have
        self._max_denominator = 0  # the highest count with this number of rows
        if models:  # the hook counts only these modules, so it may fire for others too
            warnings.filterwarnings("ignore", COMPILED_WITH_HOOKS, UserWarning)

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Count the rows that pass through each model during the block."""
        if not self._models:
            yield
            return
        from torch.nn.modules.module import register_module_forward_hook

        # A hook on the model itself would get into the copies and TorchScript that a script saves.
        counter = _BatchCounter(self._models)
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(TypeError):  # earlier PyTorch has none with keyword arguments
                stack.enter_context(register_module_forward_hook(counter, with_kwargs=True))
            yield
        rows, self._records = max(zip(counter.rows, counter.records, strict=True))
        if rows != self._rows:
            self._rows = rows
            self._max_denominator = 0
        if not rows:  # each new hook inside a compiled model would compile it again
            self.stop()

    def stop(self) -> None:
        """Leave the models alone from now on."""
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
        return min(self._max_denominator, self._records)


def _is_fraction(value: float, denominator: int) -> bool:
    return abs(value - round(value * denominator) / denominator) <= MAX_ROUNDING_ERROR


class _BatchCounter:
    """A forward hook for all modules. For each of the `models`, it adds up the `rows` of its
    batches, and the `records` that these surely have."""

    def __init__(self, models: Sequence[Any]) -> None:
        import torch

        self._models = models
        self.rows = [0] * len(models)
        self.records = [0] * len(models)
        self._is_compiling = getattr(getattr(torch, "compiler", None), "is_compiling", bool)

    def __call__(
        self, module: Any, arguments: Sequence[Any], options: Mapping[str, Any], output: Any
    ) -> None:
        if self._is_compiling():
            return
        for index, model in enumerate(self._models):
            if module is model:
                rows, records = _batch_size([*arguments, *options.values()])
                self.rows[index] += rows
                self.records[index] += records


def _batch_size(inputs: Iterable[Any]) -> tuple[int, int]:
    """The rows of the first tensor, and the records that it surely has. A vector is one record."""
    for value in inputs:
        if isinstance(value, Mapping):
            return _batch_size(value.values())
        if (dimensions := getattr(value, "ndim", 0)) == 1:
            return 1, 1
        if dimensions:
            is_sequences = dimensions == 3 or (dimensions == 2 and "int" in str(value.dtype))
            return len(value), min(value.shape[:2]) if is_sequences else len(value)
    return 0, 0
