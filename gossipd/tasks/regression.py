"""The task `value`, or regression: each record has k numbers, which the model's outputs estimate.

The job gives each column of a table a `typical` value and a `spread`, which act as its mean and
standard deviation. Answers are in the column's own unit. `Task` documents the methods.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.tasks.task import Answers, Task

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Scoring


class Regression(Task):
    """The targets y are float32 [n, k]. A table's column is scaled as (number − typical) / spread.
    The loss is the mean squared error over the k numbers.
    """

    name = "value"
    title = "regression"
    predicts = "one or more numbers; mean squared error"
    loss_name = "mean squared error"
    several_columns = "all are numbers"
    drafted_rate = 0.02
    drafted_penalty = 160.0

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        return set(kinds) == {"number"}

    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        from torch.nn import functional

        return functional.mse_loss(outputs, y, reduction="none").mean(-1)

    def main_figure(self, width: int) -> str:
        return "r2"

    def for_metrics(self, outputs: Tensor, y: Tensor, scoring: Scoring) -> tuple[Tensor, Tensor]:
        """Scale outputs and targets so that errors are in the columns' units. `typical` is not
        added, because the same shift of both changes no metric.
        """
        spreads = outputs.new_tensor(scoring.spreads or 1.0)
        return outputs * spreads, y * spreads

    def constant(self, y: Tensor, width: int) -> Tensor:
        return y.mean(0)

    def error_in_unit(self, loss: float, spread: float) -> tuple[str, float] | None:
        return "root mean squared error", math.sqrt(loss) * spread

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        """Convert outputs to the columns' units. Data that are no table have no `columns`."""
        if not columns:
            return outputs
        scaled = outputs.double()
        spread = scaled.new_tensor([column.get("spread", 1.0) for column in columns])
        typical = scaled.new_tensor([column.get("typical", 0.0) for column in columns])
        return scaled * spread + typical

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor]:
        """Use the `answers` and not the scaled `outputs`: the truths are in the columns' units."""
        import torch

        predicted = torch.stack([*answers.values()], 1)
        return predicted, predicted.new_tensor(
            [[truth[name] for truth in truths] for name in answers]
        ).T

    def agreement(
        self, answers: Answers, truths: Sequence[Any], scoring: Scoring
    ) -> dict[tuple[str, str], float]:
        """Sum each column's absolute errors over the records."""
        sums = {}
        for name in truths[0]:
            true_values = answers[name].new_tensor([truth[name] for truth in truths])
            sums[name, "error"] = float((answers[name] - true_values).abs().sum())
        return sums
