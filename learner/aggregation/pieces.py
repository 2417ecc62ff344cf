"""Lazy vectors, whose values are computed in pieces when they are read.

In a round, the learner decodes the neighbours' messages, averages them, and writes the result into
the model. With lazy vectors, it does all three steps on one piece before the next. So it needs no
float32 copy of a message, and reads each value from memory once.

A piece has the shape [k] for one peer, or [n, k] if n simulated peers are stacked. It may be a view
of a model or of a network buffer, so its reader must not change it.

Loops over pieces run in `torch.inference_mode`, which makes their many small calls cheaper.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

import torch
from torch import Tensor

# Pieces of this size stay in the cache, and PyTorch starts no threads for them, which would be slow
# if several learners share the cores.
PIECE_VALUES = 1 << 15


class Vector(Protocol):
    """A tensor, or one of the lazy classes below. For stacked peers, use `read`: indexing their
    tensor would select peers, and not values.
    """

    def __getitem__(self, part: slice) -> Tensor:
        """Return the values from part.start to part.stop."""


def pieces(start: int, stop: int) -> Iterator[slice]:
    """Cut a range into slices of at most PIECE_VALUES."""
    return (slice(at, min(stop, at + PIECE_VALUES)) for at in range(start, stop, PIECE_VALUES))


def shifted(part: slice, by: int) -> slice:
    return slice(part.start + by, part.stop + by)


def read(vector: Vector, part: slice) -> Tensor:
    """Return the values in `part`, for each peer."""
    return vector[..., part] if isinstance(vector, Tensor) else vector[part]


@dataclass(frozen=True, slots=True)
class Computed:
    """The vector whose pieces a function returns."""

    compute: Callable[[slice], Tensor]

    def __getitem__(self, part: slice) -> Tensor:
        return self.compute(part)


@dataclass(frozen=True, slots=True)
class Chain:
    """The concatenation of vectors. `links` has (length, vector) for each, in order."""

    links: Sequence[tuple[int, Vector]]

    def __getitem__(self, part: slice) -> Tensor:
        values = []
        start = 0
        for size, vector in self.links:
            if part.start < start + size and start < part.stop:
                within = slice(max(0, part.start - start), min(size, part.stop - start))
                values.append(read(vector, within))
            start += size
        return values[0] if len(values) == 1 else torch.cat(values, dim=-1)


@dataclass(frozen=True, slots=True)
class WeightedSum:
    """Σ weight · vector, of one peer."""

    terms: Sequence[tuple[float, Vector]]

    def __getitem__(self, part: slice) -> Tensor:
        return self.write(part, None)

    def write(self, part: slice, out: Tensor | None) -> Tensor:
        """Compute a piece. If `out` is given, write it there; no vector in the sum may share that
        memory.
        """
        (weight, first), *others = self.terms
        if weight == 1 and others:  # saves the multiplication
            weight, second = others.pop(0)
            total = torch.add(first[part], second[part], alpha=weight, out=out)
        else:
            total = torch.mul(first[part], weight, out=out)
        for weight, vector in others:
            total.add_(vector[part], alpha=weight)
        return total


def first_row(vector: Vector) -> Vector:
    """Of the vectors of stacked peers, return that of the first peer."""
    return vector[0] if isinstance(vector, Tensor) else Computed(lambda part: vector[part][0])


@torch.inference_mode()
def write(vector: Vector, out: Tensor) -> Tensor:
    """Fill `out` with the first values of a vector, and return it."""
    for part in pieces(0, out.shape[-1]):
        if isinstance(vector, WeightedSum):  # it computes in `out`, which saves a copy
            vector.write(part, out[part])
        else:
            out[..., part] = read(vector, part)
    return out


def dense(vector: Vector, size: int) -> Tensor:
    """Return all `size` values as a tensor. A vector that is a tensor already is not copied."""
    if isinstance(vector, Tensor):
        return vector
    first = vector[slice(0, 1)]  # shows the dtype, the device and the number of peers
    return write(vector, first.new_empty((*first.shape[:-1], size)))


def stacked(vectors: Sequence[Vector], size: int) -> Tensor:
    """Return a copy of single peers' vectors, float32 [n, size]."""
    rows = torch.empty(len(vectors), size)
    for row, vector in zip(rows, vectors, strict=True):
        write(vector, row)
    return rows
