"""Compare a model's answers with the right ones, portion by portion, in bounded memory.

The share of right answers and the mean errors are of all records. The metrics need their records
at once. So with very many records they use a random sample, unless they must be exact, and a note
says so.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from gossipd.tasks.scoring import Predictions, Scoring
from gossipd.tasks.task import Answers

# The metrics take about 50 bytes for each output. A sample has at least about half of MIN_LIMIT
# records, however many outputs each has.
MAX_OUTPUTS = 1 << 21
MIN_LIMIT = 100_000


class RightAnswers:
    """Collects what the figures need of the records whose right answers are known."""

    def __init__(self, scoring: Scoring, *, is_exact: bool) -> None:
        self._scoring = scoring
        self._is_exact = is_exact
        self._count = 0
        self._sums: dict[tuple[str, str], float] = {}  # by an answer's name and the figure
        self._room: list[Tensor] = []  # for outputs and targets; many pieces would fragment memory
        self._kept_count = 0
        self._share = 1.0
        self._has_metrics = True
        self._random = torch.Generator().manual_seed(0)

    def add(self, outputs: Tensor, answers: Answers, right: Sequence[Any]) -> None:
        """Take a portion, with None for a `right` answer that is not known."""
        if None in right:
            if not (known := [place for place, answer in enumerate(right) if answer is not None]):
                return
            outputs = outputs[known]
            right = [right[place] for place in known]
            answers = {name: values[known] for name, values in answers.items()}
        self._count += len(right)
        task = self._scoring.task
        for key, total in task.agreement(answers, right, self._scoring).items():
            self._sums[key] = self._sums.get(key, 0) + total
        if (compared := task.compared(outputs, answers, right)) is None:
            self._has_metrics = False
            return
        if not self._room:
            most = max(MIN_LIMIT, MAX_OUTPUTS // max(2, outputs.shape[1]))
            self._room = [tensor.new_empty(most, *tensor.shape[1:]) for tensor in compared]
        is_full = self._kept_count + len(right) > len(self._room[0])
        if is_full and self._is_exact:
            self._room = [torch.cat([room, torch.empty_like(room)]) for room in self._room]
        elif is_full:
            kept = self._kept()
            self._kept_count = 0
            self._share /= 2
            self._keep(kept, 1 / 2)
        self._keep(compared, self._share)

    def figures(self) -> list[dict[str, Any]]:
        """List each `accuracy` or `error`, with its `records` and the `name` of an answer or ''."""
        return [
            {"name": name, figure: total / self._count, "records": self._count}
            for (name, figure), total in self._sums.items()
        ]

    def notes(self) -> list[str]:
        """What the owner has to know of the metrics."""
        sample = f"{self._kept_count:,} of the {self._count:,} records"
        is_sample = self._has_metrics and self._share < 1
        return [f"the table of figures is of a random sample: {sample}"] if is_sample else []

    def metrics(self) -> dict[str, dict[str, float]]:
        """Return each metric of the `model` and of the `constant` answer on the same records.

        A model's file does not tell its training targets, so the constant answer is the best one
        for these records."""
        if self._count < 2 or not self._has_metrics:
            return {}
        scoring = self._scoring
        seen = Predictions(*self._kept())
        model = scoring.figures(seen)
        constant = scoring.figures(scoring.constant(seen, seen.y))
        names = sorted(model, key=lambda name: name != scoring.task.main_figure(seen.width))
        return {
            name: {"model": model[name], "constant": constant[name]}
            for name in names
            if name != "loss" and name in constant
        }

    def _kept(self) -> list[Tensor]:
        return [room[: self._kept_count] for room in self._room]

    def _keep(self, compared: Sequence[Tensor], share: float) -> None:
        chosen = torch.rand(len(compared[0]), generator=self._random) < share
        begin = self._kept_count
        self._kept_count = self._kept_count + int(chosen.sum())
        for room, values in zip(self._room, compared, strict=True):
            room[begin : self._kept_count] = values[chosen]
