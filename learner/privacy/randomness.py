"""Random numbers for private training: they sample a step's records, and make its noise.

A peer in a network draws them from `gossipd.secret_noise`, so that no attacker can know or repeat
them. The laboratory has no secrets, and draws them from the job's seed.
"""

from __future__ import annotations

from typing import Protocol

import torch
from torch import Tensor

CPU = torch.device("cpu")


class Randomness(Protocol):
    """A source of random numbers."""

    def uniform(self, count: int) -> Tensor:
        """float64 [count] in [0, 1)."""

    def normal(self, count: int, device: torch.device = CPU) -> Tensor:
        """float [count], with mean 0 and variance 1."""


class Repeatable:
    """Random numbers of the laboratory: equal seeds give equal results, and no protection."""

    def __init__(self, generator: torch.Generator) -> None:
        self._generator = generator

    def uniform(self, count: int) -> Tensor:
        return torch.rand(count, generator=self._generator, dtype=torch.float64)

    def normal(self, count: int, device: torch.device = CPU) -> Tensor:
        return torch.randn(count, generator=self._generator).to(device)
