"""Shares a pass over a model's values among the learner's threads.

The learner has as many threads as PyTorch. PyTorch's own threads wait busily for each other after
each operation, which is slow beside a script that uses the same cores. So each of ours takes whole
chunks, and runs all operations on them alone. Kernels, PyTorch and zstd release the GIL meanwhile.

The work must stay on the CPU, because PyTorch's backend for Apple's GPU is not safe for threads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, TypeVar

import torch

T = TypeVar("T")


def in_threads(work: Callable[..., T], *arguments: Sequence[Any]) -> list[T]:
    """Like `map`, with as many threads as PyTorch has. The threads end before it returns. They
    start no further ones, neither by this function nor by PyTorch."""
    threads = min(torch.get_num_threads(), len(arguments[0]))
    if threads <= 1:
        return list(map(work, *arguments))
    # The workers also change the number with which new threads begin. `one_thread` restores it.
    with one_thread(), ThreadPoolExecutor(threads, initializer=_use_one_thread) as pool:
        return list(pool.map(work, *arguments))


@contextmanager
def one_thread() -> Iterator[None]:
    """Run PyTorch's operations in the calling thread alone."""
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    try:
        yield
    finally:
        torch.set_num_threads(before)


def _use_one_thread() -> None:
    torch.get_num_threads()  # a thread's first use of PyTorch would overwrite the setting
    torch.set_num_threads(1)
