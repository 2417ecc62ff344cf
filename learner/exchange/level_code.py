"""Compresses a vector of several tensors to about a given number of bits for each value.

Theory of operation. Each value is quantized to an integer multiple of its tensor's *step*, and that
integer is its *level*. Most levels are 0, 1 or −1, so each takes two bits, and four make a byte, a
*quad*. The fourth pattern is an *escape*: that level is the next byte of a second stream. zstd's
Huffman code shortens both streams. Each tensor's step is the same multiple of its mean magnitude,
so tensors of any scale get their fair part of the bits. That multiple is chosen on a sample, so the
size is inexact by about a tenth, and by more below 0.3 bits.

For example, with the step 0.1, the values [0.02, 0.31, 0.1, −0.1] have the levels [0, 3, 1, −1].
From the lowest bits up, their quad is 00, 10, 01, 11, and the second stream is [3].

Rules kept here:
- the smallest tensors, such as biases and norms, get the finest step;
- a level is decoded as level × *unit*. A tensor's unit is not its step: the sender fits it by least
  squares, so the decoded vector is never further from the true vector than zero is;
- if a weight has become zero, its change has the special level ZEROED, which decodes as minus the
  reference. So the weight becomes exactly zero at the receivers too;
- a stream is decompressed only if it has the length that the model and the quads imply. So a forged
  message cannot make a kernel read past its end, or unpack to much more than 1.25 bytes a value.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, chain, pairwise

import msgspec
import numpy
import zstandard
from numpy.typing import NDArray

from learner.kernels.blocks import BLOCK_VALUES, ZEROS, Block, Blocks, Bytes, Floats, Levels
from learner.kernels.loading import kernels
from learner.kernels.threads import in_threads

# A *block* is a short range of one tensor. A *chunk* is a series of blocks that one thread
# compresses together. A `Read` returns a vector's values in a block.
Read = Callable[[Block], Floats]

# A magnitude is rounded up from this fraction of a step on. A threshold above one half saves more
# bits than it adds error. The threshold varies by position, so that some values are sent even if
# all magnitudes are equal, as after Adam's first step.
ROUND_UP = numpy.random.default_rng(0).uniform(0.55, 0.65, BLOCK_VALUES).astype(numpy.float32)
SMALL_SHARE = 0.005  # the smallest tensors, up to this fraction of all values, count as small
SAMPLE_VALUES = 1 << 14  # the number of values on which the steps are chosen
MAX_UNIT = 1e30  # so that no sum of decoded values is infinite
# Apart from runs of zeros, the streams have few repeats, and looking for them costs time.
FEW_MATCHES = zstandard.ZstdCompressionParameters(
    strategy=zstandard.STRATEGY_FAST, min_match=7, hash_log=6, window_log=15
)


class Coded(msgspec.Struct, array_like=True, frozen=True):
    """A compressed vector as it is sent."""

    units: bytes  # float32, for each tensor: the value of level 1
    chunks: list[tuple[bytes, bytes]]  # zstd frames of the quads, and of the escaped levels


@dataclass(frozen=True, slots=True)
class Decoded:
    """A checked vector, with the two streams of each block."""

    units: Sequence[float]
    streams: Sequence[tuple[Bytes, Levels]]

    def values(self, block: Block, reference: Floats = ZEROS) -> Floats:
        """Decode a block, which may be cut short. `reference` has that block's reference values."""
        values = numpy.zeros(block.size, numpy.float32)
        self.add_to(values, block, 1.0, reference)
        return values

    def add_to(self, total: Floats, block: Block, share: float, reference: Floats = ZEROS) -> None:
        """Add `share` times the block's decoded values to `total`."""
        quads, escaped = self.streams[block.index]
        unit = self.units[block.tensor]
        kernels.add_decoded(total, quads[: _count_quads(block)], escaped, unit, reference, share)

    def has_zeroed(self, block: Block) -> bool:
        """Whether a weight of the block has become zero."""
        return kernels.has_zeroed(self.streams[block.index][1])


