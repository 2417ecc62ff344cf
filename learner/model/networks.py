"""Build the job's neural network. The job's seed determines its initial weights.

Rules kept here:
- equal (model, input shape, classes, seed) give bit-identical weights on every peer; torch's global
  random state is neither used nor changed;
- options are checked by name and type; a misspelt one is an error;
- a new model is tried on two zero samples, so that a wrong shape is reported when a job starts and
  not at its first step.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import nn
from torch.nn.parameter import is_lazy

from gossipd.inputs.columns import Columns
from gossipd.inputs.networks import BUILT_IN, built_in, cnn, linear, mlp, of_torchvision, table
from learner import imports, seeds
from learner.errors import LearnerError
from learner.job import references
from learner.job import settings as job
from learner.job.files.brought_code import is_brought
from learner.model.trained_part import freeze
from learner.schema import suggestion

__all__ = ["build", "cnn", "linear", "mlp", "table", "values"]  # own models are made of them

Shape = tuple[int, ...]


class Values(nn.Module):
    """A vector for algorithm consensus; it predicts nothing."""

    def __init__(self, values: list[float]) -> None:
        super().__init__()
        self.values = nn.Parameter(torch.tensor(values))


def build(
    model: job.Model,
    input_shape: Shape,
    classes: int,
    seed: int,
    part: int = 0,
    *,
    columns: Columns | None = None,
) -> nn.Module:
    """A module [n, *input_shape] float32 -> logits [n, classes], in training mode.

    `input_shape` is (features,) or (channels, height, width). Only the model `values` depends on
    the part, and only `table` on the job's `columns`. Raises LearnerError (kind model) for an
    unknown name, an invalid option, or a module with other input or output shapes.
    """
    if model.name == "values":
        if unknown := sorted(model.options.keys() - {"start"}):
            hint = suggestion(unknown[0], ("start",))
            raise LearnerError("model", f"model.options: values has no {unknown[0]!r} ({hint})")
        return values(part, **model.options)
    make = _factory(model, columns)
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(seeds.integer(seed, seeds.SHARED, "initial weights"))
        module = _made(make, model, input_shape, classes)
        if any(is_lazy(weight) for weight in module.parameters()):  # they get their shapes now
            _try_out(module, model.name, input_shape, classes)
        freeze(module, model.trained)
        _try_out(module, model.name, input_shape, classes)
    return module.train()


def values(part: int, start: Any = (0.0,)) -> Values:
    """The vector of one part: `start[part]`, a number or a list of numbers."""
    try:
        chosen = start[part]
        return Values([float(v) for v in (chosen if isinstance(chosen, list) else [chosen])])
    except (TypeError, ValueError, LookupError) as error:
        raise LearnerError(
            "model", f"model.options.start must hold a number, or a list of numbers, for each part;"
            f" for part {part} it does not ({error})",
        ) from error  # fmt: skip


def _torchvision_factory(name: str) -> Callable[..., nn.Module]:
    models = imports.torchvision().models
    known = models.list_models(module=models)
    if name not in known:
        raise LearnerError(
            "model", f"torchvision has no classifier {name!r} ({suggestion(name, known)})"
        )
    return of_torchvision(models, name)


def _factory(model: job.Model, columns: Columns | None) -> Callable[..., Any]:
    name = model.name
    if is_brought(name):
        return references.load_text(name, model.code, kind="model")
    if name in BUILT_IN:
        return built_in(name, columns)
    if name.startswith("torchvision:"):
        return _torchvision_factory(name.partition(":")[2])
    if references.is_code_reference(name):
        return references.load(name, kind="model")
    raise LearnerError("model", f"{name!r} is no model ({suggestion(name, BUILT_IN)})")


def _made(
    make: Callable[..., Any], model: job.Model, input_shape: Shape, classes: int
) -> nn.Module:
    try:
        module = make(input_shape, classes, **model.options)
    except LearnerError:
        raise
    except Exception as error:
        options = ", ".join(sorted(model.options)) or "none"
        raise LearnerError(
            "model",
            f"{model.name} could not be made: {error}; check model.options (given: {options}) "
            f"against the input shape {input_shape} and {classes} classes",
        ) from error
    if not isinstance(module, nn.Module):
        raise LearnerError("model", f"{model.name} must return a torch Module, not {module!r:.80}")
    return module


def _try_out(module: nn.Module, name: str, input_shape: Shape, classes: int) -> None:
    """A forward pass with two samples, in evaluation mode so that no statistics change."""
    module.eval()
    try:
        with torch.no_grad():
            logits = module(torch.zeros(2, *input_shape))
    except Exception as error:
        raise LearnerError(
            "model", f"{name} does not take inputs of shape {input_shape}: {error}"
        ) from error
    shape = tuple(logits.shape) if isinstance(logits, torch.Tensor) else type(logits).__name__
    if shape != (2, classes):
        raise LearnerError(
            "model", f"{name} must turn 2 samples into logits (2, {classes}), but gave {shape}"
        )
