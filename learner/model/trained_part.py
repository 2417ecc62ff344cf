"""Freezes the weights that a job does not train (`model.trained`), and finds its personal layers.

A job trains all weights, only the head, or LoRA adapters on frozen weights. Frozen weights stay as
the model's code makes them.

An adapter replaces a layer's weight W by W + BA, and has no effect while B is 0. It is always the
last torch parametrization of its weight. So a layer `fc` with an adapter has the tensors
`fc.parametrizations.weight.original` (W), `fc.parametrizations.weight.0.a` (A) and `….0.b` (B).
ORIGINALS is the text "parametrizations.weight." in these names.

This module also converts between three forms of a state_dict:
- the module's real one, with these names;
- the *own* state, which exported files have. The adapters are merged into the weights, so it fits
  the user's model without them. The exception is a base with adapters: its own state has the
  adapters, and none of the frozen weights;
- the *effective* state, with every parametrized weight computed. Earlier releases exported it.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping, Sequence
from fnmatch import fnmatchcase
from itertools import accumulate
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.nn.utils import parametrize

from gossipd.bases.adapters import ORIGINALS, LowRank
from gossipd.bases.bodies import Body
from gossipd.messages import Message
from learner.errors import LearnerError

HEAD = "head"  # in `model.personal`
# The layers that can get adapters.
EXTENDED = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d, nn.Embedding)
# The layers that compute statistics over the records of a batch.
OVER_BATCH = (nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d, nn.SyncBatchNorm)
# After a weight is assigned, spectral_norm needs several passes to estimate its norm anew.
SETTLING_PASSES = 100
TOLERANCE = 0.01  # the relative error of the weight that may remain after these passes


def freeze(
    model: nn.Module,
    trained: str,
    head: Collection[str] = (),
    extended: tuple[type[nn.Module], ...] = EXTENDED,
) -> None:
    """Freeze the weights that `trained`, the setting model.trained, does not train.

    `head` has the names of the head's parameters. If it is empty, the last layer is the head, as in
    earlier releases. `extended` has the types of layers that get adapters, which are initialized
    from torch's global generator.
    """
    if trained == "all":
        return
    layers = [
        module for module in model.modules() if any(True for _ in module.parameters(recurse=False))
    ]
    head_ids = {id(model.get_parameter(name)) for name in head}
    # With `head`, freeze parameter by parameter. Without it, freeze each layer but the last as a
    # whole, with its submodules.
    candidates = layers if head else layers[:-1]
    for layer in candidates:
        has_head = any(id(weight) in head_ids for weight in layer.parameters())
        for parameter in layer.parameters(recurse=not head):
            parameter.requires_grad_(parameter.requires_grad and id(parameter) in head_ids)
        if trained == "adapters" and isinstance(layer, extended) and not has_head:
            layer.requires_grad_(False)  # also freezes the user's own parametrizations
            weight = cast("Tensor", layer.weight)
            parametrize.register_parametrization(layer, "weight", LowRank(weight))


def personal_tensors(
    model: nn.Module, wanted: Sequence[str], head: Collection[str] = ()
) -> frozenset[str]:
    """Name the tensors of the personal layers. Raises LearnerError (model).

    `wanted` is the setting model.personal, with patterns for the layers' names. Unless a layer is
    really called "head", that word means the layers with the parameters in `head`.
    """
    if not wanted:
        return frozenset()
    weights = [*model.named_parameters(remove_duplicate=False)]
    tensors = [*weights, *model.named_buffers()]
    layers = [*dict.fromkeys(_layer_name(name) for name, _ in weights)]
    personal: set[str] = set()
    for pattern in wanted:
        chosen = _tensors_matching(pattern, tensors)
        if not chosen and pattern == HEAD:
            # Take the head's parameters and all other tensors of their layers. The layer "" is the
            # model itself, which is never taken whole. If the head is unknown, take the last layer.
            head_layers = {_layer_name(name) for name in head}
            chosen = {
                name
                for name, _ in tensors
                if name in head or _layer_name(name) in head_layers - {""}
            }
            chosen = chosen or _tensors_matching(layers[-1], tensors)
        if not chosen:
            raise LearnerError(
                "model",
                Message(
                    f"model.personal: no layer is called {pattern!r}",
                    f"the layers are {', '.join(layers)}, and {HEAD} is the one that gives the"
                    " outputs",
                ),
            )
        personal |= chosen
    # Tied weights are one tensor with two names. It cannot be both personal and sent.
    sent = {id(tensor): name for name, tensor in tensors if name not in personal}
    for name, tensor in tensors:
        if name in personal and id(tensor) in sent:
            raise LearnerError(
                "model",
                Message(
                    f"model.personal: {name} is the same tensor as {sent[id(tensor)]}, which is"
                    " sent",
                    "name both layers, or neither",
                ),
            )
    if not any(weight.requires_grad for name, weight in weights if name not in personal):
        raise LearnerError(
            "model",
            Message("model.personal: no layer that is trained would be sent", "name fewer layers"),
        )
    return frozenset(personal)


def _layer_name(name: str) -> str:
    """The layer that a tensor is in."""
    return name.rpartition(".")[0].partition(".parametrizations.")[0]


def _tensors_matching(pattern: str, tensors: Sequence[tuple[str, Tensor]]) -> set[str]:
    """Name the tensors of the modules that match the pattern, and of their submodules."""
    # For the tensor "a.b.weight", `accumulate` gives the modules "a" and "a.b".
    return {
        name for name, _ in tensors
        if any(fnmatchcase(module, pattern) for module in accumulate(name.split(".")[:-1], _joined))
    }  # fmt: skip


def _joined(path: str, name: str) -> str:
    return f"{path}.{name}"


def of_base(model: nn.Module) -> frozenset[str]:
    """Name the parameters of the model's base, with its adapters. The base is a `Body` module."""
    bodies = (layer for layer in model.modules() if isinstance(layer, Body))
    base_ids = {id(weight) for body in bodies for weight in body.parameters()}
    return frozenset(name for name, weight in model.named_parameters() if id(weight) in base_ids)


