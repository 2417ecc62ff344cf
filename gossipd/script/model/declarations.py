"""Resolves the arguments `shared` and `personal` of `gossipd.attach` to tensors.

For example, `attach(model, shared=["*moving_mean"], personal=[head])` declares one pattern of names
as shared, and one module as personal. Each such pattern, module or tensor is an *entry*.

By default, only trained weights and buffers are exchanged. gossipd never adds a tensor by itself,
for two reasons. The tensor may be meant to stay with its owner, and peers of all releases must
exchange the same tensors for the same script.

So a shared entry with weights or statistics adds none of its other tensors, such as BatchNorm's
counter. Only an entry that has nothing else makes its integers, its buffers outside the state_dict
and its plain attributes part of the exchange. These are the *fixed* tensors.
"""

from __future__ import annotations

import glob
from collections.abc import Container, Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from gossipd.script.model.names import unwrapped_name
from gossipd.script.model.selection import MAX_INTEGER, Roles, averaged_buffers
from gossipd.script.model.weights import modules_of
from gossipd.script.protocol import Refused

if TYPE_CHECKING:
    from torch import Tensor

# Pruning and weight_norm compute an attribute from the parameter that has its name and this ending.
COMPUTED_FROM = ("_orig", "_v")


class Declarations:
    """A script's model and its entries."""

    def __init__(self, model: Any, *, shared: Any = (), personal: Any = ()) -> None:
        """Raises TypeError for an invalid entry, and Refused for a pattern that matches nothing."""
        self._original_model = model
        shared = _entries("shared", shared)
        self._personal = [_by_name(entry, model) for entry in _entries("personal", personal)]
        # "*.bn*" also means a layer "bn1" that lies directly in the model.
        self._personal += [
            entry[2:]
            for entry in self._personal
            if isinstance(entry, str) and entry.startswith("*.") and self._tensors_of([entry[2:]])
        ]
        for pattern in (entry for entry in (*shared, *self._personal) if isinstance(entry, str)):
            if pattern.startswith("*.") and pattern[2:] in self._personal:
                continue
            if not self._tensors_of([pattern]):
                raise Refused(
                    f"no tensor of the model has the name {pattern!r}; use a name of its"
                    ' state_dict(), or a pattern such as "*moving_mean"'
                )
        # `_shared` has the entries whose frozen weights are exchanged too.
        ids_in_model = {id(tensor) for _, tensor in named_tensors(model)} if shared else set()
        self._shared = [
            entry for entry in shared if self._tensors_of([entry]).keys() <= ids_in_model
        ]
        outside = [entry for entry in shared if self._tensors_of([entry]).keys() - ids_in_model]
        # An entry outside the model, such as a loss module, is added to the model. That exchanges
        # its trained weights, and its frozen ones count as pretrained. But if the entry is wholly
        # frozen, the script can only have meant to share its frozen weights.
        self._shared += [entry for entry in outside if not self._is_trained(entry)]
        self.model = _extended(model, outside) if outside else model
        """The script's model, extended by the shared modules and tensors outside it."""

    def shared(self) -> dict[int, Tensor]:
        """Return the shared tensors, by `id()`."""
        return self._tensors_of(self._shared)

    def personal(self) -> dict[int, Tensor]:
        """Return the personal tensors, by `id()`."""
        return self._tensors_of(self._personal)

    def roles(self) -> Roles:
        """Return the ids of the declared tensors. Raises Refused if the entries contradict."""
        shared = self.shared()
        personal = self.personal()
        for name, tensor in named_tensors(self.model) if personal else ():
            if id(tensor) in personal and id(tensor) in shared:
                raise Refused(f"{name} cannot be personal and shared; list it once")
        self._refuse_half_personal_ties(personal)
        return Roles(shared.keys(), self._fixed_ids(), personal.keys())

    def check(self, exchanged: Iterable[Tensor]) -> None:
        """Raise Refused if a shared entry has no tensor among the `exchanged` tensors."""
        exchanged_ids = set(map(id, exchanged))
        for entry in self._shared:
            if not exchanged_ids & self._tensors_of([entry]).keys():
                description = entry if isinstance(entry, str) else f"this {type(entry).__name__}"
                raise Refused(
                    f"{description} cannot be shared: it needs a dense tensor of finite numbers, or"
                    f" of integers up to {MAX_INTEGER:,}. Give it the same values at all owners, or"
                    " call it personal"
                )

    def _fixed_ids(self) -> set[int]:
        if not self._shared:
            return set()
        averaged = {
            id(tensor)
            for root in filter(_is_module, modules_of(self.model))
            for _, tensor in (*root.named_parameters(), *averaged_buffers(root))
            if tensor.is_floating_point()
        }
        ids_by_entry = [self._tensors_of([entry]).keys() for entry in self._shared]
        return {number for ids in ids_by_entry if averaged.isdisjoint(ids) for number in ids}

    def _refuse_half_personal_ties(self, personal: Container[int]) -> None:
        """Raise Refused if a personal module has a trained weight that another layer uses too. That
        layer would silently leave the exchange."""
        modules = list(filter(_is_module, self._personal))
        own_layers = {id(layer) for module in modules for layer in module.modules()}
        named_directly = self._tensors_of([e for e in self._personal if not _is_module(e)])
        for root in filter(_is_module, modules_of(self.model) if modules else ()):
            for path, layer in root.named_modules():
                for name, weight in layer.named_parameters(prefix=path, recurse=False):
                    is_by_tie = id(layer) not in own_layers and id(weight) not in named_directly
                    if weight.requires_grad and id(weight) in personal and is_by_tie:
                        raise Refused(
                            f"{unwrapped_name(root, name)} is tied to a personal layer. List both"
                            " layers as personal, or untie them"
                        )

    def _is_trained(self, entry: Any) -> bool:
        return any(tensor.requires_grad for tensor in self._tensors_of([entry]).values())

    def _tensors_of(self, entries: list[Any]) -> dict[int, Tensor]:
        tensors: list[Tensor] = []
        for entry in entries:
            if isinstance(entry, str):
                tensors += [
                    tensor
                    for name, tensor in named_tensors(self._original_model)
                    if fnmatchcase(name, entry)
                ]
            elif _is_module(entry):
                tensors += [tensor for _, tensor in named_tensors(entry)]
            else:
                tensors.append(entry)
        return {id(tensor): tensor for tensor in tensors}


