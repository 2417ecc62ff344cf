"""Compresses a vector of several tensors to about a given number of bits for each value, such as 1
to 8. `planned_messages` uses this for model updates on slow networks.

Theory of operation. Each value is quantized: it is rounded to an integer multiple of its tensor's
*step*, and that integer is its *level*. With few bits, most levels are zero, so only the nonzero
levels are written: one byte for the *gap* since the previous nonzero level, and one byte for the
level. Huffman codes (zlib) shorten both streams. Each tensor's step is the same multiple of its
mean magnitude, so tensors of any scale get their fair part of the bits. That multiple is chosen on
a sample, so the size is inexact by about a tenth. The caller can also *mark* single values, with a
special level.

For example, with the step 0.1, the values [0, 0.02, 0.31, 0, 0, 0, −0.1] have the levels
[0, 0, 3, 0, 0, 0, −1]. They are written as the gaps [2, 3] and the levels [3, −1]. A `place` is the
index of a value within its piece (see the last rule).

Rules kept here:
- the smallest tensors, such as biases and norms, get the finest step;
- a level is decoded with its tensor's `unit`, which the sender fits by least squares. So the
  decoded vector is never further from the true vector than zero is;
- decoding gives the same bits on every processor: one multiplication for each value;
- a vector is read and decoded in short slices (*pieces*), and never copied.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import msgspec
import numpy
import torch
from numpy.typing import NDArray
from torch import Tensor

from learner.aggregation.pieces import PIECE_VALUES, Vector, pieces, shifted

Floats = NDArray[numpy.float32]
Integers = NDArray[numpy.int64]

MAX_LEVEL = 127  # a level is an int8
MARK = -128  # the level of a marked value, which decodes as zero
MAX_GAP = 256  # a longer gap is bridged by writing levels of zero
# A magnitude is rounded up from this fraction of a step on. A threshold above one half saves more
# bits than it adds error. The threshold varies by position, so that some values are sent even if
# all magnitudes are equal, as after Adam's first step.
ROUND_UP = numpy.random.default_rng(0).uniform(0.55, 0.65, PIECE_VALUES).astype(numpy.float32)
SMALL_SHARE = 0.005  # the smallest tensors, up to this fraction of all values, count as small
SAMPLE_VALUES = 1 << 14  # the number of values on which the steps are chosen
MAX_UNIT = 1e30  # so that no sum of decoded values is infinite


class Coded(msgspec.Struct, array_like=True, frozen=True):
    """A compressed vector as it is sent."""

    units: bytes  # float32, for each tensor: the value of level 1
    counts: bytes  # uint32, for each piece: how many levels are written
    gaps: bytes  # uint8, deflated: the number of skipped values before each written level
    levels: bytes  # int8, deflated


@dataclass(frozen=True, slots=True)
class _Piece:
    """A slice of the vector, and the tensors that it overlaps."""

    part: slice  # the indices of its values
    tensors: slice  # the indices of those tensors
    lengths: Integers  # how many of its values belong to each tensor

    @property
    def starts(self) -> Integers:
        """The place in this piece at which each of its tensors begins."""
        return numpy.cumsum(self.lengths) - self.lengths

    def spread(self, by_tensor: Floats) -> Floats:
        """Expand `by_tensor`, which has one number for each tensor of the vector, to one number for
        each value of this piece. If the piece lies in one tensor, a single number is enough,
        because it broadcasts.
        """
        entries = by_tensor[self.tensors]
        return entries if len(entries) == 1 else entries.repeat(self.lengths)


class SparseCode:
    """The code for vectors whose tensors have the given sizes, none of them zero."""

    def __init__(self, sizes: Sequence[int]) -> None:
        self.values = sum(sizes)  # the length of a vector
        self._sizes = numpy.array(sizes)
        self._pieces = list(_cut(self._sizes))
        # Flag the smallest tensors, as long as they have at most SMALL_SHARE of all values
        # together.
        by_size = numpy.argsort(self._sizes, kind="stable")
        self._is_small = numpy.empty(len(sizes), dtype=bool)
        self._is_small[by_size] = numpy.cumsum(self._sizes[by_size]) <= SMALL_SHARE * self.values
        count = min(self.values, SAMPLE_VALUES)
        # The sample is random, because evenly spaced values might hit only some columns of a
        # matrix.
        places = numpy.random.default_rng(0).integers(self.values, size=count)
        # The sorted indices of the sampled values, and the index of each one's tensor.
        self._sampled = numpy.arange(count) if count == self.values else numpy.sort(places)
        self._sampled_tensors = numpy.cumsum(self._sizes).searchsorted(self._sampled, "right")

    def encode(
        self,
        vector: Vector,
        bits: float,
        marked: Callable[[slice, Floats], Integers] | None = None,
    ) -> Coded:
        """Encode a finite vector. `marked(part, values)` returns the places in a piece that get a
        mark in place of their level."""
        inverse_steps = (1 / self._choose_steps(vector, bits)).astype(numpy.float32)
        # For each tensor, Σ level·value and Σ level², from which its unit is fitted at the end.
        level_value_sums = numpy.zeros(len(self._sizes))
        level_square_sums = numpy.zeros(len(self._sizes))
        all_gaps = []
        all_levels = []
        for piece in self._pieces:
            values = vector[piece.part].numpy()
            # 1. Select the values whose level is not zero, and the marked values. A marked value
            # gets the level 0 for now, so that it does not affect the unit.
            magnitudes_in_steps = numpy.abs(values) * piece.spread(inverse_steps)
            is_sent = magnitudes_in_steps >= ROUND_UP[: len(values)]
            marks = () if marked is None else marked(piece.part, values)
            if len(marks):
                magnitudes_in_steps[marks] = 0
                is_sent[marks] = True
            places = numpy.flatnonzero(is_sent)
            sent = values[places]
            # 2. Round them to levels: upwards from the threshold ROUND_UP on, and with their sign.
            levels = numpy.floor(magnitudes_in_steps[places] - ROUND_UP[places] + 1)
            levels = levels.clip(max=MAX_LEVEL)
            numpy.copysign(levels, sent, out=levels)
            # 3. Add to the sums of each tensor in this piece.
            tensor_starts = [*places.searchsorted(piece.starts), len(places)]
            for offset, tensor in enumerate(range(piece.tensors.start, piece.tensors.stop)):
                of_tensor = slice(tensor_starts[offset], tensor_starts[offset + 1])
                level_value_sums[tensor] += numpy.einsum("i,i", levels[of_tensor], sent[of_tensor])
                level_square_sums[tensor] += numpy.einsum(
                    "i,i", levels[of_tensor], levels[of_tensor]
                )
            if len(marks):
                levels[places.searchsorted(marks)] = MARK
            # 4. Turn the places into gaps.
            gaps, written_levels = _with_gaps(places, levels.astype(numpy.int8))
            all_gaps.append(gaps)
            all_levels.append(written_levels)
        # Least squares: unit = Σ level·value / Σ level².
        units = (level_value_sums / numpy.maximum(level_square_sums, 1)).clip(max=MAX_UNIT)
        return Coded(
            units.astype("<f4").tobytes(),
            numpy.array([len(gaps) for gaps in all_gaps], dtype="<u4").tobytes(),
            _deflate(all_gaps),
            _deflate(all_levels),
        )

    def decode(self, coded: Coded) -> Decoded:
        """Decode a vector lazily. Raises ValueError for an invalid message."""
        units = numpy.frombuffer(coded.units, dtype="<f4")
        counts = numpy.frombuffer(coded.counts, dtype="<u4").astype(numpy.int64)
        if len(units) != len(self._sizes) or len(counts) != len(self._pieces):
            raise ValueError("the message is of another model")
        if not (numpy.abs(units) <= numpy.float32(MAX_UNIT)).all() or counts.max() > PIECE_VALUES:
            raise ValueError("a number is out of range")
        # The two streams have the entries of all pieces, one piece after another.
        ends = numpy.cumsum(counts)
        gaps = numpy.split(numpy.frombuffer(_inflate(coded.gaps, ends[-1]), numpy.uint8), ends[:-1])
        levels = numpy.frombuffer(_inflate(coded.levels, ends[-1]), numpy.int8)
        for piece, piece_gaps in zip(self._pieces, gaps, strict=True):
            # Each written level takes its gap plus one place. All that must fit into the piece.
            places_taken = int(piece_gaps.sum(dtype=numpy.uint32)) + len(piece_gaps)
            if places_taken > piece.part.stop - piece.part.start:
                raise ValueError("a place is out of range")
        has_marks = bool(levels.min(initial=0) == MARK)
        return Decoded(self._pieces, units, gaps, numpy.split(levels, ends[:-1]), has_marks)

    def bounds(self, vector: Vector) -> Floats:
        """Return each tensor's smallest and largest value, [2, tensors]."""
        bounds = numpy.full((2, len(self._sizes)), math.inf, dtype=numpy.float32)
        bounds[1] = -math.inf
        for piece in self._pieces:
            values = vector[piece.part].numpy()
            for row, extreme in zip(bounds, (numpy.minimum, numpy.maximum), strict=True):
                of_piece = extreme.reduceat(values, piece.starts)
                row[piece.tensors] = extreme(row[piece.tensors], of_piece)
        return bounds

    def spread(self, by_tensor: Floats, part: slice) -> Tensor:
        """Return the entry of `by_tensor` for each value in a range."""
        ends = numpy.cumsum(self._sizes).clip(part.start, part.stop)
        return torch.from_numpy(by_tensor.repeat(numpy.diff(ends, prepend=part.start)))

    def _choose_steps(self, vector: Vector, bits: float) -> NDArray[numpy.float64]:
        """Choose each tensor's step, by bisection, so that the sample needs `bits` bits for each
        value.
        """
        # One pass over the vector finds each tensor's mean and largest magnitude, and the sample.
        magnitude_sums = numpy.zeros(len(self._sizes))
        largest = numpy.zeros(len(self._sizes))
        samples = []
        for piece in self._pieces:
            magnitudes = numpy.abs(vector[piece.part].numpy())
            starts = piece.starts
            magnitude_sums[piece.tensors] += numpy.add.reduceat(magnitudes, starts)
            of_piece = numpy.maximum.reduceat(magnitudes, starts)
            largest[piece.tensors] = numpy.maximum(largest[piece.tensors], of_piece)
            first, last = self._sampled.searchsorted([piece.part.start, piece.part.stop])
            samples.append(magnitudes[self._sampled[first:last] - piece.part.start])
        sample = numpy.concatenate(samples)
        # A small tensor gets the mean 0, so that it always has the finest step. The finest step is
        # the one with which the largest value just fits into MAX_LEVEL.
        means = numpy.where(self._is_small, 0.0, magnitude_sums / self._sizes)
        finest = numpy.maximum(largest / MAX_LEVEL, 1 / MAX_UNIT)

        def steps_at(exponent: float) -> NDArray[numpy.float64]:
            return numpy.maximum(2**exponent * means, finest)

        # A step is 2**exponent times the tensor's mean magnitude. Larger steps need fewer bits.
        # Find the smallest exponent that needs no more than `bits`.
        low = -8.0
        high = 16.0
        while high - low > 0.02:
            middle = (low + high) / 2
            if _bits_of(sample / steps_at(middle)[self._sampled_tensors]) > bits:
                low = middle
            else:
                high = middle
        return steps_at(high)


