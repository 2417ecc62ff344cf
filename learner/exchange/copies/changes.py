"""Encodes the largest changes of a model compactly, for top-k compression (`top_k`).

A change is a *place*, which is an index into the message, and the difference there.
Places are sorted. The setting `gossip.wire` selects one of two encodings:
- `topk` (class `Pairs`) takes 32 bits for a change;
- `sparse` (class `Signs`) takes about 6 bits if a tenth of the values is sent, and 10 bits with a
  hundredth.

The rounding error is not lost: it remains as a difference to the public copy, and is sent later.
"""

from __future__ import annotations

from typing import Protocol

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad

BLOCK = 1 << 16  # the values in a block of `Pairs`, so that a place in it fits into 16 bits
PER_MAGNITUDE = 256  # the successive changes in a *group* of `Signs`, with one magnitude


class Encoding(Protocol):
    """A way to write `count` changes among `values` values."""

    words: int  # the length of the encoding

    def write(self, places: Tensor, differences: Tensor) -> Tensor:
        """Encode sorted places, int64 [count], and differences, float32 [count],
        as int32 [words]."""
        ...

    def read(self, words: Tensor) -> tuple[Tensor, Tensor] | None:
        """The inverse of `write`; None if places are out of order or range, or differences are not
        finite."""
        ...


class Pairs:
    """The encoding of `topk`. It has the number of changes in each block of BLOCK values, and then
    one word for each change: its place in the block (uint16), and its difference (bfloat16).
    """

    def __init__(self, values: int, count: int) -> None:
        self._values = values
        self._count = count
        self._blocks = -(-values // BLOCK)  # rounded up
        self.words = self._blocks + count

    def write(self, places: Tensor, differences: Tensor) -> Tensor:
        counts = torch.bincount(places // BLOCK, minlength=self._blocks)
        difference_bits = differences.to(torch.bfloat16).view(torch.int16)
        pairs = torch.stack([(places % BLOCK).to(torch.int16), difference_bits], 1)
        return torch.cat([counts.int(), pairs.view(torch.int32)[:, 0]])

    def read(self, words: Tensor) -> tuple[Tensor, Tensor] | None:
        counts = words[: self._blocks].long()
        pairs = words[self._blocks :]
        pairs = pairs.contiguous().view(torch.int16).view(-1, 2)
        differences = pairs[:, 1].contiguous().view(torch.bfloat16).float()
        if bool((counts < 0).any()) or int(counts.sum()) != self._count:
            return None
        blocks = torch.repeat_interleave(torch.arange(self._blocks), counts)
        # The place in the block was stored as int16. The mask makes it unsigned again.
        places = blocks * BLOCK + (pairs[:, 0].long() & (BLOCK - 1))
        return _checked(places, differences, self._values)


class Signs:
    """The encoding of `sparse`: Elias-Fano coded places, and the signs of the differences.

    A difference is decoded as its sign times the mean magnitude of its group, a bfloat16. Of a
    place, the lower bits are written out. The higher bits name its block, and are given as the
    number of changes in each block, in unary.

    For example, take the places [1, 3, 9, 14] among 16 values. With 2 lower bits, a block has 4
    values. So the places are in the blocks [0, 0, 2, 3], and their lower bits are [1, 3, 1, 2]. The
    unary code has a 1 for each change in a block, and then a 0: 110 0 10 10.
    """

    def __init__(self, values: int, count: int) -> None:
        self._values = values
        self._count = count
        # floor(log2(values / count)) lower bits give about one change in a block, which makes the
        # code shortest.
        self._low_bits = max(0, (values // count).bit_length() - 1)
        groups = -(-count // PER_MAGNITUDE)
        blocks = 1 + (values - 1 >> self._low_bits)
        # The number of bits in each section: the magnitudes, the unary counts of the blocks, the
        # lower bits of the places, and the signs.
        self._section_bits = [16 * groups, count + blocks, self._low_bits * count, count]
        self.words = -(-sum(self._section_bits) // 32)

    def write(self, places: Tensor, differences: Tensor) -> Tensor:
        unary = torch.zeros(self._section_bits[1], dtype=torch.bool)
        # Unary code: change number i in block b sets bit b + i.
        unary[(places >> self._low_bits) + torch.arange(self._count)] = True
        # [count, low_bits] of 0 or 1, the least significant bit first.
        lower_bits = places[:, None] >> torch.arange(self._low_bits) & 1
        # Take the mean magnitude of each group. The last group may be shorter than the others.
        magnitudes = (
            pad(differences.abs(), (0, -self._count % PER_MAGNITUDE)).view(-1, PER_MAGNITUDE).sum(1)
        )
        magnitudes[:-1] /= PER_MAGNITUDE
        magnitudes[-1] /= self._count - PER_MAGNITUDE * (len(magnitudes) - 1)
        bits = torch.cat([unary, lower_bits.flatten().bool(), differences < 0]).numpy()
        written = (
            magnitudes.bfloat16().view(torch.uint8).numpy(),
            np.packbits(bits, bitorder="little"),
        )
        data = torch.from_numpy(np.concatenate(written))
        return pad(data, (0, -len(data) % 4)).view(torch.int32)  # fill up the last word

    def read(self, words: Tensor) -> tuple[Tensor, Tensor] | None:
        data = words.contiguous().view(torch.uint8)
        magnitude_bytes = self._section_bits[0] // 8
        magnitudes = (
            data[:magnitude_bytes]
            .view(torch.bfloat16)
            .float()
            .repeat_interleave(PER_MAGNITUDE)[: self._count]
        )
        bits = np.unpackbits(
            data[magnitude_bytes:].numpy(), count=sum(self._section_bits[1:]), bitorder="little"
        )
        unary, lower_bits, is_negative = torch.split(torch.from_numpy(bits), self._section_bits[1:])
        one_bits = unary.nonzero()[:, 0]
        if len(one_bits) != self._count:
            return None
        blocks = one_bits - torch.arange(self._count)
        lower = lower_bits.view(self._count, -1).long() << torch.arange(self._low_bits)
        places = (blocks << self._low_bits) + lower.sum(1)
        return _checked(places, magnitudes * (1 - 2 * is_negative.float()), self._values)


def _checked(places: Tensor, differences: Tensor, values: int) -> tuple[Tensor, Tensor] | None:
    if int(places[-1]) >= values or bool((places[1:] <= places[:-1]).any()):
        return None
    return (places, differences) if bool(differences.isfinite().all()) else None
