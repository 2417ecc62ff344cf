"""Resolves the arguments `shared` and `personal` of `gossipd.attach` to tensors.

For example, `attach(model, shared=["*moving_mean"], personal=[head])` declares one pattern of names
as shared, and one module as personal. Tensors are identified by Python's `id()`.

By default, only trained weights and buffers are exchanged. gossipd never adds a tensor by itself,
for two reasons. The tensor may be meant to stay with its owner, and peers of all releases must
exchange the same tensors for the same script.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from gossipd.script.model.names import unwrapped_name
from gossipd.script.model.weights import modules_of
from gossipd.script.protocol import Refused

if TYPE_CHECKING:
    from torch import Tensor

# Pruning and weight_norm compute an attribute from the parameter that has its name and this ending.
COMPUTED_FROM = ("_orig", "_v")


class Declarations:
    """A script's model, and the modules, tensors and patterns of names that it declares."""

    def __init__(self, model: Any, *, shared: Any = (), personal: Any = ()) -> None:
        """`shared` and `personal` each hold *entries*: torch modules, tensors, or patterns of
        tensor names. Raises TypeError for another kind of entry, and Refused for a pattern that
        matches no tensor.
        """
        self._original_model = model
        shared = _entries("shared", shared)
        self._personal = _entries("personal", personal)
        # A pattern that matches no tensor is probably a typing error.
        for pattern in (entry for entry in (*shared, *self._personal) if isinstance(entry, str)):
            if not self._tensors_of([pattern]):
                raise Refused(
                    f"no tensor of the model has the name {pattern!r}; use a name of its"
                    ' state_dict(), or a pattern such as "*moving_mean"'
                )
        # Split the shared entries into those whose tensors are all in the model, and those with a
        # tensor outside it. `_shared` has the entries that are exchanged even if they are frozen.
        ids_in_model = {id(tensor) for _, tensor in named_tensors(model)} if shared else set()
        self._shared = [
            entry for entry in shared if self._tensors_of([entry]).keys() <= ids_in_model
        ]
        outside = [entry for entry in shared if self._tensors_of([entry]).keys() - ids_in_model]
        # All entries outside the model are added to `self.model`. If such an entry has trained
        # weights, it is treated like the model itself: its frozen weights are pretrained, and are
        # not sent. So it stays out of `_shared`. A wholly frozen entry goes into `_shared`, or
        # none of its weights would be exchanged.
        self._shared += [entry for entry in outside if not self._is_trained(entry)]
        self.model = _extended(model, outside) if outside else model
        """The script's model, extended by the shared modules and tensors outside it."""

    def shared(self) -> dict[int, Tensor]:
        """Return the tensors that are exchanged even if they are frozen, by their ids."""
        return self._tensors_of(self._shared)

    def personal(self) -> dict[int, Tensor]:
        """Return the tensors that may differ between owners, by their ids."""
        return self._tensors_of(self._personal)

    def check(self, exchanged: Iterable[Tensor]) -> None:
        """Raise Refused if a personal tensor is among the `exchanged` tensors, or if a shared entry
        has no tensor among them.
        """
        exchanged_ids = set(map(id, exchanged))
        personal = self.personal()
        for name, tensor in named_tensors(self.model) if personal else ():
            if id(tensor) in personal and id(tensor) in exchanged_ids:
                raise Refused(
                    f"{name} cannot be personal: the trained weights and buffers of an attached"
                    " model are exchanged. Attach only the modules that all owners share, and list"
                    " only the others as personal"
                )
        for entry in self._shared:
            if not exchanged_ids & self._tensors_of([entry]).keys():
                description = entry if isinstance(entry, str) else f"this {type(entry).__name__}"
                raise Refused(
                    f"{description} cannot be shared: only floating-point parameters and finite"
                    " buffers in the model's state_dict() can be averaged. Make it one, or call it"
                    " personal"
                )

    def _is_trained(self, entry: Any) -> bool:
        """Return whether at least one tensor of the entry requires gradients."""
        return any(tensor.requires_grad for tensor in self._tensors_of([entry]).values())

    def _tensors_of(self, entries: list[Any]) -> dict[int, Tensor]:
        """Return all tensors that the entries stand for, by their ids. A pattern stands for the
        model's tensors with matching names, a module for all its tensors, and a tensor for itself.
        """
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
    # The "model" may be a plain dictionary of tensors, a module, or several modules.
    if isinstance(model, Mapping) and not modules_of(model):
        yield from model.items()
    for root in filter(_is_module, modules_of(model)):
        from torch import Tensor

        for name, tensor in (*root.named_parameters(), *root.named_buffers()):
            yield unwrapped_name(root, name), tensor
        # Now the plain attributes. Leave out those that are only computed from other tensors:
        # results with a `grad_fn`, and the weights that pruning or weight_norm derive.
        for path, layer in root.named_modules():
            for name, value in vars(layer).items():
                is_state = isinstance(value, Tensor) and value.grad_fn is None
                if is_state and not any(hasattr(layer, name + suffix) for suffix in COMPUTED_FROM):
                    yield unwrapped_name(root, f"{path}.{name}".lstrip(".")), value


def _is_module(entry: Any) -> bool:
    return hasattr(entry, "named_parameters")


def _is_entry(entry: Any) -> bool:
    """Return whether a value is a single entry: a pattern, a module or a tensor."""
    return isinstance(entry, str) or _is_module(entry) or hasattr(entry, "requires_grad")


def _entries(option: str, argument: Any) -> list[Any]:
    """Convert an argument of `attach`, which is one entry or several, to a list of entries.
    `option` is the argument's name, for the message of the TypeError.
    """
    entries = (
        [argument] if _is_entry(argument) or not isinstance(argument, Iterable) else list(argument)
    )
    for entry in entries:
        if not _is_entry(entry):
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
    # A dictionary of modules gets one more key, and any other model becomes a longer list.
    if isinstance(model, Mapping):
        return {**model, f"shared_{len(model)}": nn.ModuleList(modules)}
    return [*modules_of(model), *modules]
