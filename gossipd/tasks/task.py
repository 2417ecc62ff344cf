"""The interface of a task: it checks targets, computes the loss, and turns outputs into answers.

Shapes: a model's `outputs` are float [..., b, k] for b records. Targets `y` are int64 [..., b] if
the task has classes, and otherwise float32 [..., b, m]; m need not be k. The laboratory uses the
leading dimensions for many models at once.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Predictions, Scoring

Answers = Mapping[str, "Tensor"]  # of n records: float64 [n] by the name of each answer
CONSTANT_STEPS = 100  # of the search for the best constant answer


class Task(ABC):
    """One kind of target. The defaults fit a task with one output for each column of y."""

    name: str
    """The value of `data.target`."""
    title: str
    """What a paper calls the task."""
    predicts: str
    """What the model predicts, for the help of `data.target`."""
    loss_name: str
    """What a paper calls the loss."""
    main_metric: Literal["accuracy", "loss"] = "loss"
    """The mean over records that comparisons of all releases have. Accuracy needs `correct`. See
    also `main_figure`."""
    has_classes = False
    """Whether each record has one class. Partitions by class and flipped labels need that."""
    gives_probabilities = False
    """Whether the answers are probabilities, and exp(−loss) is that of the right answer."""
    has_own_losses = True
    """Whether a record's loss depends on no other record. Private training needs that."""
    has_events = False
    """Whether all figures rest on the records with an event, which have the stratum 1. A model of
    such a task is exported with a `baseline`."""
    several_columns = ""
    """Completes "several columns can be predicted if …"; '' if this task cannot do that."""
    drafted_rate: float | None = None
    """The learning rate that `gossipd init` writes; None for the default."""
    drafted_penalty = 20.0
    """The `optimizer.penalty` that it writes for one predicted column."""

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        """Whether the task can predict table columns of these kinds (number, yes/no, category,
        event for one with `events`, amount for one with `never_negative`), in the order of their
        names."""
        return False

    def targets(self, y: Tensor) -> Tensor:
        """The y of a data source, checked and converted. Raises ValueError with the reason."""
        y = y[:, None] if y.ndim == 1 else y
        if y.ndim != 2 or not y.shape[1] or y.is_complex():
            raise ValueError(
                f"y must be real numbers [n] or [n, k] for data.target = {self.name!r},"
                f" not {y.dtype} {tuple(y.shape)}"
            )
        y = y.float()
        if not y.isfinite().all():
            raise ValueError("y holds NaN or infinity; clean or drop these samples")
        return y

    def width(self, y: Tensor, y_test: Tensor, names: Sequence[str]) -> int:
        """How many outputs the model needs. `names` are the job's `data.classes`, or empty. Raises
        ValueError if they do not fit the targets."""
        count = y.shape[1]
        if y_test.shape[1] != count or len(names) not in (0, count):
            raise ValueError(
                f"y has {count} columns, y_test {y_test.shape[1]}, and the job's data.classes"
                f" {len(names)} names; they must agree (or leave data.classes out)"
            )
        return count

    def strata(self, y: Tensor) -> Tensor:
        """A group number for each record, int64 [n]. The same share of each group is held out."""
        return y.new_zeros(len(y)).long()

    @abstractmethod
    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        """The loss of each record, float32 [..., b], for float32 outputs.

        Unless `has_own_losses`, it is the record's term in the loss of the b records together, and
        the task has its own `batch_losses`."""

    def batch_losses(self, outputs: Tensor, y: Tensor, shares: Tensor) -> Tensor:
        """The mean loss of each of n batches, float32 [n], for outputs [n, b, k]. `shares` [n, b]
        are 1 / the batch's length, or 0 where a shorter batch is padded."""
        every = self.losses(outputs.flatten(0, 1), y.flatten(0, 1))
        return (every.view_as(shares) * shares).sum(1)

    def loss(self, outputs: Tensor, y: Tensor, reduction: str = "mean") -> Tensor:
        """The mean or the sum of a batch's losses, float32 []."""
        losses = self.losses(outputs, y)
        return losses.sum() if reduction == "sum" else losses.mean()

    def misfits(self, outputs: Tensor, y: Tensor) -> Tensor:
        """How badly the model fits each of n records, float32 [n], as an attacker would measure it
        to recognise training records."""
        return self.losses(outputs, y)

    def correct(self, outputs: Tensor, y: Tensor) -> Tensor | None:
        """How right each record's answer is, from 0 to 1, [..., b]. The mean is the accuracy. None
        if the task has no accuracy. Other figures are in `gossipd.tasks.metrics`."""
        return None

    def main_figure(self, width: int) -> str:
        """The figure that matters most for a model with `width` outputs."""
        return self.main_metric

    def for_metrics(self, outputs: Tensor, y: Tensor, scoring: Scoring) -> tuple[Tensor, Tensor]:
        """Outputs and targets as `gossipd.tasks.metrics` takes them."""
        return outputs, y

    def constant(self, y: Tensor, width: int) -> Tensor:
        """The outputs float32 [k] with the lowest loss, if all of the records y get the same ones.
        Without a formula, gradient descent finds them."""
        import torch

        def loss_of(answer: Tensor) -> Tensor:
            return self.loss(answer.expand(len(y), -1), y)

        answer = torch.zeros(width)
        rate = 1.0
        for _ in range(CONSTANT_STEPS):
            with torch.enable_grad():
                loss = loss_of(answer.requires_grad_())
                (slope,) = torch.autograd.grad(loss, answer)
            answer = answer.detach()
            tried = answer - rate * slope
            if loss_of(tried) < loss:
                answer = tried
                rate *= 1.5
            else:
                rate /= 4
        return answer

    def paired(self, outputs: Tensor, y: Tensor) -> tuple[Tensor, Tensor] | None:
        """Scores and targets, both [n, m], that rise together in each column if the model has
        learnt something (`gossipd.tasks.lead`). None if there are no such pairs."""
        return (outputs, y) if outputs.shape == y.shape else None

    def error_in_unit(self, loss: float, spread: float) -> tuple[str, float] | None:
        """The mean loss as an error in the unit of the one predicted column, with its name. The
        model sees that column divided by `spread`. None if the loss has no such meaning."""
        return None

    def baseline(
        self, seen: Predictions, columns: Mapping[str, Mapping[str, Any]], least: int
    ) -> dict[str, Any] | None:
        """What answers need besides the outputs, as JSON for a model's file, from the training
        records. No figure in it rests on fewer than `least` of them. `columns`: `data.columns`."""
        return None

    def with_baseline(self, table: Any) -> Task:
        """The task that answers with this `baseline`, or without one (None). Raises ValueError."""
        return self

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        """What float32 outputs [n, k] mean for a user, [n, a]. `columns` are the predicted ones of
        `data.columns`, or empty."""
        return outputs

    def answer_names(self, classes: Sequence[str], columns: Sequence[str]) -> Sequence[str]:
        """The names of the a answers, from the job's `data.classes` and the names of the predicted
        columns. If there are none, the answers are numbered."""
        return classes or columns

    def is_probability(self, answer: str) -> bool:
        """Whether the answer with this name is a probability."""
        return self.gives_probabilities

    def meaning(self, answers: Sequence[str]) -> list[str]:
        """Lines that explain the answers with these names, where the names are not enough."""
        return []

    def decisions(self, answers: Answers, scoring: Scoring) -> list[Any] | None:
        """What follows for each record at the threshold: a class, or the labels that apply. None
        if the task decides nothing."""
        return None

    def truths(self, y: Tensor, names: Sequence[str]) -> list[Any]:
        """Each record's target as `gossipctl predict` shows it: a word, or numbers by name. `names`
        are those of the answers."""
        return [dict(zip(names, row, strict=True)) for row in y.tolist()]

    def truth_text(self, truth: Mapping[str, float]) -> str:
        """One of the `truths` in words; '' to show its numbers."""
        return ""

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor] | None:
        """Outputs and targets for the metrics of `gossipctl predict`, of one or more records whose
        `truths` are known. Numbers have their own unit. None if there are no such metrics."""
        return None

    def agreement(
        self, answers: Answers, truths: Sequence[Any], scoring: Scoring
    ) -> dict[tuple[str, str], float]:
        """How good the answers for one or more records are, for `gossipctl predict`: sums over the
        records, by the name of an answer or '', and "accuracy" or (absolute) "error"."""
        return {}
