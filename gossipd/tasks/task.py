"""Defines `Task`, which checks targets, computes the loss, and converts outputs to answers.

Shapes: a model's `outputs` are float [..., b, k] for b records. Targets `y` are int64 [..., b] if
the task has classes, and otherwise float32 [..., b, m]; m need not equal k. The laboratory uses the
leading dimensions to compute many models at once.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Predictions, Scoring

Answers = Mapping[str, "Tensor"]  # for n records: a float64 tensor [n] for each answer's name
CONSTANT_STEPS = 100  # the steps of gradient descent in `Task.constant`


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
    """The figure by which all releases of gossipd, also old ones, can compare models. "accuracy"
    needs the method `correct`. `main_figure` may prefer another figure, such as the AUROC.
    """
    has_classes = False
    """Whether each record has exactly one class. Simulations need that to split data by class, and
    to flip labels."""
    gives_probabilities = False
    """Whether the answers are probabilities, so that exp(−loss) is the probability of the right
    answer.
    """
    has_own_losses = True
    """Whether a record's loss depends on no other record. Differential privacy needs that."""
    has_events = False
    """True for survival analysis, where all figures depend on the records with an event. These
    records have the stratum 1 (see `strata`). A model of such a task is exported with a `baseline`.
    """
    several_columns = ""
    """The end of the sentence "several columns can be predicted if …", for error messages; '' if
    the task predicts only one column."""
    drafted_rate: float | None = None
    """The learning rate that `gossipd init` writes; None for the default."""
    drafted_penalty = 20.0
    """The `optimizer.penalty` that `gossipd init` writes for one predicted column."""

    def takes_columns(self, kinds: Sequence[str]) -> bool:
        """Check whether the task can predict table columns of these kinds, which are in the order
        of the columns' names.

        A kind is "number", "yes/no", "category", "event" (a column with the setting `events`) or
        "amount" (a column with `never_negative`).
        """
        return False

    def targets(self, y: Tensor) -> Tensor:
        """Check the targets from a data source, and convert them to the task's dtype and shape.
        Raises ValueError with the reason.
        """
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
        """Return each record's stratum, int64 [n]. The same fraction of each stratum is held out
        for evaluation.
        """
        return y.new_zeros(len(y)).long()

    @abstractmethod
    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        """The loss of each record, float32 [..., b], for float32 outputs.

        If `has_own_losses` is false, this is the record's term in the common loss of the b records,
        and the task must override `batch_losses`.
        """

    def batch_losses(self, outputs: Tensor, y: Tensor, shares: Tensor) -> Tensor:
        """Return the mean loss of each of n batches, float32 [n], for outputs [n, b, k]. `shares`
        [n, b] has each record's weight: 1 / the batch's length, or 0 for padding.
        """
        record_losses = self.losses(outputs.flatten(0, 1), y.flatten(0, 1))
        return (record_losses.view_as(shares) * shares).sum(1)

    def loss(self, outputs: Tensor, y: Tensor, reduction: str = "mean") -> Tensor:
        """The mean or the sum of a batch's losses, float32 []."""
        losses = self.losses(outputs, y)
        return losses.sum() if reduction == "sum" else losses.mean()

    def misfits(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Measure how badly the model fits each of n records, float32 [n]. A membership inference
        attack would use this value to recognise training records.
        """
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
        """Return the constant answer: the output float32 [k] with the lowest loss if all records
        get it. `y` has the records' targets, and `width` is k. This default uses gradient descent;
        a task with a formula overrides it.
        """
        import torch

        def loss_of(output: Tensor) -> Tensor:
            return self.loss(output.expand(len(y), -1), y)

        output = torch.zeros(width)
        rate = 1.0
        for _ in range(CONSTANT_STEPS):
            with torch.enable_grad():
                loss = loss_of(output.requires_grad_())
                (gradient,) = torch.autograd.grad(loss, output)
            output = output.detach()
            tried = output - rate * gradient
            if loss_of(tried) < loss:  # take only steps that help, and adapt the rate to that
                output = tried
                rate *= 1.5
            else:
                rate /= 4
        return output

    def paired(self, outputs: Tensor, y: Tensor) -> tuple[Tensor, Tensor] | None:
        """Return scores and targets, both [n, m], whose columns correlate if the model has learnt
        something. `gossipd.tasks.lead` tests that correlation. Returns None if the task has no such
        pairs.
        """
        return (outputs, y) if outputs.shape == y.shape else None

    def error_in_unit(self, loss: float, spread: float) -> tuple[str, float] | None:
        """Convert a mean loss to an error in the unit of the single predicted column. Returns the
        error's name and value, or None if the loss has no such meaning. The model's targets are
        that column divided by `spread`.
        """
        return None

    def baseline(
        self, seen: Predictions, columns: Mapping[str, Mapping[str, Any]], least: int
    ) -> dict[str, Any] | None:
        """Estimate what `answers` needs besides the outputs, such as a baseline hazard, as JSON for
        the exported file. Returns None if nothing is needed.

        `seen` has the predictions on the training records, and `columns` is the job's
        `data.columns`. For privacy, every number in the result must depend on at least `least`
        records.
        """
        return None

    def with_baseline(self, table: Any) -> Task:
        """Return a task whose answers use `table`, the JSON from `baseline` or None. Raises
        ValueError if that is invalid.
        """
        return self

    def answers(self, outputs: Tensor, columns: Sequence[Mapping[str, Any]]) -> Tensor:
        """Convert float32 outputs [n, k] to answers [n, a]. `columns` has the settings of the
        predicted columns from the job's `data.columns`, or is empty.
        """
        return outputs

    def answer_names(self, classes: Sequence[str], columns: Sequence[str]) -> Sequence[str]:
        """Return the names of the answers, from the job's `data.classes` or the names of the
        predicted columns. If the result is empty, the caller numbers the answers.
        """
        return classes or columns

    def is_probability(self, answer: str) -> bool:
        return self.gives_probabilities

    def meaning(self, answers: Sequence[str]) -> list[str]:
        """Lines that explain the answers with these names, where the names are not enough."""
        return []

    def decisions(self, answers: Answers, scoring: Scoring) -> list[Any] | None:
        """Decide for each record at the scoring's threshold: return its class, or the labels that
        apply. Returns None if the task makes no decisions.
        """
        return None

    def truths(self, y: Tensor, names: Sequence[str]) -> list[Any]:
        """Return each record's target as `gossipctl predict` shows it: a word, or numbers by name.
        `names` are the names of the answers.
        """
        return [dict(zip(names, row, strict=True)) for row in y.tolist()]

    def truth_text(self, truth: Mapping[str, float]) -> str:
        """One of the `truths` in words; '' to show its numbers."""
        return ""

    def compared(
        self, outputs: Tensor, answers: Answers, truths: Sequence[Any]
    ) -> tuple[Tensor, Tensor] | None:
        """Return the outputs and targets from which `gossipctl predict` computes metrics, for one
        or more records with known `truths`. Numbers are in their own unit. Returns None if the task
        has no such metrics.
        """
        return None

    def agreement(
        self, answers: Answers, truths: Sequence[Any], scoring: Scoring
    ) -> dict[tuple[str, str], float]:
        """Measure how well the answers agree with the truths, for `gossipctl predict`. Each value
        is a sum over the records. Its key is a pair: the name of an answer ('' for the whole
        record), and either "accuracy" or "error" (the absolute error).
        """
        return {}
