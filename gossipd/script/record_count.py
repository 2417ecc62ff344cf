"""On how many records, at least, the accuracy of a script rests that returns only numbers.

Neighbours get an accuracy only if it rests on `share.least_records` records, so the count must
never be too high. The rows that pass through the model during `evaluate` are not enough for that:
a script may pass each record several times, or also pass its training records.

Rules kept here:
- the accuracy must be a whole number of right answers among the rows that have passed. A mean over
  pixels or over unequal batches is not, and has no count;
- the count is the denominator of the accuracy in lowest terms. 0.75 may be 3 of 4 however many rows
  have passed, while 0.754 needs 500 records;
- the highest count holds as long as the number of rows stays the same, because 450 of 500 alone
  would prove only 10.
"""

from __future__ import annotations

import contextlib
import functools
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

ROUNDING = 2e-7  # of a fraction that was computed in float32


class CountedFigures(dict[str, float]):
    """Figures whose number of records the script has told, as a Flower client does."""

    def __init__(self, figures: Mapping[str, float], records: int) -> None:
        super().__init__(figures)
        self.records = records


class RecordCount:
    """Watches the models of a script during its evaluations."""

    def __init__(self, models: Sequence[Any]) -> None:
        """`models` are torch modules."""
        self._models = models
        self._rows = self._proven = 0

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Count the rows that each model gets meanwhile."""
        hooks = [_Rows() for _ in self._models]
        with contextlib.ExitStack() as stack:
            for model, hook in zip(self._models, hooks, strict=True):
                # TorchScript takes no hooks, and PyTorch 1 none with keyword arguments.
                with contextlib.suppress(AttributeError, RuntimeError, TypeError):
                    stack.enter_context(model.register_forward_pre_hook(hook, with_kwargs=True))
            yield
        rows = max((hook.count for hook in hooks), default=0)
        if rows != self._rows:
            self._rows, self._proven = rows, 0
        if not rows:  # each new hook inside a compiled model would compile it again
            self.stop()

    def stop(self) -> None:
        """Leave the models alone from now on."""
        self._models = ()

    def behind(self, accuracy: float) -> int:
        """The count for the accuracy of the evaluation that was watched last; 0: not known."""
        if not (self._rows and 0 <= accuracy <= 1 and _is_fraction(accuracy, self._rows)):
            return 0
        fewest = next(n for n in range(1, self._rows + 1) if _is_fraction(accuracy, n))
        self._proven = max(self._proven, fewest)
        return self._proven


def _is_fraction(value: float, denominator: int) -> bool:
    return abs(value - round(value * denominator) / denominator) <= ROUNDING


class _Rows:
    """A forward pre-hook that adds up the sizes of the batches."""

    def __init__(self) -> None:
        import torch

        self.count = 0
        self._is_compiling = getattr(getattr(torch, "compiler", None), "is_compiling", bool)

    def __call__(self, module: Any, arguments: Sequence[Any], named: Mapping[str, Any]) -> None:
        if not self._is_compiling():
            self.count += _batch_size([*arguments, *named.values()])

    def __reduce__(self) -> tuple[Any, ...]:
        """`evaluate` may copy or save the whole model. The copy gets a hook that does nothing, and
        can be loaded without gossipd."""
        return functools.partial, (logging.getLogger().log, logging.NOTSET, "")


def _batch_size(inputs: Iterable[Any]) -> int:
    """The length of the first tensor; a vector counts as one record."""
    for given in inputs:
        if isinstance(given, Mapping):
            return _batch_size(given.values())
        if dimensions := getattr(given, "ndim", 0):
            return len(given) if dimensions > 1 else 1
    return 0
