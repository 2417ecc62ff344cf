"""Defines the metrics, such as AUROC and R², that are computed on held-out records.

Loss and accuracy are not here, because each task computes them itself. A metric is one function in
this file:

    @metric("value", larger_is_better=False)
    def largest_error(outputs: Tensor, y: Tensor) -> float:
        return float((outputs - y).abs().max())

The function gets the outputs (float32 [n, k]) and targets of all held-out records at once, on the
CPU. So a metric need not be a mean over records. With two classes, the event is class 1. Predicted
numbers are scaled so that errors have their column's unit (`Task.for_metrics`).

The function returns NaN if the metric does not apply to the records, and the metric is then left
out. Otherwise its value appears under the function's name in `Evaluation.figures`. The status, the
report, Prometheus, exported files and `training.best_by` read it from there.

`title_of` and `shown` format a figure for people. They need no PyTorch.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Literal, NamedTuple

from gossipd.quantities import MAX_FRACTION
from gossipd.tasks import Task, task_named
from gossipd.tasks.intervals import ANY, POSITIVE, SHARE, Bounds

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.risks import Risks

Compute = Callable[["Tensor", "Tensor"], float]
# How a value is written: 93.1 %, 0.874, or 12.5 with the unit of the predicted column.
Form = Literal["percent", "number", "unit"]


class Metric(NamedTuple):
    """A function of outputs and targets, and the names of the tasks that it is for."""

    compute: Compute
    tasks: tuple[str, ...]
    larger_is_better: bool
    # The name for people; '' uses the function's name. "{}" is replaced by " for EVENT".
    title: str = ""
    form: Form = "number"
    decides: bool = False
    """Whether the metric judges yes/no decisions, and so depends on the threshold."""
    needs_event: bool = False
    """Whether the metric needs an event, and so is left out with more than two classes."""
    bounds: Bounds | None = ANY
    """The metric's lowest and highest possible value. None for a metric that is biased on few
    records, and therefore gets no confidence interval.
    """


METRICS: dict[str, Metric] = {}


def metric(
    *tasks: str,
    larger_is_better: bool,
    title: str = "",
    form: Form = "number",
    decides: bool = False,
    needs_event: bool = False,
    bounds: Bounds | None = ANY,
) -> Callable[[Compute], Compute]:
    """Make a function a metric of these tasks. Raises ValueError for an unknown task, and for a
    name that another figure has."""
    names = tuple(task_named(name).name for name in tasks)

    def add(compute: Compute) -> Compute:
        if compute.__name__ in (*METRICS, "accuracy", "loss", "records"):
            raise ValueError(f"there is a figure called {compute.__name__} already")
        METRICS[compute.__name__] = Metric(
            compute, names, larger_is_better, title, form, decides, needs_event, bounds
        )
        return compute

    return add


def metrics_of(task: Task, width: int = 0) -> dict[str, Metric]:
    """The task's metrics by name, for a model with `width` outputs (0: any number)."""
    has_event = not task.has_classes or width in (0, 2)  # more than two classes have no event
    return {
        name: candidate
        for name, candidate in METRICS.items()
        if task.name in candidate.tasks and (has_event or not candidate.needs_event)
    }


def is_larger_better(name: str) -> bool:
    """Check whether a larger value of a figure is better. That is assumed for every unknown name,
    such as a training script's own metric.
    """
    return METRICS[name].larger_is_better if name in METRICS else name != "loss"


def bounds_of(name: str) -> Bounds | None:
    """See `Metric.bounds`."""
    if name in METRICS:
        return METRICS[name].bounds
    return SHARE if name == "accuracy" else ANY


def title_of(name: str, event: str = "") -> str:
    """What people call a figure: 'AUROC', or with the `event`, 'sensitivity for died'."""
    if name not in METRICS:
        return name
    title = METRICS[name].title or name.replace("_", " ")
    return title.format(f" for {event}" if event else "")


def form_of(name: str) -> Form:
    if name in METRICS:
        return METRICS[name].form
    return "percent" if name == "accuracy" else "number"


def shown(name: str, value: float, unit: str = "") -> str:
    """A figure's value for people. `unit` is that of the predicted column."""
    if form_of(name) == "percent" and value <= MAX_FRACTION:  # a script may have another scale
        return f"{100 * value:.1f} %"
    if form_of(name) == "unit":
        return f"{value:,.0f} {unit}".rstrip() if value >= 100 else f"{value:.3g} {unit}".rstrip()
    return f"{value:.3f}" if abs(value) < 1000 else f"{value:.3g}"


def risks(outputs: Tensor, y: Tensor) -> Risks:
    """Call `Risks.of`, which the metrics of classification share."""
    from gossipd.tasks.risks import Risks  # imported here: the daemon loads no numpy

    return Risks.of(outputs, y)