def pinned_weights(model: nn.Module) -> frozenset[str]:
    """The names of a base's frozen parameters. Every peer has them in the base's files."""
    frozen = {
        id(weight)
        for weight in map(model.get_parameter, of_base(model))
        if not weight.requires_grad
    }
    weights = model.named_parameters(remove_duplicate=False)
    return frozenset(name for name, weight in weights if id(weight) in frozen)


def has_base_with_adapters(model: nn.Module) -> bool:
    return any(ORIGINALS in name and name.endswith(".b") for name in of_base(model))


def still_layers(model: nn.Module) -> list[nn.Module]:
    """Return the layers that must not update their running statistics.

    These are the layers whose weights are all frozen, and the BatchNorm layers of a base. A peer's
    few hundred records would give a base worse statistics than it has, and other ones at each peer.
    """
    layers = []
    for module in model.modules():
        weights = list(module.parameters())
        if weights and not any(weight.requires_grad for weight in weights):
            layers.append(module)
        if isinstance(module, Body):
            layers += (layer for layer in module.modules() if isinstance(layer, OVER_BATCH))
    return layers


def still_buffers(model: nn.Module) -> frozenset[str]:
    """The names of the buffers in `still_layers`, such as frozen BatchNorm statistics."""
    still = {id(buffer) for layer in still_layers(model) for buffer in layer.buffers()}
    return frozenset(name for name, buffer in model.named_buffers() if id(buffer) in still)


def own_state(model: nn.Module) -> dict[str, Tensor]:
    """Return the own state. The user's parametrizations, such as weight_norm, stay in it."""
    state: dict[str, Tensor] = dict(model.state_dict())
    if has_base_with_adapters(model):
        constant = pinned_weights(model) | still_buffers(model)
        return {name: tensor for name, tensor in state.items() if name not in constant}
    for name_prefix, layer in _parametrized(model):
        if _has_adapter(layer):
            # Merge the adapter: `layer.weight` is W + BA. If the user's own parametrizations can
            # produce that weight, store their inputs. Otherwise store it directly.
            weight = layer.weight.detach()
            state = _replaced(state, name_prefix, _originals(layer, weight) or {"weight": weight})
    return state


