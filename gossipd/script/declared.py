"""What a script says of tensors that `attach` does not exchange by itself: `shared` and `personal`.

Nothing is added to the exchange unasked: a tensor may be meant to stay with its owner, and peers of
all releases must find the same tensors in the same script.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from gossipd.script.protocol import Refused
from gossipd.script.tensors import own_name
from gossipd.script.weights import modules_of

if TYPE_CHECKING:
    from torch import Tensor

# Pruning and weight_norm compute an attribute from the parameter that has its name and this ending.
COMPUTED_FROM = ("_orig", "_v")


class Declared:
    """A script's model, and the modules, tensors and patterns of names that it declares."""

    def __init__(self, model: Any, *, shared: Any = (), personal: Any = ()) -> None:
        """Raises TypeError for other entries, and Refused for a pattern that fits no tensor."""
        self._given = model
        shared, self._personal = _entries("shared", shared), _entries("personal", personal)
        for pattern in (one for one in (*shared, *self._personal) if isinstance(one, str)):
            if not self._find([pattern]):
                raise Refused(
                    f"no tensor of the model has the name {pattern!r}; use a name of its"
                    ' state_dict(), or a pattern such as "*moving_mean"'
                )
        inside = {id(tensor) for _, tensor in named_tensors(model)} if shared else set()
        self._shared = [one for one in shared if self._find([one]).keys() <= inside]
        outside = [one for one in shared if self._find([one]).keys() - inside]
        # Of an outside module that is trained, the frozen weights are a base, and are not sent.
        self._shared += [entry for entry in outside if not self._is_trained(entry)]
        self.model = _extended(model, outside) if outside else model
        """With the shared modules and tensors that are not part of it."""

    def shared(self) -> dict[int, Tensor]:
        """By their ids, the model's tensors that are exchanged even if they are frozen."""
        return self._find(self._shared)

    def personal(self) -> dict[int, Tensor]:
        """By their ids, the tensors that may differ between owners."""
        return self._find(self._personal)

    def check(self, exchanged: Iterable[Tensor]) -> None:
        """Raises Refused if these are not what the script has declared."""
        ids, personal = set(map(id, exchanged)), self.personal()
        for name, tensor in named_tensors(self.model) if personal else ():
            if id(tensor) in personal and id(tensor) in ids:
                raise Refused(
                    f"{name} cannot be personal: the trained weights and buffers of an attached"
                    " model are exchanged. Attach only the modules that all owners share, and list"
                    " only the others as personal"
                )
        for entry in self._shared:
            if not ids & self._find([entry]).keys():
                what = entry if isinstance(entry, str) else f"this {type(entry).__name__}"
                raise Refused(
                    f"{what} cannot be shared: only floating-point parameters and finite buffers in"
                    " the model's state_dict() can be averaged. Make it one, or call it personal"
                )

    def _is_trained(self, entry: Any) -> bool:
        return any(tensor.requires_grad for tensor in self._find([entry]).values())

    def _find(self, entries: list[Any]) -> dict[int, Tensor]:
        found: list[Tensor] = []
        for entry in entries:
            if isinstance(entry, str):
                found += [t for name, t in named_tensors(self._given) if fnmatchcase(name, entry)]
            elif _is_module(entry):
                found += [tensor for _, tensor in named_tensors(entry)]
            else:
                found.append(entry)
        return {id(tensor): tensor for tensor in found}


def named_tensors(model: Any) -> Iterator[tuple[str, Tensor]]:
    """Parameters, buffers, and tensors that are plain attributes of layers. Each of several models
    gives the names that it has alone."""
    if isinstance(model, Mapping) and not modules_of(model):
        yield from model.items()
    for whole in filter(_is_module, modules_of(model)):
        from torch import Tensor

        for name, tensor in (*whole.named_parameters(), *whole.named_buffers()):
            yield own_name(whole, name), tensor
        for path, layer in whole.named_modules():
            for name, value in vars(layer).items():
                is_state = isinstance(value, Tensor) and value.grad_fn is None
                if is_state and not any(hasattr(layer, name + end) for end in COMPUTED_FROM):
                    yield own_name(whole, f"{path}.{name}".lstrip(".")), value


def _is_module(entry: Any) -> bool:
    return hasattr(entry, "named_parameters")


def _is_entry(entry: Any) -> bool:
    return isinstance(entry, str) or _is_module(entry) or hasattr(entry, "requires_grad")


def _entries(option: str, given: Any) -> list[Any]:
    entries = [given] if _is_entry(given) or not isinstance(given, Iterable) else list(given)
    for entry in entries:
        if not _is_entry(entry):
            raise TypeError(
                f"{option} takes a list of torch modules, tensors and names of tensors, not"
                f" {type(entry).__name__}"
            )
    return entries


def _extended(model: Any, more: list[Any]) -> Any:
    """Several models, as if the script had attached them together."""
    from torch import nn

    if not modules_of(model):
        raise Refused("put the shared tensors into the dictionary that you attach")
    if not all(_is_module(one) or isinstance(one, nn.Parameter) for one in more):
        raise Refused("a shared tensor outside the model must be a torch.nn.Parameter; make it one")
    modules = [one if _is_module(one) else nn.ParameterList([one]) for one in more]
    if isinstance(model, Mapping):
        return {**model, f"shared_{len(model)}": nn.ModuleList(modules)}
    return [*modules_of(model), *modules]