# Classes and labels.


@metric("class", "labels", larger_is_better=True, title="AUROC", bounds=SHARE)
def auroc(outputs: Tensor, y: Tensor) -> float:
    """The area under the ROC curve; of more classes, the mean of each against the rest."""
    return risks(outputs, y).auroc()


@metric("class", "labels", larger_is_better=True, title="average precision{}", bounds=SHARE)
def average_precision(outputs: Tensor, y: Tensor) -> float:
    """The area under the curve of precision and recall."""
    return risks(outputs, y).average_precision()


@metric(
    "class",
    "labels",
    larger_is_better=True,
    title="sensitivity{}",
    form="percent",
    decides=True,
    needs_event=True,
    bounds=SHARE,
)
def sensitivity(outputs: Tensor, y: Tensor) -> float:
    """The fraction of the events that the model finds."""
    return risks(outputs, y).recall(of_events=True)


@metric(
    "class",
    "labels",
    larger_is_better=True,
    title="specificity{}",
    form="percent",
    decides=True,
    needs_event=True,
    bounds=SHARE,
)
def specificity(outputs: Tensor, y: Tensor) -> float:
    """The fraction of the negative records that the model classifies as negative."""
    return risks(outputs, y).recall(of_events=False)


@metric("class", "labels", larger_is_better=True, form="percent", decides=True, bounds=SHARE)
def balanced_accuracy(outputs: Tensor, y: Tensor) -> float:
    """The mean of the accuracies in each class that the records have."""
    predicted = risks(outputs, y)
    # With more than two classes (`are_classes`), each class is the event once, and `recall` already
    # averages over them. Otherwise the negative class has to be added.
    return predicted.recall(of_events=True) if predicted.are_classes else _of_both(predicted.recall)


@metric("class", "labels", larger_is_better=True, title="macro F1", decides=True, bounds=SHARE)
def macro_f1(outputs: Tensor, y: Tensor) -> float:
    """The mean F1 score of the classes or labels that the records have or the model predicts."""
    predicted = risks(outputs, y)
    # With two classes, `f1` scores only one of them, so average both. Labels have y [n, k].
    has_two_classes = not predicted.are_classes and y.ndim <= 1
    return _of_both(predicted.f1) if has_two_classes else predicted.f1(of_events=True)


def _of_both(figure: Callable[..., float]) -> float:
    """Average a figure over the events and the non-events, leaving out NaN."""
    values = [figure(of_events=True), figure(of_events=False)]
    known = [value for value in values if not math.isnan(value)]
    return sum(known) / len(known) if known else math.nan


@metric("class", "labels", larger_is_better=False, bounds=POSITIVE)
def log_loss(outputs: Tensor, y: Tensor) -> float:
    """The cross-entropy in nats. A training script's own `loss` may be a different function."""
    task = task_named("class" if y.ndim == 1 else "labels")
    return float(task.losses(outputs, y).double().mean())


@metric("class", "labels", larger_is_better=False, title="Brier score", bounds=POSITIVE)
def brier(outputs: Tensor, y: Tensor) -> float:
    """The mean squared error of the probabilities."""
    return risks(outputs, y).brier()


@metric("class", "labels", larger_is_better=False, bounds=None)
def calibration_error(outputs: Tensor, y: Tensor) -> float:
    """How far probabilities are from how often they come true (ECE; Naeini et al., 2015)."""
    bins = risks(outputs, y).calibration_bins()
    total_error = sum(count * abs(predicted - observed) for predicted, observed, count in bins)
    return total_error / sum(count for _, _, count in bins)


# Values.


@metric("value", "amount", larger_is_better=True, title="R²", bounds=(-math.inf, 1.0))
def r2(outputs: Tensor, y: Tensor) -> float:
    """The fraction of the variance that the model explains; the mean of the columns that vary."""
    truth = y.double()
    unexplained = (outputs - truth).square().sum(0)
    explained = 1 - unexplained / (truth - truth.mean(0)).square().sum(0)
    return float(explained[(y != y[0]).any(0)].mean())


@metric("value", "amount", larger_is_better=False, form="unit", bounds=POSITIVE)
def mean_absolute_error(outputs: Tensor, y: Tensor) -> float:
    """The mean absolute error in the column's unit, averaged over the predicted columns."""
    return float((outputs - y).double().abs().mean())


# Times to an event.


@metric("survival", larger_is_better=True, title="C-index", bounds=SHARE)
def c_index(outputs: Tensor, y: Tensor) -> float:
    """Harrell's concordance: the fraction of comparable pairs of records in which the record with
    the earlier event has the higher hazard.
    """
    from gossipd.tasks.hazards import concordance  # imported here: the daemon loads no PyTorch

    return concordance(outputs[:, 0], *y.unbind(1))  # the scores, times and events
