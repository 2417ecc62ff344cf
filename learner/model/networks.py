"""Builds the job's neural network, with initial weights that follow from the job's seed.

Rules kept here:
- equal (model, input shape, classes, seed) give bit-identical weights on every peer; torch's global
  random state is neither used nor changed;
- options are checked by name and type; a misspelt option is an error;
- a new model is tried on two records of zeros, so that a wrong shape is reported when a job starts
  and not at its first step;
- a frozen body must not have random weights;
- runs of gossipd 0.1 (`model.freezes_as_released`) skip that check, and take the last layer for the
  head.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any

import torch
from torch import nn
from torch.nn.parameter import is_lazy

from gossipd.bases import tuned
from gossipd.bases.pin import Base
from gossipd.inputs.columns import Columns, with_features
from gossipd.inputs.networks import BUILT_IN, built_in, cnn, linear, mlp, of_torchvision, table
from gossipd.inputs.site_intercepts import with_intercepts
from gossipd.messages import Message
from gossipd.tasks.amounts import KNEE
from learner import imports, seeds
from learner.encoders import encoder_of
from learner.errors import LearnerError
from learner.job import references
from learner.job import settings as job
from learner.job.brought_code import is_brought, sandbox_hint
from learner.model.head import head_of
from learner.model.trained_part import (
    EXTENDED,
    freeze,
    has_base_with_adapters,
    of_base,
    personal_tensors,
    pinned_weights,
    still_buffers,
)
from learner.model.vector import Layout
from learner.schema import suggestion

# Users build their own models from these.
__all__ = [
    "build",
    "cnn",
    "layout_of",
    "linear",
    "mlp",
    "table",
    "values",
]

logger = logging.getLogger("learner")

Shape = tuple[int, ...]


class Values(nn.Module):
    """The model `values`: a vector that the algorithm consensus averages. It predicts nothing."""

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
    bases_dir: str = "",
) -> nn.Module:
    """Build a module that maps float32 [n, *input_shape] to logits [n, classes], in training mode.

    `input_shape` is (features,) or (channels, height, width). Only the model `values` depends on
    `part`, the peer's index in the partition. Only built-in networks and a fine-tuned base use
    `columns`, the job's table columns. `bases_dir` is the folder of pretrained models (see
    `encoder_of`).

    Raises LearnerError (kind model) for an unknown name, an invalid option, a module with other
    input or output shapes, or a frozen body of random weights.
    """
    if model.name == "values":
        if unknown := sorted(model.options.keys() - {"start"}):
            hint = suggestion(unknown[0], ("start",))
            raise LearnerError("model", f"model.options: values has no {unknown[0]!r} ({hint})")
        return values(part, **model.options)
    make = _with_base(model, columns, bases_dir) if model.base else _factory(model, columns)
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(seeds.integer(seed, seeds.SHARED, "initial weights"))
        module = _build_module(make, model, input_shape, classes)
        if model.name in BUILT_IN and columns:
            _begin_at_typical_amounts(module, columns)
        if model.tunes_base:  # the module contains a base, which is fine-tuned
            _freeze_base(module, model)
        elif model.freezes:  # no base, and `model.trained` is "head" or "adapters"
            head: Collection[str] = ()  # if it stays empty, `freeze` takes the last layer
            if not model.freezes_as_released:
                head = _checked_head(module, make, model, input_shape, classes)
            freeze(module, model.trained, head)
        _try_out(module, model.name, input_shape, classes)
    return module.train()


def _checked_head(
    module: nn.Module, make: Callable[..., Any], model: job.Model, input_shape: Shape, classes: int
) -> Collection[str]:
    """Trace a forward pass to name the head's parameters. Raises LearnerError for a random body."""
    # Restore the generator's state afterwards. LoRA adapters are initialized next, and must get the
    # same random numbers as in earlier releases.
    with torch.random.fork_rng(devices=[]):
        _try_out(module, model.name, input_shape, classes)
        head = head_of(module, torch.zeros(2, *input_shape))
        _refuse_random(module, _build_module(make, model, input_shape, classes), model, head)
    return head


