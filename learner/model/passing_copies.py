"""Tensors for passing copies of a whole model. Large ones are files (`gossipd.system.scratch`).

A tensor that is rewritten in every turn does not belong here, because it would keep the disk busy.
"""

from __future__ import annotations

import torch
from torch import Tensor

from gossipd.system.scratch import Scratch
from learner.model.fragments import Ranges


def empty_row(scratch: Scratch, count: int, dtype: torch.dtype = torch.float32) -> Tensor:
    """Return a tensor [1, count] on the CPU, with any values."""
    size_bytes = count * dtype.itemsize
    if not scratch.prefers_file(size_bytes):
        return torch.empty(1, count, dtype=dtype)
    return torch.frombuffer(scratch.allocate(size_bytes), dtype=dtype)[None]


def copy_row(scratch: Scratch, row: Tensor, ranges: Ranges | None = None) -> Tensor:
    """Copy a tensor [1, d] to the CPU, or its `ranges` one after the other."""
    parts = [row] if ranges is None else [row[:, where] for where in ranges]
    sizes = [part.shape[1] for part in parts]
    copy = empty_row(scratch, sum(sizes), row.dtype)
    for place, part in zip(copy.split_with_sizes(sizes, dim=1), parts, strict=True):
        place.copy_(part)
    return copy
