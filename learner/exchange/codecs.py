"""Encodes the values of a message as fp32, bf16 or int8, and decodes them.

The codecs work piece by piece, so no decoded copy of a large model has to be in memory.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

import torch
from torch import Tensor
from torch.nn.functional import pad

from learner import seeds
from learner.aggregation.mean import finite_rows
from learner.aggregation.pieces import Chain, Computed, Vector, map_pieces, piece_values, shifted
from learner.kernels.blocks import CHUNK_VALUES

BLOCK = 256  # values that share a scale in int8
TINY = torch.finfo(torch.float32).tiny


@dataclass(frozen=True, slots=True)
class Origin:
    """Seeds the random rounding of a message, so that it differs by sender and by round."""

    seed: int  # the job's seed
    part: int  # the index of the sender's part of the data
    round: int


class Codec(Protocol):
    """An encoding of `count` values, at least one."""

    def size_bytes(self, count: int) -> int:
        """Return the length of the encoding."""

    def encode(self, message: Vector, span: slice, out: memoryview, origin: Origin) -> None:
        """Write the range `span` of the message to `out`, which has `size_bytes` for it."""

    def decode(self, data: memoryview, count: int) -> Vector:
        """Return the values as float32, without a copy of `data`."""


@dataclass(frozen=True, slots=True)
class Floats:
    """Encodes values as floating-point numbers of `dtype`, rounded to the nearest."""

    dtype: torch.dtype

    def size_bytes(self, count: int) -> int:
        return self.dtype.itemsize * count

    def encode(self, message: Vector, span: slice, out: memoryview, origin: Origin) -> None:
        values = torch.frombuffer(out, dtype=self.dtype)
        map_pieces(lambda part: values[part].copy_(message[shifted(part, span.start)]), len(values))

    def decode(self, data: memoryview, count: int) -> Vector:
        values = torch.frombuffer(data, dtype=self.dtype)
        if self.dtype == torch.float32:
            return values
        return Computed(lambda part: values[part].float())


@dataclass(frozen=True, slots=True)
class Int8:
    """Encodes blocks of BLOCK values as int8, with one float32 scale for each block. All integers
    come first, and then all scales.

    Values are rounded up or down at random, so that the rounding has no bias (QSGD: Alistarh et
    al., NeurIPS 2017).
    """

    # If true, all pieces of a message use the same random numbers. That has no bias either, and is
    # much faster, because drawing them is the slowest part of encoding.
    reuses_noise: bool = False
    seed_offset: int = 0  # so that two fields of a message are rounded independently

    def size_bytes(self, count: int) -> int:
        blocks = -(-count // BLOCK)  # rounded up
        return (BLOCK + 4) * blocks  # a byte for each value, and four for the scale

    def encode(self, message: Vector, span: slice, out: memoryview, origin: Origin) -> None:
        integers, scales = _integers_and_scales(out)
        count = span.stop - span.start
        draw_noise = self._noise(origin, count)

        def encode_piece(part: slice) -> None:
            values = message[shifted(part, span.start)]
            if missing := -len(values) % BLOCK:
                values = pad(values, (0, missing))
            blocks = values.reshape(-1, BLOCK)
            noise = draw_noise(part.start, len(blocks))
            # The largest magnitude becomes 127. TINY avoids a division by 0 in a block of zeros.
            scale = blocks.abs().amax(1, keepdim=True).clamp_min_(TINY).div_(127)
            # floor(value / scale + u), with u uniform in [0, 1), is value / scale on average.
            rounded = torch.addcdiv(noise, blocks, scale).floor_().clamp_(-127, 127)
            integers[_blocks(part)] = rounded
            scales[_blocks(part)] = scale

        map_pieces(encode_piece, count)

    def _noise(self, origin: Origin, count: int) -> Callable[[int, int], Tensor]:
        """Return a function that takes a piece's start and its number of blocks, and gives uniform
        noise for them, [blocks, BLOCK]."""
        seed = origin.seed + self.seed_offset
        purpose = f"wire {origin.round}"
        generators = [seeds.generator(seed, origin.part, purpose)]
        if self.reuses_noise:
            max_blocks = -(-min(count, piece_values(count)) // BLOCK)
            noise = torch.rand(max_blocks, BLOCK, generator=generators[0])
            return lambda _, blocks: noise[:blocks]
        # The chunks are encoded in any order, so each has its own generator.
        for start in range(CHUNK_VALUES, count, CHUNK_VALUES):
            generators.append(seeds.generator(seed, origin.part, f"{purpose} at {start}"))
        return lambda start, blocks: torch.rand(
            blocks, BLOCK, generator=generators[start // CHUNK_VALUES]
        )

    def decode(self, data: memoryview, count: int) -> Vector:
        return ScaledBlocks(*_integers_and_scales(data))


@dataclass(frozen=True, slots=True)
class ScaledBlocks:
    """A `Vector` in the encoding `Int8`, which decodes the blocks that are read."""

    integers: Tensor
    scales: Tensor

    def __getitem__(self, part: slice) -> Tensor:
        blocks = _blocks(part)
        values = self.integers[blocks].float().mul_(self.scales[blocks]).view(-1)
        return values[shifted(part, -BLOCK * blocks.start)]


def is_finite(vector: Vector, size: int) -> bool:
    """Check whether all `size` values of a message are finite."""
    match vector:
        case Tensor():
            return finite_rows(vector[None])[0]
        case ScaledBlocks():
            # No integer exceeds 128 in magnitude, so it is enough to check 128 times each scale.
            return finite_rows(128 * vector.scales.T)[0]
        case Chain():  # a concatenation; `links` has each vector with its length
            return all(is_finite(link, count) for count, link in vector.links)
        case _:
            return all(map_pieces(lambda part: finite_rows(vector[part][None])[0], size))


def _blocks(part: slice) -> slice:
    """Convert a range of values to the range of the blocks that cover it."""
    return slice(part.start // BLOCK, -(-part.stop // BLOCK))


def _integers_and_scales(data: memoryview) -> tuple[Tensor, Tensor]:
    """Return views, int8 [blocks, BLOCK] and float32 [blocks, 1]."""
    border = len(data) // (BLOCK + 4) * BLOCK
    integers = torch.frombuffer(data[:border], dtype=torch.int8)
    scales = torch.frombuffer(data[border:], dtype=torch.float32)
    return integers.view(-1, BLOCK), scales.view(-1, 1)


CODECS: dict[str, Codec] = {
    "fp32": Floats(torch.float32),
    "bf16": Floats(torch.bfloat16),
    "int8": Int8(),
    # Only for `scaffold`'s tracker, which may travel beside a model in "int8".
    "fast int8": Int8(reuses_noise=True, seed_offset=1),
}
