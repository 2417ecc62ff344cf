"""Gives a ServerApp global random generators of its own, as its own process does under Flower.

A client may draw the noise of differential privacy from the global generators of Python, NumPy or
PyTorch, so their states must stay secret. But a seed in the server's code is public, and so are the
first weights that the server draws. With shared generators, others could compute the noise.

The client keeps the generators of the process, which each library starts from the system's entropy.
While the server's code runs, their states are swapped with the server's.

Rules kept here:
- the numbers of one side, client or server, do not reveal those of the other;
- this module neither imports PyTorch nor starts a GPU, because the app may first want to set
  environment variables.
"""

from __future__ import annotations

import hashlib
import os
import random
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import numpy
from numpy.random.mtrand import get_bit_generator, set_bit_generator

# Lightning's `seed_everything` sets these, and a Trainer seeds from them again.
SEED_VARIABLES = ("PL_GLOBAL_SEED", "PL_SEED_WORKERS")


class Generators:
    """Keeps the states of the side whose code is not running, at first the server."""

    def __init__(self) -> None:
        """Seed each of the server's generators with a hash of the client's state.

        A module that both apps import runs only once, with the client's generators. If it sets a
        seed, the hash makes the server's numbers reproducible too.
        """
        client = _States.read()
        random.seed(_hash(client.python))
        numpy.random.seed(_hash(numpy.random.bytes(32)) % 2**32)
        if torch := sys.modules.get("torch"):
            torch.manual_seed(_hash(torch.initial_seed()))
        self._waiting = _States.read()
        client.write()  # undoes the seeding for the client

    @contextmanager
    def swapped(self) -> Iterator[None]:
        """Use the other side's generators in this block."""
        self._swap()
        try:
            yield
        finally:
            self._swap()

    def _swap(self) -> None:
        running = _States.read()
        self._waiting.write()
        self._waiting = running


def seed_simulated_client(index: int) -> None:
    """Reseed a simulated peer by its index. In the laboratory, all begin with the same seed."""
    seed = _hash((random.getstate(), index))
    random.seed(seed)
    numpy.random.seed(seed % 2**32)
    if torch := sys.modules.get("torch"):
        torch.manual_seed(seed)


@dataclass(frozen=True)
class _States:
    """The states of all global generators."""

    python: tuple[Any, ...]
    numpy_bits: Any  # the BitGenerator, which an app can replace
    numpy: Any
    torch: _TorchStates | None  # None before PyTorch is imported
    variables: dict[str, str]  # the SEED_VARIABLES that are set

    @classmethod
    def read(cls) -> _States:
        torch = sys.modules.get("torch")
        return cls(
            python=random.getstate(),
            numpy_bits=get_bit_generator(),
            numpy=numpy.random.get_state(legacy=False),
            torch=None if torch is None else _TorchStates.read(torch),
            variables={name: os.environ[name] for name in SEED_VARIABLES if name in os.environ},
        )

    def write(self) -> None:
        random.setstate(self.python)
        set_bit_generator(self.numpy_bits)
        numpy.random.set_state(self.numpy)
        for name in SEED_VARIABLES:
            os.environ.pop(name, None)
        os.environ.update(self.variables)
        if torch := sys.modules.get("torch"):
            # The other side has imported PyTorch meanwhile, and may have seeded it. Start afresh.
            if self.torch is None:
                torch.manual_seed(secrets.randbits(64))
            else:
                self.torch.write(torch)


@dataclass(frozen=True)
class _TorchStates:
    seed: int
    cpu: Any
    gpus: list[Any]  # empty until a GPU is used

    @classmethod
    def read(cls, torch: Any) -> _TorchStates:
        backend = torch.get_device_module()  # such as torch.cuda
        # Apple's backend has no `is_initialized`.
        is_in_use = getattr(backend, "is_initialized", backend.is_available)
        count = backend.device_count() if backend is not torch.cpu and is_in_use() else 0
        gpus = [backend.get_rng_state(index) for index in range(count)]
        return cls(torch.initial_seed(), torch.get_rng_state(), gpus)

    def write(self, torch: Any) -> None:
        # Restore the seed too. PyTorch seeds a GPU at its first use with the last seed, which would
        # otherwise be the other side's.
        torch.manual_seed(self.seed)
        torch.set_rng_state(self.cpu)
        for index, state in enumerate(self.gpus):
            torch.get_device_module().set_rng_state(state, index)


def _hash(value: object) -> int:
    """Return 64 bits from which `value` cannot be computed."""
    return int.from_bytes(hashlib.sha256(repr(value).encode()).digest()[:8], "big")
