"""Computes accuracy, loss and the task's other metrics of a model on held-out records.

This takes two calls, because the metrics cost more than a small model's forward pass. `evaluate`
computes accuracy and loss, and can keep the outputs as *predictions*. From these, `scored` computes
the other metrics, and compares the model with the constant answer.

The model runs in evaluation mode, without gradients. Afterwards each module has its previous mode,
so a frozen BatchNorm stays frozen.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import torch
from torch import Tensor, nn

from gossipd.messages import Message
from gossipd.tasks.lead import lead
from gossipd.tasks.metrics import metrics_of
from gossipd.tasks.scoring import Predictions, Scoring
from learner import seeds
from learner.data.dataset import Dataset
from learner.data.disk.readers import Inputs
from learner.data.held_out.choosing import choosing
from learner.data.read_ahead import in_order, portion_size
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.metadata.constant_answer import FEW, is_ahead
from learner.protocol.messages import Scores
from learner.training.objective import Objective

PORTION = 64  # samples whose losses are computed at a time
# The most output values that are kept, 32 MiB: 4 million samples with 2 classes, or 8,000 with
# 1,000 classes.
KEPT_OUTPUTS = 1 << 23
# A survival model's baseline hazard is computed for each checkpoint, so it must be cheap. It uses
# as many samples as fit into this many input values, but at least FEW_FOR_BASELINE if they exist.
VALUES_FOR_BASELINE = 1 << 23
FEW_FOR_BASELINE = 2000


@dataclass(frozen=True, slots=True)
class Evaluation:
    """The metrics of one model. A training script may leave out any metric, and add its own."""

    accuracy: float | None  # a fraction; None if the task has no accuracy
    loss: float | None  # the task's mean loss
    samples: int  # the number of evaluated records; 0 if unknown
    figures: dict[str, float] = field(default_factory=dict)  # the other metrics, by name
    predictions: Predictions | None = field(default=None, compare=False, repr=False)
    scores: Scores | None = None  # from `scored`: the metrics of each half and the constant answer
    counted: int = 0  # for a script without predictions: a lower bound on its evaluated records
    is_of_other_weights: bool = False  # a script has scored another model, so there are no metrics

    @property
    def metrics(self) -> dict[str, float]:
        """All its figures by name."""
        figures = {"accuracy": self.accuracy, "loss": self.loss, **self.figures}
        return {name: value for name, value in figures.items() if value is not None}


def mean_of(evaluations: Iterable[Evaluation]) -> Evaluation:
    """Average each figure over the evaluations that have it."""
    values: dict[str, list[float]] = {}
    for evaluation in evaluations:
        for name, value in evaluation.metrics.items():
            values.setdefault(name, []).append(value)
    means = {name: statistics.fmean(metric_values) for name, metric_values in values.items()}
    return Evaluation(
        means.pop("accuracy", None), means.pop("loss", None), samples=0, figures=means
    )


def kept_samples(count: int, width: int) -> Tensor | None:
    """Choose the samples whose outputs are kept, out of `count` samples with `width` outputs each.
    Returns a random mask, bool [count], which is the same in every call, or None to keep all.
    """
    most = max(1, KEPT_OUTPUTS // width)
    if count <= most:
        return None
    generator = seeds.generator(0, seeds.SHARED, "samples for metrics")
    return torch.randperm(count, generator=generator) < most


class KeptOutputs:
    """Collects one model's outputs for the metrics, which need all samples at once."""

    def __init__(self, y: Tensor) -> None:
        """`y` are the targets of all samples."""
        self._y = y.cpu()
        self._portions: list[Tensor] = []
        self._is_kept: Tensor | None = None  # see `kept_samples`
        self._seen = 0  # the number of samples that were added so far, kept or not

    def add(self, outputs: Tensor) -> None:
        """Take the outputs [b, k] of the next b samples."""
        if not self._seen:
            self._is_kept = kept_samples(len(self._y), outputs.shape[1])
        first = self._seen
        self._seen = self._seen + len(outputs)
        outputs = outputs.float().cpu()
        if self._is_kept is not None:
            outputs = outputs[self._is_kept[first : self._seen]]
        self._portions.append(outputs)

    def predictions(self) -> Predictions:
        """Return the kept outputs with their targets, after the last outputs were added."""
        y = self._y if self._is_kept is None else self._y[self._is_kept]
        return Predictions(torch.cat(self._portions), y)