@dataclass(frozen=True, slots=True)
class Decoded:
    """A decoded vector. It computes its values only when a slice is read, as a `Vector` may. `gaps`
    and `levels` have an array for each piece.
    """

    pieces: Sequence[_Piece]
    units: Floats
    gaps: Sequence[NDArray[numpy.uint8]]
    levels: Sequence[NDArray[numpy.int8]]
    has_marks: bool

    def __getitem__(self, part: slice) -> Tensor:
        return self._read(part, self._values)

    def marks(self, part: slice) -> Tensor:
        """Return whether each value in a range is marked."""
        return self._read(part, lambda index: self._dense_levels(index) == MARK)

    def _read(self, part: slice, of_piece: Callable[[int], NDArray[numpy.generic]]) -> Tensor:
        """Return the slice `part` of the vector. `of_piece(index)` computes one whole piece."""
        indices = range(part.start // PIECE_VALUES, -(-part.stop // PIECE_VALUES))
        arrays = [of_piece(index) for index in indices]
        whole = arrays[0] if len(arrays) == 1 else numpy.concatenate(arrays)
        return torch.from_numpy(whole[shifted(part, -PIECE_VALUES * indices[0])])

    def _dense_levels(self, index: int) -> NDArray[numpy.int8]:
        """Return the levels of all values of piece `index`, including the zeros."""
        part = self.pieces[index].part
        # The cumulative sum of gap + 1 gives the places, counted from 1. So the array has an extra
        # first entry, which is dropped.
        places = self.gaps[index].astype(numpy.intp)
        places += 1
        dense = numpy.zeros(1 + part.stop - part.start, dtype=numpy.int8)
        dense[places.cumsum(out=places)] = self.levels[index]
        return dense[1:]

    def _values(self, index: int) -> Floats:
        """Return the values of piece `index`: each level times the unit of its tensor."""
        levels = self._dense_levels(index)
        if self.has_marks:
            levels[levels == MARK] = 0
        values = levels.astype(numpy.float32)
        values *= self.pieces[index].spread(self.units)
        return values


def _cut(sizes: Integers) -> Iterator[_Piece]:
    """Cut a vector whose tensors have these sizes into pieces."""
    ends = numpy.cumsum(sizes)
    for part in pieces(0, int(ends[-1])):
        first, last = ends.searchsorted([part.start, part.stop - 1], "right")
        tensors = slice(int(first), int(last) + 1)
        yield _Piece(
            part, tensors, numpy.diff(ends[tensors].clip(max=part.stop), prepend=part.start)
        )


def _bits_of(in_steps: NDArray[numpy.float64]) -> float:
    """Estimate the bits for each value from a sample of magnitudes. A Huffman code takes at least
    one bit for a gap, and wastes a little on a level."""
    # How often each level other than 0 occurs. `in_steps` has the magnitudes divided by their
    # steps.
    counts = numpy.bincount((in_steps + 1 - ROUND_UP[: len(in_steps)]).astype(numpy.intp))[1:]
    counts = counts[counts > 0]
    if not (sent := int(counts.sum())):
        return 0.0
    density = sent / len(in_steps)
    # The gaps are about geometrically distributed, and this approximates their entropy.
    gap_bits = max(1.0, math.log2(math.e / density) - density)
    magnitude_bits = -float((counts / sent * numpy.log2(counts / sent)).sum())
    # A level takes the entropy of its magnitude, 1 bit for its sign, and 0.1 bit of waste.
    return density * (gap_bits + max(1.5, 1.1 + magnitude_bits))


def _with_gaps(
    places: Integers, levels: NDArray[numpy.int8]
) -> tuple[NDArray[numpy.uint8], NDArray[numpy.int8]]:
    """Return the gaps and the levels of a piece, with extra zero levels that bridge long gaps."""
    gaps = numpy.diff(places, prepend=-1) - 1
    # A gap of 600 is written as 255, 255, 88. Each 255 is followed by a level of zero, and so
    # covers 256 places. The cast to uint8 gives the remainder, 88.
    remainders = gaps.astype(numpy.uint8)
    if not len(long_gaps := numpy.flatnonzero(gaps >= MAX_GAP)):
        return remainders, levels
    bridges = long_gaps.repeat(gaps[long_gaps] // MAX_GAP)
    return numpy.insert(remainders, bridges, MAX_GAP - 1), numpy.insert(levels, bridges, 0)


def _deflate(arrays: Sequence[NDArray[numpy.generic]]) -> bytes:
    """Compress with Huffman codes only. Looking for repeats takes ten times as long,
    and finds few."""
    stream = zlib.compressobj(wbits=-15, memLevel=9, strategy=zlib.Z_HUFFMAN_ONLY)
    return b"".join([*(stream.compress(array.data) for array in arrays), stream.flush()])


def _inflate(data: bytes, size: int) -> bytes:
    """Decompress a stream of `size` bytes. Raises ValueError if it is damaged or has another size.
    At most one byte more is decompressed, so a hostile stream cannot exhaust the memory.
    """
    try:
        inflated = zlib.decompressobj(wbits=-15).decompress(data, int(size) + 1)
    except zlib.error as error:
        raise ValueError(f"a stream is damaged: {error}") from None
    if len(inflated) != size:
        raise ValueError("a stream has another length")
    return inflated
