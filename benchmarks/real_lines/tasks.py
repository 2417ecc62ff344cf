"""The tasks of `benchmarks.quality`, each with a model of at least 100,000 weights.

A line is scaled with its model. With fewer weights, it would be slower than 1 Mbit/s, and headers
and control messages would decide the result. The learning rates stay those of the narrow models.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from torch import Tensor, nn

from benchmarks.quality import tasks as narrow
from benchmarks.quality.records import BANK_OWNERS, Records, pictures
from benchmarks.quality.tasks import Script
from benchmarks.real_lines.runs import Run


def wide_cnn(norm: Callable[[int], nn.Module] = nn.Identity) -> nn.Module:
    """The network for digits, with 256 hidden units in place of 32."""
    *convolutions, _, activation, _ = narrow.cnn(norm).children()
    return nn.Sequential(*convolutions, nn.Linear(400, 256), activation, nn.Linear(256, 10))


MODELS: dict[str, Callable[[], nn.Module]] = {
    "words": narrow.bag_of_words,
    "cnn": wide_cnn,
    "batch-norm": partial(wide_cnn, nn.BatchNorm2d),
    "transformer": partial(narrow.Transformer, 72),
    "disjoint": partial(narrow.perceptron, 784, 128),
}
TASKS = {name: replace(narrow.TASKS[name], model=model) for name, model in MODELS.items()}
TASKS["disjoint"] = replace(TASKS["disjoint"], load=partial(pictures, classes=1, side=28))


def records_of(run: Run, data: Path) -> Records:
    """Load the records, with a part for each owner. Fewer than four owners leave parts unused."""
    return TASKS[run.task].load(data, max(run.owners, BANK_OWNERS), run.seed)


def script_of(run: Run, data: Path, owner: int) -> Script:
    """Build an owner's script."""
    return Script(TASKS[run.task], records_of(run, data), owner, steps=run.steps, seed=run.seed)


def weights_of(model: nn.Module) -> list[Tensor]:
    """The parameters and floating-point buffers, which share their memory with the model."""
    return [tensor for tensor in model.state_dict().values() if tensor.is_floating_point()]


def load_weights(model: nn.Module, weights: list[Tensor]) -> None:
    """Copy tensors in the order of `weights_of` into a model."""
    for tensor, values in zip(weights_of(model), weights, strict=True):
        tensor.copy_(values)


@functools.cache
def model_bytes(task: str) -> int:
    """The size of a task's model in float32."""
    return 4 * sum(tensor.numel() for tensor in weights_of(TASKS[task].model()))