def evaluate(
    model: nn.Module,
    x: Inputs,
    y: Tensor,
    batch_size: int = 512,
    *,
    objective: Objective = Objective(),  # noqa: B008 (frozen)
    keeps: bool = False,
) -> Evaluation:
    """Evaluate on the inputs x, float32 [n, …], and the targets y, [n] or [n, k], with n ≥ 1.

    The model runs on its own device. If `keeps` is true, the result has `predictions`.
    """
    if not objective.task.has_own_losses:
        # The task's loss compares records with each other, as the Cox loss does. So it cannot be
        # summed batch by batch, and needs the outputs of all samples at once.
        all_predictions = predictions(model, x, y, objective=objective)
        mean = float(objective.losses(all_predictions.outputs, all_predictions.y).double().mean())
        chosen = kept_samples(len(y), all_predictions.width)
        all_predictions = all_predictions if chosen is None else all_predictions.only(chosen)
        return Evaluation(
            accuracy=None, loss=mean, samples=len(y), predictions=all_predictions if keeps else None
        )
    batch_size = portion_size(x, batch_size)
    correct_count = 0.0
    loss = 0.0
    has_accuracy = True
    kept = KeptOutputs(y) if keeps else None
    device = next(model.parameters()).device
    with _evaluation_mode(model), torch.no_grad():
        for inputs, targets in zip(
            in_order(x, batch_size), torch.split(y, batch_size), strict=True
        ):
            targets = targets.to(device)
            with objective.computing(device):
                outputs = model(inputs.to(device))
            loss += float(objective.loss(outputs, targets, reduction="sum"))
            if kept is not None:
                kept.add(outputs)
            is_correct = objective.task.correct(outputs, targets)
            if is_correct is None:
                has_accuracy = False
            else:
                correct_count += float(is_correct.sum())
    kept_predictions = None if kept is None else kept.predictions()
    return Evaluation(
        correct_count / len(y) if has_accuracy else None,
        loss / len(y),
        len(y),
        predictions=kept_predictions,
    )


def with_dead_units(
    evaluation: Evaluation, module: Callable[[], nn.Module], x: Inputs
) -> Evaluation:
    """If the model does not beat the constant answer, measure its fraction of dead ReLU units on
    the inputs x, and add that to the scores.
    """
    # With fewer than FEW records, even a good model may not beat the constant answer clearly.
    if evaluation.scores is None or is_ahead(evaluation.scores) or x.shape[0] < FEW:
        return evaluation
    dead = max(evaluation.scores.dead, _dead_fraction(module(), x))
    return replace(evaluation, scores=replace(evaluation.scores, dead=dead))


