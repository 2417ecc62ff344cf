"""Converts the model that a script passes to `gossipd.attach` into `Weights`."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Any

from gossipd.script.model.selection import UNDECLARED, Roles
from gossipd.script.model.tensors import Say, Tensors, Weights
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Refused

ACCEPTED = (
    "attach takes a torch module, a list or a dictionary of modules, or a dictionary of tensors or"
    " arrays"
)


def weights_of(
    model: Any, ranks: Ranks, say: Say = warnings.warn, roles: Roles = UNDECLARED
) -> Weights:
    """Return the `Weights` of a torch module, of several modules, or of a dictionary of tensors or
    arrays. Raises Refused if there is nothing to train.

    `say` prints a warning.
    """
    modules = modules_of(model)
    if not modules and isinstance(model, Mapping):
        if any(_is_torch(value) for value in model.values()):
            return Tensors(model, ranks, say, roles)
        # Imported here: it needs numpy, which a script with torch may lack.
        from gossipd.script.model.arrays import Arrays

        arrays: Any = model
        return Arrays(arrays, roles.personal)
    if not modules or not all(hasattr(module, "named_parameters") for module in modules):
        raise Refused(f"{ACCEPTED}, not {_describe_types(model)}")
    if modules == [model]:
        if _is_average(model):
            raise Refused(
                "this model is an average of the one that you train; attach both: [model, average]"
            )
        return Tensors(model, ranks, say, roles)
    names = [*model] if isinstance(model, Mapping) else [*range(len(model))]
    for name, module in zip(names, modules, strict=True):
        is_shared = any(
            id(tensor) in roles.shared for tensor in (*module.parameters(), *module.buffers())
        )
        if not is_shared and not any(weight.requires_grad for weight in module.parameters()):
            raise Refused(
                f"model {name} has no trainable tensors; leave it out. If it has an average or"
                " statistics that all peers shall share, list it in shared=[…]"
            )
    return Tensors(_as_one_module(model), ranks, say, roles)


def modules_of(model: Any) -> list[Any]:
    """List the torch modules in what was given to `attach`. The list is empty for a dictionary of
    tensors or arrays.
    """
    if isinstance(model, Mapping):
        has_modules = any(hasattr(value, "named_parameters") for value in model.values())
        return list(model.values()) if has_modules else []
    return list(model) if isinstance(model, list | tuple) else [model]


def _is_average(model: Any) -> bool:
    """Whether the model is another model's moving average (EMA or SWA), which no optimizer
    trains."""
    from torch.optim.swa_utils import AveragedModel

    return isinstance(model, AveragedModel)


def _as_one_module(models: Any) -> Any:
    """Several modules as one, whose tensors have names such as `generator.0.weight`."""
    from torch import nn

    if not isinstance(models, Mapping):
        return nn.ModuleList(models)
    try:
        return nn.ModuleDict(models)
    except (KeyError, TypeError) as error:  # a name has a dot, or is an attribute of nn.Module
        raise Refused(f"give the models other names: {error}") from None


def _describe_types(model: Any) -> str:
    """Return a text such as "list of int and str"."""
    is_container = isinstance(model, Mapping | list | tuple)
    values = model.values() if isinstance(model, Mapping) else model
    inside = sorted({type(value).__name__ for value in values}) if is_container else []
    return type(model).__name__ + (f" of {' and '.join(inside)}" if inside else "")


def _is_torch(value: Any) -> bool:
    return any(base.__module__.partition(".")[0] == "torch" for base in type(value).__mro__)
