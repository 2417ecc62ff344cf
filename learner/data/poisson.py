"""Batches for a private job, drawn by Poisson sampling, as the computation of ε assumes.

Rules kept here:
- each record is in a batch with the same probability, independently of all others. So a batch may
  be empty;
- the batches are never stored, so a resumed learner draws other batches;
- on a real peer, each record of each batch gets a new *secret*: a random number that seeds its data
  augmentation.
"""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor

from learner.data.disk.readers import Epoch


class PoissonBatches:
    """Batches with `batch_size` of n samples on average."""

    def __init__(
        self,
        samples: int | Tensor,
        batch_size: int,
        uniform: Callable[[int], Tensor],
        drawn: dict[int, tuple[Tensor, Epoch]] | None = None,
        *,
        has_secrets: bool = False,
    ) -> None:
        """`samples` has the indices, int64 [n], or is their number n for 0 … n−1. `uniform(n)`
        returns n random numbers in [0, 1). Only `copy` passes `drawn`.
        """
        self._indices = torch.arange(samples) if isinstance(samples, int) else samples
        self.rate = min(1.0, batch_size / len(self._indices))
        self._batch_size = batch_size
        self._uniform = uniform
        self._has_secrets = has_secrets
        self._position = 0
        # The batches by their number. A batch cannot be drawn twice, so this object shares the
        # dictionary with its copies, which read ahead.
        self._drawn = {} if drawn is None else drawn
        self._is_copy = drawn is not None

    def __next__(self) -> Tensor:
        """Indices int64 of the next batch."""
        self._position += 1
        if self._position not in self._drawn:
            batch = self._indices[self._uniform(len(self._indices)) < self.rate]
            epoch: Epoch = (self._position - 1) // self.per_epoch + 1
            if self._has_secrets:
                epoch = (self._uniform(len(batch)) * 2**53).long().tolist() if len(batch) else []
            self._drawn[self._position] = batch, epoch
        if not self._is_copy:
            self._drawn.pop(self._position - 1, None)
        return self._drawn[self._position][0]

    @property
    def epoch(self) -> Epoch:
        """What seeds the augmentation of the newest batch: its epoch, from 1, or with `has_secrets`
        a secret for each sample."""
        return self._drawn[self._position][1] if self._position else 0

    @property
    def per_epoch(self) -> int:
        """The number of batches that together hold n samples on average."""
        return max(1, round(1 / self.rate))

    def copy(self) -> PoissonBatches:
        """Return an iterator that yields the same batches from here on."""
        twin = PoissonBatches(
            self._indices,
            self._batch_size,
            self._uniform,
            self._drawn,
            has_secrets=self._has_secrets,
        )
        twin._position = self._position
        return twin

    def state(self) -> dict[str, Tensor]:
        return {}

    def restore(self, state: dict[str, Tensor]) -> None:
        """No-op: there is no state."""
