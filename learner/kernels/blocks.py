"""Cuts a vector into blocks and chunks, and works on them with the learner's threads."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, chain, groupby, pairwise
from typing import Any, TypeVar

import numpy
import torch
from numpy.typing import NDArray
from torch import Tensor

from learner.errors import LearnerError
from learner.kernels.threads import in_threads
from learner.model.vector import ANOTHER_MODEL

T = TypeVar("T")
Floats = NDArray[numpy.float32]
Halves = NDArray[numpy.uint16]  # the bits of bfloat16, which NumPy lacks
Bytes = NDArray[numpy.uint8]
Levels = NDArray[numpy.int8]  # quantized values

# Both are part of the protocol, because a compressed message is encoded by blocks and chunks.
BLOCK_VALUES = 1 << 17
CHUNK_VALUES = 1 << 20
ZEROS = numpy.zeros(BLOCK_VALUES, numpy.float32)  # stands in for a block of an absent vector
ZEROS.flags.writeable = False


@dataclass(frozen=True, slots=True)
class Block:
    """A block's position in the vector."""

    index: int  # among all blocks
    tensor: int  # the index of its tensor
    part: slice  # of the vector

    @property
    def size(self) -> int:
        """The number of values."""
        return int(self.part.stop - self.part.start)


class Blocks:
    """The blocks of a flat vector. `sizes` has each tensor's number of values, at least 1. No block
    reaches across one of the positions `cuts`, which must be sorted."""

    def __init__(self, sizes: Sequence[int], cuts: Sequence[int] = ()) -> None:
        self.sizes = numpy.array(sizes)
        self._blocks: list[Block] = []
        self._firsts = []  # the index of each tensor's first block
        for tensor, end in enumerate(accumulate(sizes)):
            self._firsts.append(len(self._blocks))
            begin = end - sizes[tensor]
            inner_cuts = cuts[bisect_right(cuts, begin) : bisect_left(cuts, end)]
            for first, stop in pairwise([begin, *inner_cuts, end]):
                for start in range(first, stop, BLOCK_VALUES):
                    part = slice(start, min(stop, start + BLOCK_VALUES))
                    self._blocks.append(Block(len(self._blocks), tensor, part))
        self.starts = numpy.array([block.part.start for block in self])
        self.chunks = self._grouped(CHUNK_VALUES)

    def __iter__(self) -> Iterator[Block]:
        return iter(self._blocks)

    def map(self, work: Callable[[Block], T], *, vectors: int = 1) -> list[T]:
        """Run `work` on each block, with the chunks in parallel. Return the results in order.

        If `work` reads the messages of many `vectors`, a thread takes fewer blocks at a time."""
        chunks = self.chunks if vectors == 1 else self._grouped(math.ceil(CHUNK_VALUES / vectors))
        by_chunk = in_threads(lambda chunk: [work(block) for block in chunk], chunks)
        return list(chain.from_iterable(by_chunk))

    def by_tensor(self, operation: numpy.ufunc, results: Any) -> NDArray[numpy.float64]:
        """Combine the results of each tensor's blocks, from [blocks, …] to [tensors, …]."""
        return operation.reduceat(numpy.array(results, numpy.float64), self._firsts)

    def array(self, row: Tensor) -> NDArray[Any]:
        """View the whole vector, [1, w], as an array [w]. Raises LearnerError for another shape,
        which a checkpoint of another model may have."""
        if row.shape != (1, self.sizes.sum()):
            raise LearnerError("checkpoint", ANOTHER_MODEL)
        return _as_array(row)

    def views(self, *rows: Tensor) -> list[NDArray[Any]]:
        """Return one array for each block, as a view of `rows`.

        `rows` are consecutive sections [1, k] of the vector, and each ends where a block does.
        """
        views = []
        start = 0
        for values in map(_as_array, rows):
            for block in self._overlapping(slice(start, start + len(values))):
                views.append(values[block.part.start - start : block.part.stop - start])
            start += len(values)
        return views

    def sample(self, count: int, size: int) -> list[Block]:
        """Sample up to count × size values, or all of a shorter vector.

        `count` points are spread evenly over the vector. The result has the blocks that these
        points hit. A block with k hits is shortened to its first k × size values.
        """
        if (values := self.sizes.sum()) <= count * size:
            return self._blocks
        indices = self.starts.searchsorted(numpy.arange(count) * values // count, "right") - 1
        beginnings = []
        for index, hits in Counter(indices).items():
            block = self._blocks[index]
            stop = min(block.part.stop, block.part.start + hits * size)
            beginnings.append(replace(block, part=slice(block.part.start, stop)))
        return beginnings

    def _grouped(self, values: int) -> list[list[Block]]:
        groups = groupby(self, lambda block: block.part.start // values)
        return [list(blocks) for _, blocks in groups]

    def _overlapping(self, part: slice) -> list[Block]:
        if part.start == part.stop:
            return []
        first, last = self.starts.searchsorted([part.start, part.stop - 1], "right")
        return self._blocks[first - 1 : last]


def even_cuts(values: int, parts: int) -> list[int]:
    """Cut a vector into equal runs that fit into a block, and return their starts. Run k belongs to
    the part k % `parts`, so each part has the same number of them."""
    runs = parts * math.ceil(values / (parts * BLOCK_VALUES))
    return [run * values // runs for run in range(runs)]


def _as_array(row: Tensor) -> NDArray[Any]:
    """Return a view of float32 or bfloat16 [1, k] on the CPU, as `Floats` or `Halves`."""
    return (row.view(torch.uint16) if row.dtype == torch.bfloat16 else row)[0].numpy()