class LevelCode:
    """The code for the vectors of one model."""

    def __init__(self, blocks: Blocks) -> None:
        self.blocks = blocks
        sizes = blocks.sizes
        by_size = numpy.argsort(sizes, kind="stable")
        self._small_tensors = by_size[sizes[by_size].cumsum() <= SMALL_SHARE * sizes.sum()]

    @cached_property
    def _sample(self) -> tuple[NDArray[numpy.intp], list[NDArray[numpy.intp]]]:
        """The tensor of each sampled value, and the sampled positions within each block."""
        blocks = self.blocks
        count = blocks.sizes.sum()
        # The sample is random, because evenly spaced values might hit only some columns of a
        # matrix.
        if count <= SAMPLE_VALUES:
            sampled = numpy.arange(count)
        else:
            sampled = numpy.sort(numpy.random.default_rng(0).integers(count, size=SAMPLE_VALUES))
        by_block = numpy.split(sampled, sampled.searchsorted(blocks.starts[1:]))
        positions = [by_block[block.index] - block.part.start for block in blocks]
        return blocks.sizes.cumsum().searchsorted(sampled, "right"), positions

    def encode(
        self, read: Read, bits: float, *, weights: Read | None = None
    ) -> tuple[Coded, Decoded]:
        """Encode a finite vector, and also return what the receivers will decode. For changes, pass
        the new `weights`, which show where the level is ZEROED."""
        decoded = self.quantize(read, bits, weights=weights)
        return self.compress(decoded), decoded

    def quantize(self, read: Read, bits: float, *, weights: Read | None = None) -> Decoded:
        """The first half of `encode`."""
        blocks = self.blocks
        inverse_steps = (1 / self._choose_steps(read, bits)).tolist()
        sums = numpy.empty((len(blocks.starts), 2))  # Σ level · value and Σ level²

        def encode_block(block: Block) -> tuple[Bytes, Levels]:
            values = read(block)
            # The kernel writes ZEROED where the weight is zero and the value is not. Without
            # `weights`, pass the values in their place, so that this never happens.
            levels, products, squares = kernels.quantize(
                values, weights(block) if weights else values, inverse_steps[block.tensor], ROUND_UP
            )
            sums[block.index] = products, squares
            return kernels.pack(levels)

        streams = blocks.map(encode_block)
        # The least-squares unit is Σ level · value / Σ level².
        products, squares = blocks.by_tensor(numpy.add, sums).T
        units = numpy.fmin(products / squares.clip(min=1), MAX_UNIT).astype("<f4")
        return Decoded(units.tolist(), streams)

    def compress(self, decoded: Decoded) -> Coded:
        """The second half of `encode`."""

        def compress_chunk(chunk: Sequence[Block]) -> tuple[bytes, bytes]:
            quads, escaped = zip(*(decoded.streams[block.index] for block in chunk), strict=True)
            compress = zstandard.ZstdCompressor(compression_params=FEW_MATCHES).compress
            return compress(b"".join(quads)), compress(b"".join(escaped))

        units = numpy.array(decoded.units, "<f4").tobytes()
        return Coded(units, in_threads(compress_chunk, self.blocks.chunks))

    def decode(self, coded: Coded) -> Decoded:
        """Check and decompress a vector. Raises ValueError for an invalid one."""
        blocks = self.blocks
        units = numpy.frombuffer(coded.units, dtype="<f4")
        if len(units) != len(blocks.sizes) or len(coded.chunks) != len(blocks.chunks):
            raise ValueError("the message is of another model")
        if not (numpy.abs(units) <= numpy.float32(MAX_UNIT)).all():
            raise ValueError("a unit is out of range")
        streams = in_threads(_streams_of, blocks.chunks, coded.chunks)
        return Decoded(units.tolist(), list(chain.from_iterable(streams)))

    def _choose_steps(self, read: Read, bits: float) -> NDArray[numpy.float64]:
        """Choose each tensor's step, so that the sample needs `bits` bits for each value."""
        blocks = self.blocks
        sampled_tensors, positions = self._sample

        def survey(block: Block) -> tuple[float, float, Floats]:
            """Return the sum and the maximum of a block's magnitudes, and its sampled values."""
            values = read(block)
            return *kernels.survey(values), values[positions[block.index]]

        sums, largest, samples = zip(*blocks.map(survey), strict=True)
        sample = numpy.concatenate(samples)
        # A small tensor gets the mean 0, so that it always has the finest step: the one with which
        # its largest value just fits into a level.
        means = blocks.by_tensor(numpy.add, sums) / blocks.sizes
        means[self._small_tensors] = 0
        peaks = blocks.by_tensor(numpy.maximum, largest)
        finest = numpy.maximum(peaks / kernels.MAX_LEVEL, 1 / MAX_UNIT)

        def steps_at(exponent: float) -> NDArray[numpy.float64]:
            steps: NDArray[numpy.float64] = numpy.maximum(2**exponent * means, finest)
            return steps

        # Larger steps need fewer bits. Find the smallest exponent that needs no more than `bits`.
        low = -8.0
        high = 16.0
        while high - low > 0.02:
            middle = (low + high) / 2
            if _estimate_bits(sample / steps_at(middle)[sampled_tensors]) > bits:
                low = middle
            else:
                high = middle
        return steps_at(high)


