"""Lazy vectors, whose values are computed in pieces when they are read.

In a round, the learner decodes the neighbours' messages, averages them, and writes the result into
the model. With lazy vectors, it does all three steps on one piece before the next. So it needs no
float32 copy of a message, and reads each value from memory once.

A piece has the shape [k] for one peer, or [n, k] if n simulated peers are stacked. It may be a view
of a model or of a network buffer, so its reader must not change it.

Every pass over a vector goes through `map_pieces`, which shares a long one among the learner's
threads. So several threads may read a vector at once. The pieces follow from the sizes alone, so
any number of threads gives the same bits.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import chain
from typing import Protocol, TypeVar

import torch
from torch import Tensor

from learner.kernels.blocks import BLOCK_VALUES, CHUNK_VALUES
from learner.kernels.threads import in_threads

T = TypeVar("T")
# Pieces of this size stay in the cache, and PyTorch starts no threads for them, which would be slow
# if several learners share the cores.
PIECE_VALUES = 1 << 15


class Vector(Protocol):
    """A tensor, or one of the lazy classes below. For stacked peers, use `read`: indexing their
    tensor would select peers, and not values.
    """

    def __getitem__(self, part: slice) -> Tensor:
        """Return the values from part.start to part.stop."""


def pieces(start: int, stop: int, size: int | None = None) -> Iterator[slice]:
    """Cut a range into slices of at most `size` values, or else PIECE_VALUES."""
    size = size or PIECE_VALUES
    return (slice(at, min(stop, at + size)) for at in range(start, stop, size))


def piece_values(size: int) -> int:
    """Return the length of the pieces of one peer's vector. Those that threads share are longer,
    because each call of PyTorch holds the GIL for a moment."""
    return PIECE_VALUES if size <= CHUNK_VALUES else BLOCK_VALUES


def map_pieces(work: Callable[[slice], T], size: int, *, peers: int = 1) -> list[T]:
    """Run `work` on each piece of a vector with `size` values, and return the results in order.

    One thread takes the pieces of a chunk in their order, and the chunks run in parallel. The
    pieces of stacked `peers` are large enough for PyTorch's own threads, and need none of ours.
    """

    def work_on(parts: Iterator[slice]) -> list[T]:
        with torch.inference_mode():  # makes the many small calls cheaper
            return list(map(work, parts))

    if size <= CHUNK_VALUES or peers > 1:
        return work_on(pieces(0, size))
    _reuse_freed_memory()
    length = piece_values(size)
    chunks = [pieces(chunk.start, chunk.stop, length) for chunk in pieces(0, size, CHUNK_VALUES)]
    return list(chain.from_iterable(in_threads(work_on, chunks)))


@cache
def _reuse_freed_memory() -> None:
    """Allocate and free one large block. From then on, glibc keeps freed memory of that size (see
    mallopt(3)). Otherwise each long piece gets new pages, which triples the time of a pass."""
    bytes(8 << 20)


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


def write(vector: Vector, out: Tensor) -> Tensor:
    """Fill `out` with the first values of a vector, and return it."""

    def write_piece(part: slice) -> None:
        if isinstance(vector, WeightedSum):  # it computes in `out`, which saves a copy
            vector.write(part, out[part])
        else:
            out[..., part] = read(vector, part)

    map_pieces(write_piece, out.shape[-1], peers=out.shape[:-1].numel())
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