def scored(
    evaluation: Evaluation, scoring: Scoring, data: Dataset, earlier: Scores | None = None
) -> Evaluation:
    """Complete an evaluation with all metrics that follow from its predictions. If `earlier` scores
    on the same samples are given, the constant answer's metrics are taken from there.

    A training script has its own records, which are not in `data`. The constant answer is then
    fitted to the script's held-out targets. Metrics that the script has reported stay unchanged.
    """
    if (predicted := evaluation.predictions) is None:
        return evaluation
    is_built_in_trainer = len(data.y_test) > 0  # a script's data set is empty
    if is_built_in_trainer:
        y_train = data.y_train
        is_choosing = data.choosing  # the mask of the choosing half
        predicted = _with_groups(predicted, data)
        if (kept := kept_samples(len(is_choosing), predicted.width)) is not None:
            is_choosing = is_choosing[kept]
    else:
        y_train = predicted.y
        is_choosing = choosing(predicted.y, predicted.groups, scoring.task)
    constant = scoring.constant(predicted, y_train)

    def on(chosen: Tensor, of: Predictions) -> dict[str, float]:
        """Compute the metrics of the predictions `of` on the records in the mask `chosen`."""
        if not is_choosing.any():  # the records are too few to be split into halves
            return {}
        return scoring.figures(of.only(chosen)) | {"records": int(chosen.sum())}

    figures = scoring.figures(predicted)
    main = scoring.task.main_figure(predicted.width)
    scores = Scores(
        main=main if main in figures else "loss",
        event=scoring.event_name,
        unit=scoring.unit,
        groups=len(predicted) if predicted.groups is None else len(torch.unique(predicted.groups)),
        all=figures | {"records": len(predicted)},
        constant=earlier.constant if earlier else scoring.figures(constant),
        choosing=on(is_choosing, predicted),
        reporting=on(~is_choosing, predicted),
        reporting_constant=earlier.reporting_constant if earlier else on(~is_choosing, constant),
        counts={
            "all": _counts(predicted, scoring),
            "choosing": _counts(predicted.only(is_choosing), scoring),
            "reporting": _counts(predicted.only(~is_choosing), scoring),
        },
        lead=lead(scoring.task, predicted, constant),  # a z-score of the gain over the constant
        # Equal outputs for all records suggest a dead network. `with_dead_units` inspects the
        # layers.
        dead=float(
            len(predicted) >= FEW and bool((predicted.outputs == predicted.outputs[0]).all())
        ),
    )
    # Values that the evaluation has already take precedence over those computed here.
    accuracy = figures.pop("accuracy", None)
    loss = figures.pop("loss", None)
    return Evaluation(
        accuracy if evaluation.accuracy is None else evaluation.accuracy,
        loss if evaluation.loss is None else evaluation.loss,
        evaluation.samples,
        figures | evaluation.figures,
        predicted,
        scores,
    )


def _dead_fraction(model: nn.Module, x: Inputs) -> float:
    """Return the largest fraction of dead units or channels in any ReLU layer. A unit is dead if it
    is 0 for every record of one batch from x. No gradient reaches it, so it stays dead.
    """
    fractions = [0.0]

    def note_dead_fraction(layer: nn.Module, layer_inputs: object, outputs: Tensor) -> None:
        # Make one row for each unit. The units are the channels of pictures [n, c, h, w], and
        # otherwise the last dimension.
        units = outputs.movedim(1 if outputs.ndim == 4 else -1, 0).flatten(1)
        fractions.append(float((units.amax(1) <= 0).float().mean()))

    sample_indices = torch.linspace(
        0, x.shape[0] - 1, min(x.shape[0], portion_size(x, PORTION))
    ).long()
    inputs = x[sample_indices] if isinstance(x, Tensor) else x.read(sample_indices, 0)
    with ExitStack() as hooks, _evaluation_mode(model), torch.no_grad():
        for layer in model.modules():
            if isinstance(layer, nn.ReLU):
                hooks.enter_context(layer.register_forward_hook(note_dead_fraction))
        model(inputs.to(next(model.parameters()).device))
    return max(fractions)