def named_tensors(model: Any) -> Iterator[tuple[str, Tensor]]:
    """Yield the parameters, the buffers, and the tensors that are plain attributes of layers. With
    several models, the names have no prefix for the model."""
    if isinstance(model, Mapping) and not modules_of(model):  # a dictionary of tensors or arrays
        yield from model.items()
    for root in filter(_is_module, modules_of(model)):
        from torch import Tensor

        for name, tensor in (*root.named_parameters(), *root.named_buffers()):
            yield unwrapped_name(root, name), tensor
        # Leave out the attributes that are only computed from other tensors: results with a
        # `grad_fn`, and the weights that pruning or weight_norm derive.
        for path, layer in root.named_modules():
            for name, value in vars(layer).items():
                is_state = isinstance(value, Tensor) and value.grad_fn is None
                if is_state and not any(hasattr(layer, name + suffix) for suffix in COMPUTED_FROM):
                    yield unwrapped_name(root, f"{path}.{name}".lstrip(".")), value


def metric_ids(model: Any) -> set[int]:
    """Return the ids of the running sums of torchmetrics in a module. They are no part of it."""
    metrics = [
        layer
        for layer in model.modules()
        if any(base.__module__.startswith("torchmetrics.") for base in type(layer).__mro__)
    ]
    return {id(tensor) for _, tensor in named_tensors(metrics)}


def _is_module(entry: Any) -> bool:
    return hasattr(entry, "named_parameters")


def _is_array(entry: Any) -> bool:
    return hasattr(entry, "dtype") and not hasattr(entry, "requires_grad")


def _by_name(entry: Any, model: Any) -> Any:
    """Turn an array of the attached dictionary into its name, because a step may replace it."""
    if _is_array(entry) and isinstance(model, Mapping):
        return next((glob.escape(name) for name in model if model[name] is entry), entry)
    return entry


def _is_entry(entry: Any, option: str) -> bool:
    if _is_array(entry):
        return option == "personal"
    return isinstance(entry, str) or _is_module(entry) or hasattr(entry, "requires_grad")


def _entries(option: str, argument: Any) -> list[Any]:
    """Convert one entry or several to a list. `option` is the argument's name, for the error."""
    is_single = _is_entry(argument, option) or not isinstance(argument, Iterable)
    entries = [argument] if is_single else list(argument)
    for entry in entries:
        if not _is_entry(entry, option):
            raise TypeError(
                f"{option} takes a list of torch modules, tensors and names of tensors, not"
                f" {type(entry).__name__}"
            )
    return entries


def _extended(model: Any, outside: list[Any]) -> Any:
    """Combine the model with the entries outside it, as if the script had attached a list."""
    from torch import nn

    if not modules_of(model):
        raise Refused("put the shared tensors into the dictionary that you attach")
    if not all(_is_module(entry) or isinstance(entry, nn.Parameter) for entry in outside):
        raise Refused("a shared tensor outside the model must be a torch.nn.Parameter; make it one")
    modules = [entry if _is_module(entry) else nn.ParameterList([entry]) for entry in outside]
    if isinstance(model, Mapping):
        return {**model, f"shared_{len(model)}": nn.ModuleList(modules)}
    return [*modules_of(model), *modules]
