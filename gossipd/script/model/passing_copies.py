"""Memory for what a script sets aside for a few steps. A large copy is a mapped file in the run's
folder (`gossipd.system.scratch`), so it needs no memory of its own beside the exchange.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import accumulate
from typing import TYPE_CHECKING

from gossipd.system.scratch import Scratch

if TYPE_CHECKING:
    import torch

ALIGNMENT_BYTES = 16  # the size of the widest dtype


def empty_tensors(
    scratch: Scratch, kinds: Sequence[tuple[torch.Size, torch.dtype]]
) -> list[torch.Tensor]:
    """Allocate a tensor on the CPU for each shape and dtype. They share one block, because many
    blocks between the temporary tensors would leave the heap several times as large.
    """
    if not kinds:  # a script with arrays may lack torch
        return []
    import torch

    sizes = [shape.numel() * dtype.itemsize for shape, dtype in kinds]
    padded = (ALIGNMENT_BYTES * math.ceil(size / ALIGNMENT_BYTES) for size in sizes)
    *starts, total = accumulate(padded, initial=0)
    block = torch.frombuffer(scratch.allocate(max(1, total)), dtype=torch.uint8)
    return [
        block[start : start + size].view(dtype).view(shape)
        for start, size, (shape, dtype) in zip(starts, sizes, kinds, strict=True)
    ]