def _counts(predicted: Predictions, scoring: Scoring) -> tuple[int, ...]:
    """Return the number of groups of records, followed by their number in each class that occurs.
    For survival data, the second number counts the groups with an event.
    """
    # Number the groups from 0. Without group ids, each record is its own group.
    groups = torch.arange(len(predicted))
    if predicted.groups is not None:
        groups = torch.unique(predicted.groups, return_inverse=True)[1]
    count = int(groups.max()) + 1 if len(groups) else 0
    if count and scoring.task.has_events:  # a record with an event has the stratum 1
        return count, len(torch.unique(groups[scoring.task.strata(predicted.y) > 0]))
    if not count or not scoring.task.has_classes:
        return (count,)
    # `y * count + group` is one number for each pair of class and group. `unique` keeps each pair
    # once, and `// count` gives its class back.
    of_classes = torch.bincount(torch.unique(predicted.y * count + groups) // count)
    return (count, *of_classes[of_classes > 0].tolist())


def _with_groups(predicted: Predictions, data: Dataset) -> Predictions:
    """Add each kept record's group id to the predictions, if the data have groups of records."""
    if (groups := data.test_groups) is None:
        return predicted
    kept = kept_samples(len(groups), predicted.width)
    return replace(predicted, groups=groups if kept is None else groups[kept])


def scoring_of(job: Job, data: Dataset) -> Scoring:
    """How the models of a job are scored on this data set. Raises LearnerError (job)."""
    task = job.data.task
    classes = data.class_names or job.data.classes
    if not classes and len(data.y_train):
        classes = tuple(map(str, range(data.classes)))
    try:
        scoring = Scoring.of(task, classes=classes, columns=job.data.columns, event=job.data.event)
    except ValueError as error:
        raise LearnerError("job", f"data.event: {error}") from None
    best_by = job.training.best_by
    # Refuse a metric that the task has in general, but not with this number of classes.
    if len(data.y_train) and best_by in (
        metrics_of(task).keys() - metrics_of(task, data.classes).keys()
    ):
        raise LearnerError(
            "job",
            Message(
                f"training.best_by: {best_by} is for two classes, and the data have {data.classes}",
                'write "balanced_accuracy"',
            ),
        )
    return scoring


def predictions(
    model: nn.Module,
    x: Inputs,
    y: Tensor,
    groups: Tensor | None = None,
    *,
    objective: Objective = Objective(),  # noqa: B008 (frozen)
) -> Predictions:
    """The model's outputs for all n ≥ 1 samples, in their order."""
    device = next(model.parameters()).device
    with _evaluation_mode(model), torch.no_grad(), objective.computing(device):
        portions = in_order(x, portion_size(x, 512))
        outputs = [model(inputs.to(device)).float().cpu() for inputs in portions]
    return Predictions(torch.cat(outputs), y.cpu(), groups)


def baseline_of(model: nn.Module, job: Job, data: Dataset, least: int) -> dict[str, Any]:
    """Compute a survival model's baseline hazard from the training records, for an exported file.
    Returns {} for other tasks. `least` is the threshold for small cells.
    """
    task = job.data.task
    count = len(data.y_train)
    if not task.has_events or not count:
        return {}
    most = max(FEW_FOR_BASELINE, VALUES_FOR_BASELINE // math.prod(data.input_shape))
    if count > most:
        generator = seeds.generator(0, seeds.SHARED, "samples for the baseline")
        data = data.only(torch.randperm(count, generator=generator)[:most])
    objective = Objective.of(job)
    predicted = predictions(
        model, data.x_train, data.y_train, data.train_groups, objective=objective
    )
    baseline = task.baseline(predicted, job.data.columns, least)
    return {} if baseline is None else {"baseline": baseline}


def losses(
    model: nn.Module,
    x: Inputs,
    y: Tensor,
    *,
    objective: Objective = Objective(),  # noqa: B008 (frozen)
    portion: int = PORTION,
) -> Tensor:
    """The loss of each sample, float32 [n], on the CPU, computed `portion` samples at a time."""
    if not objective.task.has_own_losses:
        return objective.losses(predictions(model, x, y, objective=objective).outputs, y.cpu())
    device = next(model.parameters()).device
    portions = []
    with _evaluation_mode(model), torch.no_grad(), objective.computing(device):
        for inputs, targets in zip(in_order(x, portion), torch.split(y, portion), strict=True):
            portions.append(objective.losses(model(inputs.to(device)), targets.to(device)).cpu())
    return torch.cat(portions)


@contextmanager
def _evaluation_mode(model: nn.Module) -> Iterator[None]:
    modes = [(module, module.training) for module in model.modules()]
    model.eval()
    try:
        yield
    finally:
        for module, training in modes:
            module.training = training
