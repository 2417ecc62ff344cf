"""Tells whether tensors still have the values that they had earlier, without a copy of them.

A fingerprint has a few evenly spread values of each tensor. A library that loads its own average or
master weights changes nearly all values, so these suffice. An edit of single values may be missed.

Rules kept here:
- taking a fingerprint does not wait for a device; only a comparison does;
- each process reads its own shards, so one process may compare without the others;
- a tensor counts as unchanged if it was only moved to another device or rounded to another dtype;
- after `release`, a fingerprint keeps no tensor alive, and one that is gone counts as unchanged.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from gossipd.script.model.tensors import local_shard
from gossipd.script.subclasses import plain

if TYPE_CHECKING:
    from torch import Tensor
    from torch.nn import Module

    Lookup = Callable[[], Tensor | None]

SAMPLE_VALUES = 256  # a tensor gives about this many values, or all that it has
# Values count as equal within this fraction of their tensor's largest value. Moving weights away
# and back again leaves rounding errors.
TOLERANCE = 1e-5


class Fingerprint:
    """Samples of some tensors, on their devices."""

    def __init__(self, tensors: Iterable[Tensor] = ()) -> None:
        groups: dict[tuple[Any, Any], list[tuple[Tensor, Tensor]]] = {}
        for tensor in tensors:
            if tensor.is_floating_point() and (sample := sample_of(tensor)).numel():
                groups.setdefault((sample.device, sample.dtype), []).append((tensor, sample))
        self._samples: list[tuple[Lookup, Tensor]] = []
        for pairs in groups.values():
            copies = _copied([sample for _, sample in pairs])
            lookups = [_holding(tensor) for tensor, _ in pairs]
            self._samples += zip(lookups, copies, strict=True)

    def follow_layers(self, modules: Iterable[Module], *, accepted: Iterable[Tensor]) -> None:
        """From now on, compare what the layers of `modules` have in each tensor's place, as
        `torch.func.functional_call` puts others there. The `accepted` tensors may stand there."""
        places = _places(modules)
        addresses = functools.cache(lambda: {_address(tensor) for tensor in accepted})
        for index, (lookup, sample) in enumerate(self._samples):
            if (tensor := lookup()) is not None and id(tensor) in places:
                in_layer = _in_layer(*places[id(tensor)])
                self._samples[index] = (_substitute_or(tensor, in_layer, addresses), sample)

    def release(self, modules: Iterable[Module]) -> None:
        """Stop holding the tensors. Those of `modules` are looked up in their layers from now on:
        torch cannot move or convert a sharded tensor that has a weak reference."""
        places = _places(modules)
        held = [(lookup(), sample) for lookup, sample in self._samples]
        self._samples = [
            (_in_layer(*places[id(tensor)]) if places else weakref.ref(tensor), sample)
            for tensor, sample in held
            if tensor is not None and (not places or id(tensor) in places)
        ]

    def matches(self) -> bool:
        """Check whether the tensors have their earlier values. Waits once for each device."""
        if not self._samples:  # a script with arrays may lack torch
            return True
        import torch

        by_device: dict[Any, list[Tensor]] = {}
        for lookup, earlier in self._samples:
            tensor = lookup()
            if tensor is None or tensor.is_meta:
                continue
            now = sample_of(tensor)
            if now.shape != earlier.shape:
                return False
            by_device.setdefault(now.device, []).append(_differs(now, earlier))
        return not any(torch.stack(flags).any() for flags in by_device.values())


def _holding(tensor: Tensor) -> Lookup:
    return lambda: tensor


def _places(modules: Iterable[Module]) -> dict[int, tuple[Module, str]]:
    """Return each parameter's layer and its name there, by the parameter's id."""
    return {
        id(tensor): (layer, name)
        for module in modules
        for layer in module.modules()
        for name, tensor in layer.named_parameters(recurse=False)
    }


def _substitute_or(own: Tensor, in_layer: Lookup, accepted: Callable[[], set[int]]) -> Lookup:
    """Look up the tensor that stands in for `own`, unless its address is `accepted`."""

    def lookup() -> Tensor:
        tensor = in_layer()
        if tensor is None or tensor is own:
            return own
        try:
            return own if _address(tensor) in accepted() else tensor
        except RuntimeError:  # a tensor within `vmap` or `grad` has no memory to read
            return own

    return lookup


def _address(tensor: Tensor) -> int:
    """Identify a tensor and its detached aliases, such as those in a `state_dict`."""
    return plain(local_shard(tensor)).data_ptr()


def _sharding(tensor: Tensor | None) -> tuple[Any, Any]:
    return getattr(tensor, "device_mesh", None), getattr(tensor, "placements", None)


def _in_layer(layer: Module, name: str) -> Lookup:
    """Look up a parameter, except while FSDP2 has put a gathered copy in its place."""
    reference = weakref.ref(layer)
    sharding = _sharding(getattr(layer, name))

    def lookup() -> Tensor | None:
        tensor: Tensor | None = getattr(reference(), "_parameters", {}).get(name)
        return tensor if _sharding(tensor) == sharding else None

    return lookup


def have_equal_values(tensors: Iterable[Tensor], others: Iterable[Tensor]) -> bool:
    """Compare the samples of two lists of tensors with the same shapes."""
    both = zip(tensors, others, strict=True)
    pairs = ((sample_of(a), sample_of(b)) for a, b in both if not (a.is_meta or b.is_meta))
    return not any(_differs(a, b) for a, b in pairs if a.numel() and a.shape == b.shape)


def sample_of(tensor: Tensor, count: int = SAMPLE_VALUES) -> Tensor:
    """Return about `count` evenly spread values of this process's shard, perhaps as a view."""
    import torch

    values = plain(local_shard(tensor))
    # An odd stride does not stay in the same columns of a matrix whose width is a power of two.
    stride = values.numel() // count | 1
    if values.is_contiguous():
        return values.view(-1)[::stride]
    return values.take(torch.arange(0, values.numel(), stride, device=values.device))


def _copied(samples: list[Tensor]) -> tuple[Tensor, ...]:
    """Copy samples of one device and dtype with a single kernel."""
    import torch

    return torch.split(torch.cat(samples), [len(sample) for sample in samples])


def _differs(now: Tensor, earlier: Tensor) -> Tensor:
    """Return a truth value on the device. Equal infinities, as in a mask, do not differ."""
    expected = earlier.to(now).float()
    limit = TOLERANCE * expected.nan_to_num(posinf=0.0, neginf=0.0).abs().max()
    distance = (now.float() - expected).abs()
    return ((distance > limit) | (now.isnan() != expected.isnan())).any()
