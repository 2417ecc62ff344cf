"""Accuracy, loss and the task's other metrics of a model on held-out data.

The model is evaluated in evaluation mode. Afterwards each module has its previous mode (a frozen
BatchNorm stays frozen). No gradient is recorded. Outputs are kept only if the task has
metrics that need them, and then at most KEPT_OUTPUTS numbers.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import torch
from torch import Tensor, nn

from gossipd.tasks.metrics import measure, metrics_of
from learner import seeds
from learner.data.disk.readers import Inputs
from learner.data.read_ahead import in_order, portion_size
from learner.training.objective import Objective

PORTION = 64  # samples whose losses are computed at a time
# 32 MiB: the outputs of 4 million samples with 2 classes, or of 8,000 with 1,000 classes.
KEPT_OUTPUTS = 1 << 23


@dataclass(frozen=True, slots=True)
class Evaluation:
    """`accuracy` is a fraction (None if the task has none), `loss` the task's mean loss, `figures`
    its other metrics. A training script may leave any out, and give figures of its own."""

    accuracy: float | None
    loss: float | None
    samples: int
    figures: dict[str, float] = field(default_factory=dict)


class KeptOutputs:
    """Collects one model's outputs for the metrics that need all samples at once. If the outputs
    are more than KEPT_OUTPUTS numbers, it keeps those of a random subset, always the same one."""

    def __init__(self, objective: Objective, y: Tensor) -> None:
        """`y` are the targets of all samples."""
        self._task, self._y = objective.task, y
        self._portions: list[Tensor] = []
        self._is_kept: Tensor | None = None  # bool [n]
        self._seen = 0

    def add(self, outputs: Tensor) -> None:
        """Take the outputs [b, k] of the next b samples."""
        if not metrics_of(self._task):
            return
        if self._is_kept is None:
            generator = seeds.generator(0, seeds.SHARED, "samples for metrics")
            most = max(1, KEPT_OUTPUTS // outputs[0].numel())
            self._is_kept = torch.randperm(len(self._y), generator=generator) < most
        is_kept = self._is_kept[self._seen : self._seen + len(outputs)]
        self._portions.append(outputs.cpu()[is_kept].float())
        self._seen += len(outputs)

    def figures(self) -> dict[str, float]:
        """The task's metrics, after the last outputs were added."""
        if self._is_kept is None:
            return {}
        return measure(self._task, torch.cat(self._portions), self._y.cpu()[self._is_kept])


def evaluate(
    model: nn.Module,
    x: Inputs,
    y: Tensor,
    batch_size: int = 512,
    *,
    objective: Objective = Objective(),  # noqa: B008 (frozen)
) -> Evaluation:
    """Evaluate on x float32 [n, …] and targets y [n] or [n, k], n ≥ 1, `batch_size` samples at a
    time on the model's device."""
    batch_size = portion_size(x, batch_size)
    right, loss, predicts = 0.0, 0.0, True
    kept = KeptOutputs(objective, y)
    device = next(model.parameters()).device
    with _evaluation_mode(model), torch.no_grad():
        for inputs, targets in zip(
            in_order(x, batch_size), torch.split(y, batch_size), strict=True
        ):
            targets = targets.to(device)
            with objective.computing(device):
                outputs = model(inputs.to(device))
            loss += float(objective.loss(outputs, targets, reduction="sum"))
            kept.add(outputs)
            answers = objective.task.correct(outputs, targets)
            if answers is None:
                predicts = False
            else:
                right += float(answers.sum())
    return Evaluation(right / len(y) if predicts else None, loss / len(y), len(y), kept.figures())


def losses(
    model: nn.Module,
    x: Inputs,
    y: Tensor,
    *,
    objective: Objective = Objective(),  # noqa: B008 (frozen)
    portion: int = PORTION,
) -> Tensor:
    """The loss of each sample, float32 [n], on the CPU, computed for a `portion` at a time."""
    device, found = next(model.parameters()).device, []
    with _evaluation_mode(model), torch.no_grad(), objective.computing(device):
        for inputs, targets in zip(in_order(x, portion), torch.split(y, portion), strict=True):
            found.append(objective.losses(model(inputs.to(device)), targets.to(device)).cpu())
    return torch.cat(found)


@contextmanager
def _evaluation_mode(model: nn.Module) -> Iterator[None]:
    modes = [(module, module.training) for module in model.modules()]
    model.eval()
    try:
        yield
    finally:
        for module, training in modes:
            module.training = training
