"""Reads the next batches from disk in background threads, while the trainer computes.

Rules kept here:
- reading ahead changes nothing but the speed. It uses a copy of the peer's `Batches`; the original
  advances only when the peer trains, so a checkpoint never skips a sample;
- at most AHEAD batches wait in memory.
"""

from __future__ import annotations

import functools
import math
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import torch
from torch import Tensor

from gossipd.cores import usable_cores
from learner.data.batches import Batches
from learner.data.disk.readers import Epoch, Inputs, Reader
from learner.data.poisson import PoissonBatches

# Decoding an image releases Python's global lock, so threads are as fast as processes here. They
# need no shared memory and end with the learner.
AHEAD = min(8, usable_cores())
# Evaluation reads portions of about this many values: 64 MiB.
EVALUATED_VALUES = 1 << 24


class UpcomingBatches:
    """The samples of one peer's batches, read before they are needed."""

    def __init__(self, reader: Reader, batches: Batches | PoissonBatches) -> None:
        self._reader = reader
        self._batches = batches
        self._read = read_ahead(reader, ())

    def __getitem__(self, batch: Tensor) -> Tensor:
        """Return the samples of `batch`, float32 [b, …]. It must be the batch that `Batches` gave
        last.
        """
        epoch = self._batches.epoch
        if (upcoming := next(self._read, None)) is not None:
            read_batch, read_epoch, samples = upcoming
            if torch.equal(read_batch, batch) and read_epoch == epoch:
                return samples
        # This is the first batch, or the batches were restored: start to read ahead from here.
        self._read = read_ahead(self._reader, _following((batch, epoch), self._batches.copy()))
        _, _, samples = next(self._read)
        return samples


def in_order(x: Inputs, size: int) -> Iterator[Tensor]:
    """Yield all samples without augmentation, in portions of `size`; the last may be smaller."""
    if isinstance(x, Tensor):
        yield from torch.split(x, size)
        return
    portions = ((portion, 0) for portion in torch.split(torch.arange(x.shape[0]), size))
    for _, _, samples in read_ahead(x, portions):
        yield samples


def portion_size(x: Inputs, most: int) -> int:
    """How many samples to evaluate at once: `most`, or fewer large ones that are not in memory."""
    if isinstance(x, Tensor):
        return most
    return max(1, min(most, EVALUATED_VALUES // math.prod(x.shape[1:])))


def read_ahead(
    reader: Reader, wanted: Iterable[tuple[Tensor, Epoch]]
) -> Iterator[tuple[Tensor, Epoch, Tensor]]:
    """Yield (indices, epoch, samples) for each (indices, epoch) in `wanted`, in order."""
    if not reader.thread_safe:
        for chosen, epoch in wanted:
            yield chosen, epoch, reader.read(chosen, epoch)
        return
    waiting: deque[tuple[Tensor, Epoch, Future[Tensor]]] = deque()
    for chosen, epoch in wanted:
        waiting.append((chosen, epoch, _threads().submit(reader.read, chosen, epoch)))
        if len(waiting) > AHEAD:
            yield _result(*waiting.popleft())
    while waiting:
        yield _result(*waiting.popleft())


def _result(chosen: Tensor, epoch: Epoch, samples: Future[Tensor]) -> tuple[Tensor, Epoch, Tensor]:
    return chosen, epoch, samples.result()


def _following(
    first: tuple[Tensor, Epoch], batches: Batches | PoissonBatches
) -> Iterator[tuple[Tensor, Epoch]]:
    """Yield `first`, and then the indices and epoch of every further batch that is not empty."""
    yield first
    while True:
        if len(batch := next(batches)):
            yield batch, batches.epoch


@functools.cache
def _threads() -> ThreadPoolExecutor:
    return ThreadPoolExecutor(AHEAD, thread_name_prefix="data")