def layout_of(module: nn.Module, model: job.Model, input_shape: Shape) -> Layout:
    """The layout of what `build` has made. Raises LearnerError."""
    # `model.personal` may name the head. Find it both as the last layer and by tracing. If the two
    # differ, this peer must not mix with one of an earlier release (`has_other_head`).
    personal = personal_as_released = personal_tensors(module, model.personal)
    if personal and not model.freezes_as_released and model.name != "values":
        x = torch.zeros(2, *input_shape, device=next(module.parameters()).device)
        with torch.random.fork_rng(devices=[]):
            personal = personal_tensors(module, model.personal, head_of(module, x))
        module.train()
    # Two kinds of tensors never change, and are left out of the vector: the buffers of frozen
    # layers, and the weights of a base that is trained through adapters.
    omits_constants = (model.freezes or model.tunes_base) and not model.freezes_as_released
    base_weights = pinned_weights(module) if model.trained == "adapters" else frozenset()
    layout = Layout.of(
        module,
        model.buffers,
        frozen_last=model.freezes,
        personal=personal,
        constant=still_buffers(module) | base_weights if omits_constants else (),
    )
    return replace(layout, has_other_head=personal != personal_as_released)


def _begin_at_typical_amounts(module: nn.Module, columns: Columns) -> None:
    """Start the output biases of *amounts* (targets that are never negative) at their typical
    values. Amounts are not centred, so with a bias of 0 the other weights would have to make up for
    their mean.
    """
    # An amount above KNEE × spread is predicted as (output + KNEE) × spread. Solve that for the
    # output. Smaller amounts start at the output 0.
    typical = [
        max(KNEE, column.get("typical", 0.0) / column.get("spread", 1.0)) - KNEE
        for _, column in sorted(columns.items())
        if column.get("predict") and column.get("never_negative")
    ]
    if typical:
        *_, last = (layer for layer in module.modules() if isinstance(layer, nn.Linear))
        last.bias.detach().copy_(torch.tensor(typical))


def _with_base(model: job.Model, columns: Columns | None, bases_dir: str) -> Callable[..., Any]:
    """Return the function that builds the model of a job with a base. If the base is not
    fine-tuned, the inputs are its features, and the function builds only the head.
    """
    if not model.pinned:  # the pin is added when a job is submitted
        raise LearnerError(
            "job", Message(f"the base {model.base} is not pinned", "submit the job's file")
        )
    base = Base.read(model.pinned)
    make = _factory(model, columns and with_features(columns, base.width))
    if model.tunes_base:
        return tuned.maker(make, encoder_of(base, bases_dir), columns)
    # A user's function may ask for the frozen base, by a parameter called `base`.
    return (
        functools.partial(make, base=encoder_of(base, bases_dir))
        if tuned.takes_base(make)
        else make
    )


def _freeze_base(module: nn.Module, model: job.Model) -> None:
    """Freeze the base as `model.trained` says. All other layers are the head. Embeddings get no
    adapters, because the adapter of a vocabulary would make up most of a message.
    """
    if not (body := of_base(module)):
        message = f"{model.name} must put base.body into its module, so that the base is trained"
        raise LearnerError("model", Message(message, 'or set model.trained = "head"'))
    head = [name for name, _ in module.named_parameters() if name not in body]
    freeze(
        module,
        model.trained,
        head,
        tuple(layer_type for layer_type in EXTENDED if layer_type is not nn.Embedding),
    )
    if model.trained == "adapters" and not has_base_with_adapters(module):
        message = f"{model.base} has no linear layers or convolutions that adapters could extend"
        raise LearnerError("model", Message(message, 'set model.trained = "head" or "all"'))


