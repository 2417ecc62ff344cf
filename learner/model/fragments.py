"""Computes which values of a model's vector a round exchanges (`gossip.fragments`).

Rules kept here, for F fragments:
- round r exchanges fragment number (r − 1) mod F, so every value is exchanged once in F rounds;
- a fragment is one range of the trained weights and one range of the buffers. So each message ends
  with the same number of buffers, which are sent without rounding (`learner.exchange.wire_format`);
- all fragments are equally long, so the last ones may overlap. For example, 10 values in 3
  fragments are 0–3, 4–7 and 6–9;
- fixed weights are in no fragment, because all peers have the same values;
- personal layers are in no fragment either. A model with personal layers has only one fragment.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from learner.model.vector import Layout

Ranges = tuple[slice, ...]


@dataclass(frozen=True, slots=True)
class Fragments:
    """How a model's vector is cut into fragments."""

    count: int  # the number of fragments, F
    trained: int  # the number of weights that are cut into fragments
    buffers: int  # the number of buffer values
    fixed: int = 0  # the number of fixed weights that are left out
    personal: Ranges = ()  # where the personal layers are in the vector

    @classmethod
    def of(cls, layout: Layout, count: int, *, but_fixed: bool = False) -> Fragments:
        """Cut a model into `count` fragments. Its fixed weights are left out only if `but_fixed`
        is true, because some algorithms need whole models.
        """
        fixed = layout.fixed if but_fixed else 0
        # `layout.trained` counts all weights, including the fixed ones.
        buffers = layout.dimension - layout.trained
        return cls(count, layout.trained - fixed, buffers, fixed, layout.personal)

    @property
    def exact(self) -> int:
        """The number of values in a fragment that are sent without rounding: its buffers."""
        if self.personal:
            return _length(self._without_personal(self.trained + self.fixed, self.buffers))
        return -(-self.buffers // self.count)

    @property
    def values(self) -> int:
        """The number of values in a fragment: weights and buffers."""
        if self.personal:
            return _length(self.ranges(1))
        return -(-self.trained // self.count) + self.exact

    def ranges(self, round: int) -> Ranges:
        """The values of the vector that round `round` (from 1) exchanges."""
        if self.personal:
            buffers = self._without_personal(self.trained + self.fixed, self.buffers)
            return *self._without_personal(0, self.trained), *buffers
        number = (round - 1) % self.count
        buffer_count = self.exact
        weight_count = self.values - buffer_count
        weights_start = _start(self.trained, weight_count, number)
        weights = slice(weights_start, weights_start + weight_count)
        if not buffer_count:
            return (weights,)
        buffers_start = self.trained + self.fixed + _start(self.buffers, buffer_count, number)
        return weights, slice(buffers_start, buffers_start + buffer_count)

    def _without_personal(self, start: int, count: int) -> Ranges:
        """Return the ranges of `count` values from `start` on, without the personal ones."""
        shared = []
        end = start + count
        for piece in self.personal:
            if start <= piece.start < end:
                shared.append(slice(start, piece.start))
                start = piece.stop
        return tuple(piece for piece in (*shared, slice(start, end)) if piece.start < piece.stop)


def take(vectors: Tensor, ranges: Ranges) -> Tensor:
    """A copy of the ranges of [n, d], one after the other."""
    return torch.cat([vectors[:, where] for where in ranges], dim=1)


def take_to_cpu(vectors: Tensor, ranges: Ranges) -> Tensor:
    """As `take`, on the CPU. It needs no memory on the vectors' device."""
    return torch.cat([vectors[:, where].cpu() for where in ranges], dim=1)


def put(vectors: Tensor, ranges: Ranges, values: Tensor) -> None:
    """The inverse of `take`: change the ranges in place. `values` may be on another device."""
    pieces = values.split_with_sizes([where.stop - where.start for where in ranges], dim=1)
    for where, piece in zip(ranges, pieces, strict=True):
        vectors[:, where].copy_(piece)


def replaced(vectors: Tensor, ranges: Ranges, values: Tensor) -> Tensor:
    """A copy of [n, d] with other values in the ranges."""
    changed = vectors.clone()
    put(changed, ranges, values)
    return changed


def _length(ranges: Ranges) -> int:
    return sum(piece.stop - piece.start for piece in ranges)


def _start(values: int, size: int, number: int) -> int:
    """Return where fragment `number` begins among `values` values, if each fragment has `size`."""
    return min(number * size, values - size)
