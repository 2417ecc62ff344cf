"""Finds the names that a model's tensors have without wrappers such as DistributedDataParallel.

For example, "module.fc.weight" becomes "fc.weight". So peers can average a model although they wrap
it in different ways. Wrappers around the model or its layers are recognized by their types, because
a model may have a layer of its own with the name `module`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from gossipd.script.protocol import Refused

if TYPE_CHECKING:
    import torch

# The attribute in which a wrapper has the module, by the wrapper's type.
INNER_ATTRIBUTES = {
    "DataParallel": "module",
    "DistributedDataParallel": "module",
    "AveragedModel": "module",
    "DeepSpeedEngine": "module",
    "OptimizedModule": "_orig_mod",
    "FullyShardedDataParallel": "_fsdp_wrapped_module",
    "ActivationWrapper": "_checkpoint_wrapped_module",
}
MAX_LISTED = 4  # names in a message
WRAPPING_PACKAGES = ("torch", "deepspeed", "apex")
WRAPPERS = tuple(f"{name}." for name in dict.fromkeys(INNER_ATTRIBUTES.values()))


def by_unwrapped_name(
    model: torch.nn.Module, tensors: Iterable[tuple[str, torch.Tensor]]
) -> dict[str, torch.Tensor]:
    """Return the tensors by their names without wrappers. Raises Refused if two tensors get the
    same name.
    """
    tensors_by_name: dict[str, torch.Tensor] = {}
    for name, tensor in tensors:
        unwrapped = unwrapped_name(model, name)
        if unwrapped in tensors_by_name:
            raise Refused(
                f"two tensors of the model have the name {unwrapped!r} without wrappers such as"
                " DistributedDataParallel; give the layers that contain them different names"
            )
        tensors_by_name[unwrapped] = tensor
    return tensors_by_name


def unwrapped_name(model: torch.nn.Module, name: str) -> str:
    """A tensor's name without the attributes of wrappers on the way to it."""
    parts: list[str] = []
    module: object = model
    *path, last = name.split(".")
    for part in path:
        if part != _inner_attribute(module):
            parts.append(part)
        module = getattr(module, part)
    return ".".join([*parts, last])


def _inner_attribute(module: object) -> str | None:
    for base_class in type(module).__mro__:
        if (
            base_class.__name__ in INNER_ATTRIBUTES
            and base_class.__module__.partition(".")[0] in WRAPPING_PACKAGES
        ):
            return INNER_ATTRIBUTES[base_class.__name__]
    return None


def short_list(names: Sequence[str]) -> str:
    """List some names in a sentence: 'a, b, c, d and 2 more'."""
    omitted = len(names) - MAX_LISTED
    return ", ".join(names[:MAX_LISTED]) + (f" and {omitted} more" if omitted > 0 else "")


def compared_name(name: str) -> str:
    """Remove texts such as "module." wherever they occur, even if they name no wrapper. So two
    tensors may get the same name. Peers compare these names, and files of earlier releases have
    them."""
    for wrapper in WRAPPERS:
        name = name.replace(wrapper, "")
    return name