def _estimate_bits(in_steps: NDArray[numpy.float64]) -> float:
    """Estimate the bits for each value from a sample of values, divided by their steps."""
    magnitudes = (numpy.abs(in_steps) + 1 - ROUND_UP[: len(in_steps)]).astype(numpy.intp)
    levels = numpy.where(in_steps < 0, -magnitudes, magnitudes)
    is_escaped = magnitudes > 1
    entropy = _entropy(numpy.where(is_escaped, kernels.ESCAPE, levels))
    # Huffman's code needs a bit for each byte, unless all bytes are equal.
    if of_escaped := _entropy(levels[is_escaped]):
        entropy += float(is_escaped.mean()) * max(1.0, of_escaped)
    # zstd needs up to an eighth of a bit more than the entropy. If nearly all quads are zero, it
    # codes their runs, and the second estimate is the smaller one.
    return min(entropy + 0.125, 1.7 * entropy)


def _entropy(symbols: NDArray[numpy.intp]) -> float:
    counts = numpy.bincount(symbols - symbols.min(initial=0))
    shares = counts[counts > 0] / max(1, len(symbols))
    return float(-(shares * numpy.log2(shares)).sum())


def _count_quads(block: Block) -> int:
    """Count a block's quads. Its levels are padded to a multiple of WORD_LEVELS (64 bits)."""
    return math.ceil(block.size / kernels.WORD_LEVELS) * kernels.WORD_LEVELS // 4


def _streams_of(chunk: Sequence[Block], frames: tuple[bytes, bytes]) -> list[tuple[Bytes, Levels]]:
    """Return the two streams of each block in a chunk. Raises ValueError."""
    quads = _decompress(frames[0], [_count_quads(block) for block in chunk])
    escaped = _decompress(frames[1], [kernels.count_escapes(part) for part in quads])
    return list(zip(quads, (part.view(numpy.int8) for part in escaped), strict=True))


def _decompress(frame: bytes, sizes: Sequence[int]) -> list[Bytes]:
    """Decompress a frame into parts of these sizes. Raises ValueError."""
    try:
        # zstd writes exactly as much as the frame's header announces, or fails.
        if zstandard.frame_content_size(frame) != sum(sizes):
            raise ValueError("a stream has another length")
        data = numpy.frombuffer(zstandard.decompress(frame), numpy.uint8, sum(sizes))
    except zstandard.ZstdError as error:
        raise ValueError(f"a stream is damaged: {error}") from None
    return [data[start:stop] for start, stop in pairwise(accumulate(sizes, initial=0))]