def with_adapters(model: nn.Module, own: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """The inverse of `own_state`: return a state_dict with these weights and adapters of zero."""
    state = {name: own.get(name, tensor) for name, tensor in model.state_dict().items()}
    if has_base_with_adapters(model):
        return state
    for name_prefix, layer in _parametrized(model):
        if _has_adapter(layer):
            # The adapter's effect is in the weight already, so set its `b` to 0. If it is the only
            # parametrization, W is the weight from `own`.
            stack = layer.parametrizations.weight
            state[f"{name_prefix}{ORIGINALS}{len(stack) - 1}.b"] = torch.zeros_like(stack[-1].b)
            if len(stack) == 1:
                state[f"{name_prefix}{ORIGINALS}original"] = own[f"{name_prefix}weight"]
    return state


def effective_state(model: nn.Module) -> dict[str, Tensor]:
    state: dict[str, Tensor] = dict(model.state_dict())
    for name_prefix, layer in _parametrized(model):
        state = _replaced(state, name_prefix, {"weight": layer.weight.detach()})
    return state


def from_effective(model: nn.Module, effective: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Convert an effective state to the own state. Raises LearnerError (layout) if the model's
    parametrizations cannot produce these weights."""
    state = dict(effective)
    for name_prefix, layer in _parametrized(model):
        originals = _originals(layer, state.pop(f"{name_prefix}weight"))
        if originals is None:
            kinds = ", ".join(type(item).__name__ for item in layer.parametrizations.weight)
            raise LearnerError(
                "layout", f"{name_prefix}weight of the file is none that {kinds} can give"
            )
        state = _replaced(state, name_prefix, originals)
    return state


def _parametrized(model: nn.Module) -> list[tuple[str, Any]]:
    """List the layers whose weight is parametrized, as (prefix of their tensor names, layer)."""
    modules = model.named_modules()
    layers = [(name, m) for name, m in modules if parametrize.is_parametrized(m, "weight")]
    return [(f"{name}." if name else "", module) for name, module in layers]


def _has_adapter(layer: Any) -> bool:
    return isinstance(layer.parametrizations.weight[-1], LowRank)


def _replaced(
    state: dict[str, Tensor], name_prefix: str, replacements: dict[str, Tensor]
) -> dict[str, Tensor]:
    """Return a state_dict in which `replacements` replace the parametrized weight of the layer
    whose names begin with `name_prefix`.
    """
    others = {
        n: tensor for n, tensor in state.items() if not n.startswith(f"{name_prefix}{ORIGINALS}")
    }
    return others | {f"{name_prefix}{name}": tensor for name, tensor in replacements.items()}


def _originals(layer: Any, weight: Tensor) -> dict[str, Tensor] | None:
    """Find the tensors from which the user's own parametrizations of `layer` compute `weight`.

    For weight_norm, these are the weight's norm and direction. If the layer has only an adapter,
    the result is {"weight": weight}. The keys are the tensors' names within the layer. Returns None
    if the parametrizations cannot produce this weight.
    """
    weight = weight.to(layer.weight)
    # The prefix of the last parametrization's tensors, which are the adapter if there is one.
    adapter_prefix = f"{ORIGINALS}{len(layer.parametrizations.weight) - 1}."
    # Work on a copy whose adapter is switched off.
    layer = copy.deepcopy(layer).requires_grad_(False).train()
    if has_adapter := _has_adapter(layer):
        if len(layer.parametrizations.weight) == 1:
            return {"weight": weight}
        layer.parametrizations.weight[-1].b.zero_()
    # On this assignment, torch inverts the parametrizations (`right_inverse`) and stores the
    # result. Then check that computing the weight again gives nearly the same values.
    layer.weight = weight
    for _ in range(SETTLING_PASSES):
        reproduced = layer.weight  # each access computes it anew
    if float((reproduced - weight).abs().max()) > TOLERANCE * float(weight.abs().max()):
        return None
    return {
        name: tensor
        for name, tensor in layer.state_dict().items()
        if name.startswith(ORIGINALS) and not (has_adapter and name.startswith(adapter_prefix))
    }
