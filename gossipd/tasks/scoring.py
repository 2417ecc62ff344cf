"""Computes a model's figures from its outputs on some records, and those of the constant answer.

    scoring = Scoring.of(task, classes=("died", "survived"))
    seen = Predictions(outputs, y)
    scoring.figures(seen), scoring.figures(scoring.constant(seen, y_train))

A figure's name is "loss", "accuracy" or that of a metric. It need not be a mean over records.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from gossipd.tasks.metrics import metrics_of, risks
from gossipd.tasks.task import Task

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.risks import Risks

# Words in class names from which the event is guessed. A wrong guess does little harm: the user is
# shown the event's name wherever it matters, and the job's `data.event` overrides the guess.
EVENTS = re.compile(
    "1|yes|true|ja|oui|positive|pos|present|died|dead|death|deceased|ill|sick|diseased?|abnormal"
    "|malignant|cancer|tumou?r|case|event|relapse|readmitted|fraud|spam|churn(ed)?|default"
    "|defect(ive)?|faulty|fail(ed|ure)?|anomaly|bad"
)
NON_EVENTS = re.compile(
    "0|no|not|non|none|false|nein|negative|neg|absent|survived|alive|healthy|normal|benign|control"
    "|ok|good|pass(ed)?|living|censored"
)


@dataclass(frozen=True, slots=True)
class Predictions:
    """A model's outputs for n records, on the CPU.

    - `outputs`: float32 [n, k];
    - `y`: the records' targets;
    - `groups`: int64 [n], equal within a group of records. None if all records are independent.
    """

    outputs: Tensor
    y: Tensor
    groups: Tensor | None = None

    def __len__(self) -> int:
        return len(self.y)

    @property
    def width(self) -> int:
        """The number of outputs for each record."""
        return self.outputs.shape[1]

    def only(self, chosen: Tensor) -> Predictions:
        """Select some records by a mask bool [n], or by indices, which may repeat."""
        groups = None if self.groups is None else self.groups[chosen]
        return Predictions(self.outputs[chosen], self.y[chosen], groups)


def event_of(classes: Sequence[str], chosen: str = "") -> int:
    """Return the index of the event among two classes. Raises ValueError if `chosen` is given, but
    is not one of two classes.

    The event is the class named `chosen`, or else the class whose name suggests it, or else the
    second class. Only the names count, not the data, so that all peers choose the same class.
    Classes without names are called 0 and 1.
    """
    names = [*classes] or ["0", "1"]
    if chosen:
        if len(names) != 2:
            raise ValueError(
                f"only one of two classes can be the event, and there are {len(names)}"
            )
        if chosen not in names:
            raise ValueError(f"{chosen!r:.80} is neither {names[0]!r:.80} nor {names[1]!r:.80}")
        return names.index(chosen)
    return 0 if len(names) == 2 and leaning(names[0]) > leaning(names[1]) else 1


def leaning(name: str) -> int:
    """Guess from a class's name whether it is the event: 1 for 'disease', −1 for 'no disease', 0
    for a name that says neither."""
    words = re.findall(r"[^\W_]+", name.casefold())
    if any(map(NON_EVENTS.fullmatch, words)):
        return -1
    return int(any(map(EVENTS.fullmatch, words)))


@dataclass(frozen=True, slots=True)
class Scoring:
    """What the figures of a task need to know besides outputs and targets."""

    task: Task
    event: int = 1
    """With two classes, the index of the event."""
    event_name: str = ""
    """The name of that class; '' unless there are two classes with names."""
    spreads: tuple[float, ...] = ()
    """The number by which each predicted column was divided for the model; empty if the columns
    were not scaled.
    """
    unit: str = ""
    """The unit of the predicted columns if all have the same unit; else ''."""
    threshold: float = 0.5
    """The probability above which the model decides for the event, or for a label."""

    @classmethod
    def of(
        cls,
        task: Task,
        *,
        classes: Sequence[str] = (),
        columns: Mapping[str, Mapping[str, Any]] | None = None,
        event: str = "",
    ) -> Scoring:
        """Build it from the names of the classes, and the job's `data.columns` and `data.event`.
        Raises ValueError if that event is no class."""
        predicted = [
            column for _, column in sorted((columns or {}).items()) if column.get("predict")
        ]
        if task.has_classes:
            index = event_of(classes, event)
            return cls(task, event=index, event_name=classes[index] if len(classes) == 2 else event)
        if task.has_events:  # survival analysis, whose scores have no scale and no unit
            return cls(task)
        units = {column.get("unit", "") for column in predicted}
        spreads = tuple(float(column.get("spread", 1.0)) for column in predicted)
        return cls(task, spreads=spreads, unit=units.pop() if len(units) == 1 else "")

    def main_figure(self, seen: Predictions) -> str:
        """Return the name of the figure by which models are compared on these records. That is the
        task's main figure, or "loss" if the main figure is undefined here (an AUROC needs both
        classes).
        """
        name = self.task.main_figure(seen.width)
        return name if math.isfinite(self.figure(name, seen)) else "loss"

    def figure(self, name: str, seen: Predictions) -> float:
        """Compute one figure; NaN if it is undefined for these records."""
        return self._finite_figures([name], seen).get(name, math.nan)

    def metrics(self, seen: Predictions) -> dict[str, float]:
        """Compute the task's metrics that are defined for these records."""
        return self._finite_figures([*metrics_of(self.task)], seen)

    def figures(self, seen: Predictions) -> dict[str, float]:
        """Like `metrics`, with the accuracy and the loss."""
        return self._finite_figures(["accuracy", "loss", *metrics_of(self.task)], seen)

    def constant(self, seen: Predictions, y_train: Tensor) -> Predictions:
        """Return the constant answer of the training targets `y_train`, for the same records."""
        answer = self.task.constant(y_train.cpu(), seen.width)
        return replace(seen, outputs=answer.expand(len(seen), -1))

    def risks(self, seen: Predictions) -> Risks | None:
        """Return the data for the ROC curve, the calibration plot and the number of events. Returns
        None if the task predicts no probabilities, or there are no records.
        """
        if not self.task.gives_probabilities or not len(seen):
            return None
        return risks(*self.task.for_metrics(seen.outputs, seen.y, self))

    def _finite_figures(self, names: Sequence[str], seen: Predictions) -> dict[str, float]:
        """Compute the named figures, and leave out those that are undefined or not finite."""
        from gossipd.tasks.risks import shared  # imported here: the daemon loads no numpy

        if not len(seen) or math.isnan(seen.outputs.sum()):
            return {}
        task = self.task
        y = seen.y
        task_metrics = metrics_of(self.task, seen.width)
        # Survival analysis has no figures without an event. There, `strata` is 1 for each event.
        if task.has_events and not task.strata(y).any():
            return {}
        # Figures that count decisions, such as the accuracy, depend on the threshold, and so get
        # the shifted outputs. All others get the plain ones.
        shifted_outputs = self._shifted_to_threshold(seen.outputs)
        plain_arguments = task.for_metrics(seen.outputs, y, self)
        shifted_arguments = (
            plain_arguments
            if shifted_outputs is seen.outputs
            else task.for_metrics(shifted_outputs, y, self)
        )
        figures: dict[str, Any] = {}
        with shared():  # the metrics reuse one `Risks`
            for name in names:
                if name == "loss":
                    figures[name] = task.losses(seen.outputs, y).double().mean()
                elif (
                    name == "accuracy"
                    and (correctness := task.correct(shifted_outputs, y)) is not None
                ):
                    figures[name] = correctness.double().mean()
                elif name in task_metrics:
                    figures[name] = task_metrics[name].compute(
                        *(shifted_arguments if task_metrics[name].decides else plain_arguments)
                    )
        return {name: float(value) for name, value in figures.items() if math.isfinite(value)}

    def _shifted_to_threshold(self, outputs: Tensor) -> Tensor:
        """Shift the logits so that the usual decision at 0.5 equals the decision at `threshold`."""
        is_event_first = self.event == 0
        if self.threshold == 0.5 and not is_event_first:
            return outputs
        shifted = outputs.clone()
        # Subtract the threshold's logit, in place: from the event's column, or from all labels.
        event_logits = shifted[:, self.event] if self.task.has_classes else shifted
        event_logits -= math.log(self.threshold / (1 - self.threshold))
        # If two logits are equal, the accuracy decides for class 0, but the metrics decide against
        # the event. These disagree if class 0 is the event. So raise its logit by the smallest
        # possible amount, which breaks the tie.
        if is_event_first:
            event_logits.nextafter_(event_logits.new_tensor(math.inf))
        return shifted