def _refuse_random(
    module: nn.Module, rebuilt: nn.Module, model: job.Model, head: Collection[str]
) -> None:
    """Raise LearnerError (model) if most frozen weights are random. A weight is random if it
    differs in `rebuilt`, the same module with other random numbers. Code that sets its own seed
    passes this check.
    """
    others = dict(rebuilt.named_parameters())
    weights = dict(module.named_parameters())
    # Without a known head, the body is unknown too, and nothing is checked.
    body = {name: weight for name, weight in weights.items() if name not in head} if head else {}
    random_names = [
        n for n, weight in body.items() if n in others and not torch.equal(weight, others[n])
    ]
    random_values = sum(body[name].numel() for name in random_names)
    body_values = sum(weight.numel() for weight in body.values())
    if 2 * random_values > body_values:
        raise LearnerError(
            "model", model.random_body(f" ({random_names[0]} changes with the seed)")
        )
    if random_names:
        logger.warning(
            "%s is frozen, but random: only the layer that gives the outputs is trained",
            random_names[0],
        )


def values(part: int, start: Any = (0.0,)) -> Values:
    """Build the model `values` for one peer from `start[part]`, a number or a list of numbers."""
    try:
        chosen = start[part]
        return Values([float(v) for v in (chosen if isinstance(chosen, list) else [chosen])])
    except (TypeError, ValueError, LookupError) as error:
        raise LearnerError(
            "model",
            Message(
                "model.options.start must hold a number, or a list of numbers, for each part",
                f"for part {part} it does not ({error})",
            ),
        ) from error


def _torchvision_factory(name: str) -> Callable[..., nn.Module]:
    models = imports.torchvision().models
    known = models.list_models(module=models)
    if name not in known:
        raise LearnerError(
            "model", f"torchvision has no classifier {name!r} ({suggestion(name, known)})"
        )
    return of_torchvision(models, name)


def _factory(model: job.Model, columns: Columns | None) -> Callable[..., Any]:
    """Return the function that builds the module, as make(input_shape, classes, **options)."""
    name = model.name
    if is_brought(name):  # its source code has come with the job, and runs in a sandbox
        return references.load_text(name, model.code, kind="model")
    if name in BUILT_IN:
        return with_intercepts(built_in(name, columns), model.site_intercepts)
    if name.startswith("torchvision:"):
        return _torchvision_factory(name.partition(":")[2])
    if references.is_code_reference(name):
        return references.load(name, kind="model")
    raise LearnerError("model", f"{name!r} is no model ({suggestion(name, BUILT_IN)})")


def _build_module(
    make: Callable[..., Any], model: job.Model, input_shape: Shape, classes: int
) -> nn.Module:
    try:
        module = make(input_shape, classes, **model.options)
    except LearnerError:
        raise
    except Exception as error:
        if hint := is_brought(model.name) and sandbox_hint(error):
            raise LearnerError("model", f"{model.name} could not be made: {error}{hint}") from error
        options = ", ".join(sorted(model.options)) or "none"
        raise LearnerError(
            "model",
            Message(
                f"{model.name} could not be made: {error}",
                f"check model.options (given: {options}) against the input shape {input_shape} and"
                f" {classes} classes",
            ),
        ) from error
    if not isinstance(module, nn.Module):
        raise LearnerError("model", f"{model.name} must return a torch Module, not {module!r:.80}")
    # A forward pass gives lazy layers their shapes.
    if any(is_lazy(weight) for weight in module.parameters()):
        _try_out(module, model.name, input_shape, classes)
    return module


def _try_out(module: nn.Module, name: str, input_shape: Shape, classes: int) -> None:
    """Run a forward pass in evaluation mode so that no statistics change."""
    module.eval()
    try:
        with torch.no_grad():
            logits = module(torch.zeros(2, *input_shape))
    except Exception as error:
        if hint := is_brought(name) and sandbox_hint(error):
            raise LearnerError("model", f"{name} fails: {error}{hint}") from error
        raise LearnerError(
            "model", f"{name} does not take inputs of shape {input_shape}: {error}"
        ) from error
    shape = tuple(logits.shape) if isinstance(logits, torch.Tensor) else type(logits).__name__
    if shape != (2, classes):
        raise LearnerError(
            "model", f"{name} must turn 2 samples into logits (2, {classes}), but gave {shape}"
        )
