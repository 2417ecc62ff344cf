"""Two encodings for the largest changes of a message (`top_k`). A change is a *place*, which is an
index into the message, and the difference there. Places are sorted.

With `topk`, a change takes 32 bits: the number of changes in each block of 65,536 values, and then
for each change its place in the block (uint16) and the difference (bfloat16).

With `sparse`, it takes about 6 bits if a tenth of the values is sent, and 10 with a hundredth. The
places have the Elias-Fano code: the lower bits of each one, and the higher bits as the number of
changes in each block, in unary. Only the sign of a difference is sent. Its magnitude is the mean
over GROUP changes, a bfloat16. The rounding error is still missing in the neighbours' copy, so it
is sent later.
"""

from __future__ import annotations

from typing import Protocol

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad

BLOCK = 1 << 16  # values that share a count in topk
GROUP = 256  # changes that share their size in sparse


class Form(Protocol):
    """A way to write `count` changes among `values` values."""

    words: int  # the size of the encoding, in 32-bit words

    def write(self, places: Tensor, differences: Tensor) -> Tensor:
        """Encode sorted places, int64 [count], and differences, float32 [count],
        as int32 [words]."""
        ...

    def read(self, words: Tensor) -> tuple[Tensor, Tensor] | None:
        """The inverse of `write`; None if places are out of order or range, or differences are not
        finite."""
        ...


class Pairs:
    """The form of `topk`."""

    def __init__(self, values: int, count: int) -> None:
        self._values = values
        self._count = count
        self._blocks = -(-values // BLOCK)
        self.words = self._blocks + count

    def write(self, places: Tensor, differences: Tensor) -> Tensor:
        """As in Form."""
        counts = torch.bincount(places // BLOCK, minlength=self._blocks)
        short = differences.to(torch.bfloat16).view(torch.int16)
        pairs = torch.stack([(places % BLOCK).to(torch.int16), short], 1)
        return torch.cat([counts.int(), pairs.view(torch.int32)[:, 0]])

    def read(self, words: Tensor) -> tuple[Tensor, Tensor] | None:
        """As in Form."""
        counts = words[: self._blocks].long()
        pairs = words[self._blocks :]
        pairs = pairs.contiguous().view(torch.int16).view(-1, 2)
        differences = pairs[:, 1].contiguous().view(torch.bfloat16).float()
        if bool((counts < 0).any()) or int(counts.sum()) != self._count:
            return None
        blocks = torch.repeat_interleave(torch.arange(self._blocks), counts)
        places = blocks * BLOCK + (pairs[:, 0].long() & (BLOCK - 1))
        return _checked(places, differences, self._values)


class Signs:
    """The form of `sparse`."""

    def __init__(self, values: int, count: int) -> None:
        self._values = values
        self._count = count
        self._low_bits = max(0, (values // count).bit_length() - 1)
        groups = -(-count // GROUP)
        blocks = 1 + (values - 1 >> self._low_bits)
        # The bits of all parts: the sizes, the ends of the blocks, the lower bits, the signs.
        self._parts = [16 * groups, count + blocks, self._low_bits * count, count]
        self.words = -(-sum(self._parts) // 32)

    def write(self, places: Tensor, differences: Tensor) -> Tensor:
        """As in Form."""
        ends = torch.zeros(self._parts[1], dtype=torch.bool)
        ends[(places >> self._low_bits) + torch.arange(self._count)] = True
        low = places[:, None] >> torch.arange(self._low_bits) & 1
        sizes = pad(differences.abs(), (0, -self._count % GROUP)).view(-1, GROUP).sum(1)
        sizes[:-1] /= GROUP
        sizes[-1] /= self._count - GROUP * (len(sizes) - 1)
        bits = torch.cat([ends, low.flatten().bool(), differences < 0]).numpy()
        written = sizes.bfloat16().view(torch.uint8).numpy(), np.packbits(bits, bitorder="little")
        data = torch.from_numpy(np.concatenate(written))
        return pad(data, (0, -len(data) % 4)).view(torch.int32)

    def read(self, words: Tensor) -> tuple[Tensor, Tensor] | None:
        """As in Form."""
        data = words.contiguous().view(torch.uint8)
        start = self._parts[0] // 8
        sizes = data[:start].view(torch.bfloat16).float().repeat_interleave(GROUP)[: self._count]
        bits = np.unpackbits(data[start:].numpy(), count=sum(self._parts[1:]), bitorder="little")
        ends, low, is_negative = torch.split(torch.from_numpy(bits), self._parts[1:])
        one_bits = ends.nonzero()[:, 0]
        if len(one_bits) != self._count:
            return None
        blocks = one_bits - torch.arange(self._count)
        lower = low.view(self._count, -1).long() << torch.arange(self._low_bits)
        places = (blocks << self._low_bits) + lower.sum(1)
        return _checked(places, sizes * (1 - 2 * is_negative.float()), self._values)


def _checked(places: Tensor, differences: Tensor, values: int) -> tuple[Tensor, Tensor] | None:
    if int(places[-1]) >= values or bool((places[1:] <= places[:-1]).any()):
        return None
    return (places, differences) if bool(differences.isfinite().all()) else None
