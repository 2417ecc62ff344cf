"""Compute a model's figures from its outputs on some records, and those of the constant answer.

    scoring = Scoring.of(task, classes=("died", "survived"))
    seen = Predictions(outputs, y)
    scoring.figures(seen), scoring.figures(scoring.constant(seen, y_train))

A figure is "loss", "accuracy" or the name of a metric. It need not be a mean over records.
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

# Words in the names of classes that say which of two is the event. They only save a line in the
# job: the event is named wherever it matters, and `data.event` chooses it.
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
    """A model's `outputs` float32 [n, k] for records with the targets `y`, on the CPU. `groups`
    (int64 [n]) says which records belong together; None if each stands alone."""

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
    """Which of two classes is the event: the `chosen` one, or the one whose name says so, or else
    the second. Only names count, so that all owners mean the same. Classes without names are called
    0 and 1. Raises ValueError if `chosen` is not one of two classes."""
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
    """Of two classes, the one that sensitivity and average precision are about."""
    event_name: str = ""
    """Its name, '' unless there are two classes with names."""
    spreads: tuple[float, ...] = ()
    """By what each predicted column was divided for the model; empty if it was not."""
    unit: str = ""
    """That of the predicted columns, if they have one and the same."""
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
            number = event_of(classes, event)
            return cls(task, number, classes[number] if len(classes) == 2 else event)
        if task.has_events:
            return cls(task)
        units = {column.get("unit", "") for column in predicted}
        spreads = tuple(float(column.get("spread", 1.0)) for column in predicted)
        return cls(task, spreads=spreads, unit=units.pop() if len(units) == 1 else "")

    def main_figure(self, seen: Predictions) -> str:
        """The figure by which models are compared on these records: the task's main one, or the
        loss where they do not have that (an AUROC needs both classes)."""
        name = self.task.main_figure(seen.width)
        return name if math.isfinite(self.figure(name, seen)) else "loss"

    def figure(self, name: str, seen: Predictions) -> float:
        """One figure; NaN if these records do not have it."""
        return self._finite([name], seen).get(name, math.nan)

    def metrics(self, seen: Predictions) -> dict[str, float]:
        """The task's metrics that these records have."""
        return self._finite([*metrics_of(self.task)], seen)

    def figures(self, seen: Predictions) -> dict[str, float]:
        """The task's metrics that these records have, with accuracy and loss."""
        return self._finite(["accuracy", "loss", *metrics_of(self.task)], seen)

    def constant(self, seen: Predictions, y_train: Tensor) -> Predictions:
        """The same records, answered without a look at their inputs: with the one answer that fits
        the training targets best (the shares of the classes, the mean)."""
        answer = self.task.constant(y_train.cpu(), seen.width)
        return replace(seen, outputs=answer.expand(len(seen), -1))

    def risks(self, seen: Predictions) -> Risks | None:
        """For the ROC curve, the calibration plot and the number of events (`truth`); None if the
        answers are no probabilities."""
        if not self.task.gives_probabilities or not len(seen):
            return None
        return risks(*self.task.for_metrics(seen.outputs, seen.y, self))

    def _finite(self, names: Sequence[str], seen: Predictions) -> dict[str, float]:
        from gossipd.tasks.risks import shared  # imported here: the daemon loads no numpy

        if not len(seen) or math.isnan(seen.outputs.sum()):
            return {}
        task = self.task
        y = seen.y
        known = metrics_of(self.task, seen.width)
        if task.has_events and not task.strata(y).any():
            return {}
        deciding = self._deciding(seen.outputs)
        usual = task.for_metrics(seen.outputs, y, self)
        decided = usual if deciding is seen.outputs else task.for_metrics(deciding, y, self)
        figures: dict[str, Any] = {}
        with shared():
            for name in names:
                if name == "loss":
                    figures[name] = task.losses(seen.outputs, y).double().mean()
                elif name == "accuracy" and (right := task.correct(deciding, y)) is not None:
                    figures[name] = right.double().mean()
                elif name in known:
                    figures[name] = known[name].compute(
                        *(decided if known[name].decides else usual)
                    )
        return {name: float(value) for name, value in figures.items() if math.isfinite(value)}

    def _deciding(self, outputs: Tensor) -> Tensor:
        """Outputs whose usual decisions are those at the threshold."""
        if self.threshold == 0.5 and self.event:
            return outputs
        shifted = outputs.clone()
        moved = shifted[:, self.event] if self.task.has_classes else shifted
        moved -= math.log(self.threshold / (1 - self.threshold))
        if not self.event:  # a tie goes to the first class, as for the accuracy
            moved.nextafter_(moved.new_tensor(math.inf))
        return shifted
