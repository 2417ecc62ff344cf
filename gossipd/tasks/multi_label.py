"""The task `labels`: any of k labels can apply to a record, and the model outputs k logits.

The answers are the labels' probabilities, and a truth has a number for each label. `Task` documents
the methods.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from typing import TYPE_CHECKING, Any

from gossipd.tasks.task import Answers, Task

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Scoring


class MultiLabel(Task):
    """The targets y are float32 [n, k], each 0 or 1. The loss is the mean binary cross-entropy over
    the k labels, and the accuracy is the fraction of correct labels.
    """

    name = "labels"
    title = "multi-label classification"
    predicts = "0 or 1 for each of several labels"
    loss_name = "binary cross-entropy"
    main_metric = "accuracy"
    gives_probabilities = True
    several_columns = "all are yes/no"

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        return len(kinds) > 1 and set(kinds) == {"yes/no"}

    def targets(self, y: Tensor) -> Tensor:
        y = super().targets(y)
        if not ((y == 0) | (y == 1)).all():
            raise ValueError(f'y must be 0 or 1 for each label with data.target = "{self.name}"')
        return y

    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        from torch.nn import functional

        return functional.binary_cross_entropy_with_logits(outputs, y, reduction="none").mean(-1)

    def correct(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Return the fraction of each record's labels that are right at the probability 0.5."""
        return ((outputs > 0) == (y > 0.5)).float().mean(-1)

    def main_figure(self, width: int) -> str:
        return "auroc"

    def constant(self, y: Tensor, width: int) -> Tensor:
        """Return the logit of each label's frequency. The frequency is kept at least half a record
        away from 0 and from 1, so that the logit is finite.
        """
        return y.mean(0).logit(0.5 / len(y))

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        return outputs.sigmoid()

    def decisions(self, answers: Answers, scoring: Scoring) -> list[list[str]]:
        """For each record, list the labels whose probability is above the threshold."""
        applies = ((values > scoring.threshold).tolist() for values in answers.values())
        return [[*compress(answers, row)] for row in zip(*applies, strict=True)]

    def truth_text(self, truth: Mapping[str, float]) -> str:
        return ", ".join(name for name, value in truth.items() if value > 0) or "none"

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor]:
        rows = [[truth[name] > 0 for name in answers] for truth in truths]
        return outputs, outputs.new_tensor(rows)

    def agreement(
        self, answers: Answers, truths: Sequence[Any], scoring: Scoring
    ) -> dict[tuple[str, str], float]:
        """Count for each label the records for which it is decided correctly."""
        sums = {}
        for name in truths[0]:
            decided = answers[name] > scoring.threshold
            # Compare with 0, because a table stores "no" as −1.
            true_labels = decided.new_tensor([truth[name] > 0 for truth in truths])
            sums[name, "accuracy"] = float((decided == true_labels).sum())
        return sums
