"""Defines the interface `Reader`, and readers for a memory-mapped array and a torch Dataset.

Rules kept here:
- data sets of up to IN_MEMORY_BYTES are tensors, which is faster; larger data sets have a reader;
- what a reader returns depends only on the samples and the epoch, so that training is deterministic
  and can continue from a checkpoint.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

import numpy
import torch
from torch import Tensor

from gossipd.inputs.preparation import UNNAMED
from gossipd.messages import Message
from learner import seeds
from learner.data.disk import arrays
from learner.errors import LearnerError

IN_MEMORY_BYTES = 1 << 30  # measured as float32
SAMPLED = 100  # the number of images from which a mapped array's pixel range is guessed

Epoch = int | Sequence[int]
"""What seeds the random augmentation of samples. It is the epoch's number, from 1, or 0 for an
evaluation. With differential privacy, it is a secret number for each sample that is read."""


class Reader(Protocol):
    """Samples x, float32 [n, …], that are not in memory."""

    shape: tuple[int, ...]
    """(n, …)"""
    thread_safe: bool
    """Whether several threads may read at the same time."""

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        """Samples float32 [b, …] for their indices, int64 [b]. Random changes follow from
        `sample_seeds`. Raises LearnerError (data)."""


Inputs = Tensor | Reader


def sample_seeds(seed: int, purpose: str, chosen: Tensor, epoch: Epoch) -> list[int]:
    """Return a seed for the random augmentation of each chosen sample. Each `purpose` gets other
    seeds. They do not depend on the peer (`seeds.SHARED`).

    If `epoch` has secrets, a seed must not depend on the sample's index. One added record shifts
    the indices of all later ones, and would change their augmentation in a way that others can
    compute. The privacy guarantee allows one record no such influence.
    """
    if not isinstance(epoch, int):
        return [seeds.integer(secret, seeds.SHARED, purpose) for secret in epoch]
    purposes = (f"{purpose} {index} in epoch {epoch}" for index in chosen.tolist())
    return [seeds.integer(seed, seeds.SHARED, sample_purpose) for sample_purpose in purposes]


def select(x: Inputs, chosen: Tensor) -> Inputs:
    """Only the samples `chosen` (indices int64), in this order."""
    return x[chosen] if isinstance(x, Tensor) else Selected(x, chosen)


def fits_in_memory(shape: Sequence[int]) -> bool:
    """Whether float32 values of this shape are at most IN_MEMORY_BYTES."""
    return 4 * math.prod(shape) <= IN_MEMORY_BYTES


class Selected:
    """Some samples of another reader."""

    def __init__(self, reader: Reader, chosen: Tensor) -> None:
        self._reader = reader
        self._chosen = chosen
        self.shape: tuple[int, ...] = (len(chosen), *reader.shape[1:])
        self.thread_safe = reader.thread_safe

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        return self._reader.read(self._chosen[chosen], epoch)


class Mapped:
    """An array [n, …] in a file that is mapped into memory."""

    thread_safe = True

    def __init__(
        self, array: numpy.ndarray[Any, Any], source: str, preparation: int = UNNAMED
    ) -> None:
        self._array = array
        self._source = source
        self._preparation = preparation
        # `have_pixels` says whether values are pixels up to 255, which must be scaled to [0, 1].
        # All batches must be scaled alike, so decide once, by images from all over the file.
        some = array[:: max(1, len(array) // SAMPLED)]
        self.have_pixels = arrays.have_pixels(some[:SAMPLED], source)
        self.has_channels_last = arrays.has_channels_last(array)
        first = arrays.inputs(array[:1], source, preparation=preparation)
        self.shape: tuple[int, ...] = (len(array), *first.shape[1:])

    def prepared_by(self, preparation: int) -> Mapped:
        return Mapped(self._array, self._source, preparation)

    def read_unchanged(self, chosen: Tensor) -> Tensor:
        """The samples as stored, float32."""
        return torch.from_numpy(numpy.asarray(self._array[chosen.numpy()], numpy.float32))

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        return arrays.inputs(
            self._array[chosen.numpy()],
            self._source,
            have_pixels=self.have_pixels,
            preparation=self._preparation,
        )


class FromDataset:
    """The samples of a map-style `torch.utils.data.Dataset`.

    It may transform samples at random: torch's, numpy's and Python's global generators are seeded
    for each sample, and have their old states afterwards. Therefore only one thread reads.
    """

    thread_safe = False

    def __init__(self, dataset: Any, source: str, seed: int, preparation: int = UNNAMED) -> None:
        self._dataset = dataset
        self._source = source
        self._seed = seed
        self._preparation = preparation
        stored = self._stored(torch.tensor([0]), epoch=0)
        self.has_channels_last = arrays.has_channels_last(stored)
        first = arrays.inputs(stored, source, preparation=preparation)
        self.shape: tuple[int, ...] = (len(dataset), *first.shape[1:])

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        stored = self._stored(chosen, epoch)
        return arrays.inputs(stored, self._source, preparation=self._preparation)

    def read_unchanged(self, chosen: Tensor) -> Tensor:
        """Return the samples without the preparation, for hashing. The Dataset's random transforms
        always get the seed 0, so a sample has the same values at any position and in every job.
        """
        return torch.stack([self._x(index, seed=0) for index in chosen.tolist()]).float()

    def targets(self) -> Any:
        """The y of all samples: the data set's attribute `targets`, else every sample is read."""
        if (known := getattr(self._dataset, "targets", None)) is not None:
            return known
        seeded = enumerate(sample_seeds(self._seed, "sample", torch.arange(self.shape[0]), 0))
        return numpy.array([numpy.asarray(self._sample(index, seed)[1]) for index, seed in seeded])

    def _stored(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        """Return the inputs as the Dataset gives them in this epoch, before the preparation."""
        seeded = zip(
            chosen.tolist(), sample_seeds(self._seed, "sample", chosen, epoch), strict=True
        )
        return torch.stack([self._x(index, seed) for index, seed in seeded])

    def _x(self, index: int, seed: int) -> Tensor:
        try:
            return torch.as_tensor(self._sample(index, seed)[0])
        except (TypeError, ValueError, RuntimeError) as error:
            raise LearnerError(
                "data",
                Message(
                    f"{self._source}: x of sample {index} is not a tensor or array ({error})",
                    "add a transform such as torchvision's ToTensor",
                ),
            ) from error

    def _sample(self, index: int, seed: int) -> Any:
        with _seeded(seed):
            try:
                sample = self._dataset[index]
            except Exception as error:
                raise LearnerError(
                    "data", f"{self._source}: sample {index} raised {type(error).__name__}: {error}"
                ) from error
        if not isinstance(sample, (tuple, list)) or len(sample) != 2:
            raise LearnerError("data", f"{self._source}: sample {index} is not a pair (x, y)")
        return sample


@contextmanager
def _seeded(seed: int) -> Iterator[None]:
    python_state = random.getstate()
    numpy_state = numpy.random.get_state()
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(seed)
        random.seed(seed)
        numpy.random.seed(seed % 2**32)
        try:
            yield
        finally:
            random.setstate(python_state)
            numpy.random.set_state(numpy_state)
