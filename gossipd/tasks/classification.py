"""The task `class`: each record belongs to one of k classes, and the model outputs k logits.

The answers are the classes' probabilities, and a truth is a class's name. `Task` documents the
methods.
"""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.tasks.task import Answers, Task

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Scoring

# Labels with more classes are probably regression targets or identifiers.
MAX_CLASSES = 100_000


class Classification(Task):
    """The targets y are class numbers, int64 [n]. The loss is the cross-entropy in nats."""

    name = "class"
    title = "classification"
    predicts = "its class number"
    loss_name = "cross-entropy"
    main_metric = "accuracy"
    has_classes = True
    gives_probabilities = True
    # The L2 penalty of a draft, twice that of `Task`. Only the difference w between two classes'
    # weights matters. The model stores it as w/2 and −w/2, whose squares sum to only half of w².
    drafted_penalty = 40.0

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        """Accept one predicted column of a table, unless it is numeric."""
        return len(kinds) == 1 and kinds[0] not in ("number", "amount")

    def targets(self, y: Tensor) -> Tensor:
        if y.ndim != 1:
            raise ValueError(f"y must be [n] class numbers, not {tuple(y.shape)}")
        are_integers = y.isfinite().all() and y.equal(y.round() if y.is_floating_point() else y)
        if y.is_complex() or not are_integers:
            raise ValueError(
                "labels must be whole class numbers 0, 1, …; for other numbers set"
                ' data.target = "value"'
            )
        y = y.long()
        if len(y) and not 0 <= int(y.min()) <= int(y.max()) < MAX_CLASSES:
            raise ValueError(
                f"labels must lie in 0 … {MAX_CLASSES - 1}, but go from {int(y.min())} to"
                f" {int(y.max())}; number the classes from 0"
            )
        return y

    def width(self, y: Tensor, y_test: Tensor, names: Sequence[str]) -> int:
        """Return k: the number of the job's class `names`, or else the highest label plus 1."""
        classes = int(max(y.max(), y_test.max())) + 1
        if max(classes, len(names)) < 2:  # an owner may have only one of the job's classes
            raise ValueError("all labels are 0; at least two classes are needed")
        if names and classes > len(names):
            raise ValueError(
                f"label {classes - 1} has no name among the {len(names)} classes of the job's"
                " data.classes"
            )
        return len(names) or classes

    def strata(self, y: Tensor) -> Tensor:
        return y

    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        from torch.nn import functional

        return functional.cross_entropy(outputs.movedim(-1, 1), y, reduction="none")

    def loss(self, outputs: Tensor, y: Tensor, reduction: str = "mean") -> Tensor:
        """Let PyTorch take the mean or sum. Reducing `losses` would differ in the last bits."""
        from torch.nn import functional

        return functional.cross_entropy(outputs, y, reduction=reduction)

    def correct(self, outputs: Tensor, y: Tensor) -> Tensor:
        return outputs.argmax(-1) == y

    def main_figure(self, width: int) -> str:
        return "auroc" if width == 2 else "accuracy"

    def for_metrics(self, outputs: Tensor, y: Tensor, scoring: Scoring) -> tuple[Tensor, Tensor]:
        # `scoring.event` is the event's class. The metrics expect 1, so swap the classes for 0.
        is_event_first = outputs.shape[1] == 2 and scoring.event == 0
        return (outputs.flip(1), 1 - y) if is_event_first else (outputs, y)

    def constant(self, y: Tensor, width: int) -> Tensor:
        """Return the log frequencies of the classes. An absent class counts as half a record, so
        that the loss stays finite.
        """
        counts = y.bincount(minlength=width).float().clamp_min(0.5)
        return (counts / counts.sum()).log()

    def paired(self, outputs: Tensor, y: Tensor) -> tuple[Tensor, Tensor]:
        """Return two tables [n, m], whose columns correlate if the model has learnt something."""
        # Two classes give one column: the log odds of class 1, against the label.
        if outputs.shape[1] == 2:
            return outputs[:, 1:] - outputs[:, :1], y[:, None]
        # More classes give one column for each class that occurs: its log probability, against
        # whether the record has that class.
        present = y.bincount().nonzero()[:, 0]
        return outputs.log_softmax(1)[:, present], (y[:, None] == present).float()

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        return outputs.softmax(1)

    def answer_names(self, classes: Sequence[str], columns: Sequence[str]) -> Sequence[str]:
        return classes

    def decisions(self, answers: Answers, scoring: Scoring) -> list[str]:
        """Predict each record's class: the most probable one, unless two classes have a threshold
        other than 0.5. `answers` maps each class's name to its probabilities, [n].
        """
        import torch

        names = [*answers]
        if len(names) != 2 or scoring.threshold == 0.5:
            chosen = torch.stack([*answers.values()], 1).argmax(1)
        else:
            is_event = answers[names[scoring.event]] > scoring.threshold
            chosen = torch.where(is_event, scoring.event, 1 - scoring.event)
        return [names[number] for number in chosen.tolist()]

    def truths(self, y: Tensor, names: Sequence[str]) -> list[Any]:
        """Return each record's class by name, or its number as text if it has no name."""
        return [names[label] if label < len(names) else str(label) for label in y.tolist()]

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor] | None:
        """Return the outputs, and the truths as class numbers, for computing metrics."""
        numbers = {name: number for number, name in enumerate(answers)}
        if not numbers.keys() >= set(truths):  # a class that the model does not have
            return None
        return outputs, outputs.new_tensor([numbers[truth] for truth in truths]).long()

    def agreement(
        self, answers: Answers, truths: Sequence[Any], scoring: Scoring
    ) -> dict[tuple[str, str], float]:
        """Count the right `decisions`. In the key, '' means whole records, not a single answer."""
        return {("", "accuracy"): sum(map(operator.eq, self.decisions(answers, scoring), truths))}
