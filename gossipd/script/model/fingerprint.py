"""Tells whether tensors still have the values that they had earlier, without a copy of them.

A fingerprint has a few evenly spread values of each tensor. A library that loads its own average or
master weights changes nearly all values, so these suffice. An edit of single values may be missed.

Rules kept here:
- taking a fingerprint does not wait for a device; only a comparison does;
- each process reads its own shards, so one process may compare without the others;
- a fingerprint keeps no tensor alive. A tensor that is gone counts as unchanged, and so does one
  that was only moved to another device or rounded to another dtype.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from gossipd.script.model.tensors import local_shard
from gossipd.script.subclasses import plain

if TYPE_CHECKING:
    from torch import Tensor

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
        self._samples: list[tuple[weakref.ref[Tensor], Tensor]] = []
        for pairs in groups.values():
            copies = _copied([sample for _, sample in pairs])
            references = [weakref.ref(tensor) for tensor, _ in pairs]
            self._samples += zip(references, copies, strict=True)

    def matches(self) -> bool:
        """Check whether the tensors have their earlier values. Waits once for each device."""
        if not self._samples:  # a script with arrays may lack torch
            return True
        import torch

        by_device: dict[Any, list[Tensor]] = {}
        for reference, earlier in self._samples:
            tensor = reference()
            if tensor is None or tensor.is_meta:
                continue
            now = sample_of(tensor)
            if now.shape != earlier.shape:
                return False
            by_device.setdefault(now.device, []).append(_differs(now, earlier))
        return not any(torch.stack(flags).any() for flags in by_device.values())


def have_equal_values(tensors: Iterable[Tensor], others: Iterable[Tensor]) -> bool:
    """Compare the samples of two lists of tensors with the same shapes."""
    pairs = ((sample_of(a), sample_of(b)) for a, b in zip(tensors, others, strict=True))
    return not any(_differs(a, b) for a, b in pairs if a.numel() and a.shape == b.shape)


def sample_of(tensor: Tensor) -> Tensor:
    """Return evenly spread values of this process's shard. The result may be a view."""
    import torch

    values = plain(local_shard(tensor))
    # An odd stride does not stay in the same columns of a matrix whose width is a power of two.
    stride = values.numel() // SAMPLE_VALUES | 1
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
