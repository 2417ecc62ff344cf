"""Iterators that give one peer's trainer the sample indices of each batch.

Their `state` goes into checkpoints. A `copy` tells the module `read_ahead` which samples to read
from disk before the trainer needs them.
"""

from __future__ import annotations

import math
from collections.abc import Callable

import torch
from torch import Tensor


class Batches:
    """Batches of n samples, reshuffled for each epoch. A last batch of one sample is added to the
    batch before it, because BatchNorm cannot train on a single sample."""

    def __init__(
        self,
        samples: int | Tensor,
        batch_size: int,
        generator: torch.Generator,
        *,
        shuffle: bool = True,
    ) -> None:
        """`samples`: indices int64 [n] of the samples, or their number n for 0 … n−1."""
        self._indices = torch.arange(samples) if isinstance(samples, int) else samples
        self._samples = self._indices.shape[0]
        self._size = batch_size
        self._generator = generator
        self._shuffle = shuffle
        self._order = torch.empty(0, dtype=torch.long)
        self._length = 0  # the length of `_order`; 0 before the first epoch
        self._position = 0  # where in `_order` the next batch begins
        self.epoch = 0  # the epoch of the newest batch, from 1

    def __next__(self) -> Tensor:
        """Indices int64 of the next batch, at most batch_size + 1 of them."""
        if self._position >= self._length:
            self._begin(self._new_order(), 0)
            self.epoch += 1
        end = self._position + self._size
        if self._size > 1 and end == self._samples - 1:  # a single sample would remain
            end += 1
        batch = self._order[self._position : end]
        self._position = min(end, self._samples)
        return batch

    def resize(self, batch_size: int) -> None:
        """Change the batch size to at most `batch_size`. The batches of an epoch get about equal
        sizes, so that no step uses only a few leftover samples.
        """
        self._size = math.ceil(self._samples / math.ceil(self._samples / batch_size))

    @property
    def per_epoch(self) -> int:
        """The number of batches in an epoch."""
        full, tail = divmod(self._samples, self._size)
        joins_last_batch = tail == 1 and self._size > 1 and full > 0
        return full + 1 if tail > 0 and not joins_last_batch else full

    def copy(self) -> Batches:
        """Return an independent iterator that yields the same batches from here on."""
        twin = Batches(self._indices, self._size, torch.Generator(), shuffle=self._shuffle)
        twin.restore(self.state())
        return twin

    def state(self) -> dict[str, Tensor]:
        """Return a copy of the state. Its `order` is int64 [n], or empty before the first epoch."""
        return {
            "order": self._order.clone(),
            "position": torch.tensor([self._position]),
            "epoch": torch.tensor([self.epoch]),
            "random": self._generator.get_state(),
        }

    def restore(self, state: dict[str, Tensor]) -> None:
        """Continue from a saved state. A state for another number of samples is ignored."""
        order = state.get("order")  # a state of `SecretBatches` has no order
        if order is not None and order.shape[0] in (0, self._samples):
            self._begin(order.clone(), int(state["position"]))
            self._generator.set_state(state["random"])
            self.epoch = int(state.get("epoch", torch.zeros(1)))  # older checkpoints have none

    def _begin(self, order: Tensor, position: int) -> None:
        self._order = order
        self._length = order.shape[0]
        self._position = position

    def _new_order(self) -> Tensor:
        if not self._shuffle:
            return self._indices
        return self._indices[torch.randperm(self._samples, generator=self._generator)]


class SecretBatches(Batches):
    """Batches in a secret order, for secure aggregation: with an order from the job's seed, an
    update would repeat. The order is never stored, so a resumed learner begins a new epoch."""

    def __init__(
        self,
        samples: int | Tensor,
        batch_size: int,
        uniform: Callable[[int], Tensor],
        orders: dict[int, Tensor] | None = None,
    ) -> None:
        """`uniform(n)` returns n secret random numbers. Only `copy` passes `orders`."""
        super().__init__(samples, batch_size, torch.Generator())
        self._uniform = uniform
        self._is_copy = orders is not None
        # The orders of coming epochs. A copy cannot draw the same secret order as the original, so
        # they share this dictionary. The original removes an order when it begins that epoch.
        self._orders: dict[int, Tensor] = {} if orders is None else orders

    def copy(self) -> SecretBatches:
        twin = SecretBatches(self._indices, self._size, self._uniform, self._orders)
        twin._begin(self._order, self._position)
        twin.epoch = self.epoch
        return twin

    def state(self) -> dict[str, Tensor]:
        """Return only the epoch. It seeds the augmentation, which must not repeat either."""
        return {"epoch": torch.tensor([self.epoch])}

    def restore(self, state: dict[str, Tensor]) -> None:
        self.epoch = max(self.epoch, int(state["epoch"]))  # an older state must not repeat an epoch

    def _new_order(self) -> Tensor:
        if self.epoch not in self._orders:
            self._orders[self.epoch] = self._indices[self._uniform(self._samples).argsort()]
        return self._orders[self.epoch] if self._is_copy else self._orders.pop(self.epoch)
