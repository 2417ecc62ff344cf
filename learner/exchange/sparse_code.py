"""Compresses a vector of several tensors to about a given number of bits for each value, such as 1
to 8. `planned_messages` uses this for model updates on slow networks.

Theory of operation. Each value is quantized: it is rounded to an integer multiple of its tensor's
*step*, and that integer is its *level*. With few bits, most levels are zero, so only the nonzero
levels are written: one byte for the *gap* since the previous nonzero level, and one byte for the
level. Huffman codes (zlib) shorten both streams. Each tensor's step is the same multiple of its
mean magnitude, so tensors of any scale get their fair part of the bits. That multiple is chosen on
a sample, so the size is inexact by about a tenth. The caller can also *mark* single values, with a
special level.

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

MAX_LEVEL = 127
MARK = -128  # the level of a marked value, which decodes as zero
MAX_GAP = 256  # a longer gap is bridged by writing levels of zero
# A magnitude is rounded up from this fraction of a step on. A threshold above one half saves more
# bits than it adds error. The threshold varies by position, so that some values are sent even if
# all magnitudes are equal, as after Adam's first step.
ROUND_UP = numpy.random.default_rng(0).uniform(0.55, 0.65, PIECE_VALUES).astype(numpy.float32)
SMALL_SHARE = 0.005  # the smallest tensors, up to this fraction of all values, count as small
SAMPLE_VALUES = 1 << 14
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
        return numpy.cumsum(self.lengths) - self.lengths

    def spread(self, by_tensor: Floats) -> Floats:
        """Return each value's entry of `by_tensor`, in a shape that broadcasts."""
        entries = by_tensor[self.tensors]
        return entries if len(entries) == 1 else entries.repeat(self.lengths)


class SparseCode:
    """The code for vectors whose tensors have the given sizes, none of them zero."""

    def __init__(self, sizes: Sequence[int]) -> None:
        self.values = sum(sizes)
        self._sizes = numpy.array(sizes)
        self._pieces = list(_cut(self._sizes))
        by_size = numpy.argsort(self._sizes, kind="stable")
        self._is_small = numpy.empty(len(sizes), dtype=bool)
        self._is_small[by_size] = numpy.cumsum(self._sizes[by_size]) <= SMALL_SHARE * self.values
        count = min(self.values, SAMPLE_VALUES)
        # The sample is random, because evenly spaced values might hit only some columns of a
        # matrix.
        places = numpy.random.default_rng(0).integers(self.values, size=count)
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
        inverse_steps = (1 / self._steps(vector, bits)).astype(numpy.float32)
        products = numpy.zeros(len(self._sizes))
        squares = numpy.zeros(len(self._sizes))
        all_gaps = []
        all_levels = []
        for piece in self._pieces:
            values = vector[piece.part].numpy()
            in_steps = numpy.abs(values) * piece.spread(inverse_steps)
            is_sent = in_steps >= ROUND_UP[: len(values)]
            marks = () if marked is None else marked(piece.part, values)
            if len(marks):
                in_steps[marks] = 0
                is_sent[marks] = True
            places = numpy.flatnonzero(is_sent)
            sent = values[places]
            levels = numpy.floor(in_steps[places] - ROUND_UP[places] + 1).clip(max=MAX_LEVEL)
            numpy.copysign(levels, sent, out=levels)
            bounds = [*places.searchsorted(piece.starts), len(places)]
            for offset, tensor in enumerate(range(piece.tensors.start, piece.tensors.stop)):
                own = slice(bounds[offset], bounds[offset + 1])
                products[tensor] += numpy.einsum("i,i", levels[own], sent[own])
                squares[tensor] += numpy.einsum("i,i", levels[own], levels[own])
            if len(marks):
                levels[places.searchsorted(marks)] = MARK
            gaps, tokens = _with_gaps(places, levels.astype(numpy.int8))
            all_gaps.append(gaps)
            all_levels.append(tokens)
        # Least squares: unit = Σ level·value / Σ level².
        units = (products / numpy.maximum(squares, 1)).clip(max=MAX_UNIT)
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
        ends = numpy.cumsum(counts)
        gaps = numpy.split(numpy.frombuffer(_inflate(coded.gaps, ends[-1]), numpy.uint8), ends[:-1])
        levels = numpy.frombuffer(_inflate(coded.levels, ends[-1]), numpy.int8)
        for piece, own in zip(self._pieces, gaps, strict=True):
            if int(own.sum(dtype=numpy.uint32)) + len(own) > piece.part.stop - piece.part.start:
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

    def _steps(self, vector: Vector, bits: float) -> NDArray[numpy.float64]:
        """Choose each tensor's step, by bisection, so that the sample needs `bits` bits for each
        value.
        """
        totals = numpy.zeros(len(self._sizes))
        largest = numpy.zeros(len(self._sizes))
        samples = []
        for piece in self._pieces:
            magnitudes = numpy.abs(vector[piece.part].numpy())
            starts = piece.starts
            totals[piece.tensors] += numpy.add.reduceat(magnitudes, starts)
            of_piece = numpy.maximum.reduceat(magnitudes, starts)
            largest[piece.tensors] = numpy.maximum(largest[piece.tensors], of_piece)
            first, last = self._sampled.searchsorted([piece.part.start, piece.part.stop])
            samples.append(magnitudes[self._sampled[first:last] - piece.part.start])
        sample = numpy.concatenate(samples)
        means = numpy.where(self._is_small, 0.0, totals / self._sizes)
        finest = numpy.maximum(largest / MAX_LEVEL, 1 / MAX_UNIT)

        def steps_at(exponent: float) -> NDArray[numpy.float64]:
            return numpy.maximum(2**exponent * means, finest)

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
    """The `Vector` of a coded one. `gaps` and `levels` have an array for each piece."""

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
        indices = range(part.start // PIECE_VALUES, -(-part.stop // PIECE_VALUES))
        arrays = [of_piece(index) for index in indices]
        whole = arrays[0] if len(arrays) == 1 else numpy.concatenate(arrays)
        return torch.from_numpy(whole[shifted(part, -PIECE_VALUES * indices[0])])

    def _dense_levels(self, index: int) -> NDArray[numpy.int8]:
        part = self.pieces[index].part
        places = self.gaps[index].astype(numpy.intp)
        places += 1
        dense = numpy.zeros(1 + part.stop - part.start, dtype=numpy.int8)
        dense[places.cumsum(out=places)] = self.levels[index]
        return dense[1:]

    def _values(self, index: int) -> Floats:
        levels = self._dense_levels(index)
        if self.has_marks:
            levels[levels == MARK] = 0
        values = levels.astype(numpy.float32)
        values *= self.pieces[index].spread(self.units)
        return values


def _cut(sizes: Integers) -> Iterator[_Piece]:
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
    counts = numpy.bincount((in_steps + 1 - ROUND_UP[: len(in_steps)]).astype(numpy.intp))[1:]
    counts = counts[counts > 0]
    if not (sent := int(counts.sum())):
        return 0.0
    density = sent / len(in_steps)
    gap_bits = max(1.0, math.log2(math.e / density) - density)
    magnitude_bits = -float((counts / sent * numpy.log2(counts / sent)).sum())
    return density * (gap_bits + max(1.5, 1.1 + magnitude_bits))


def _with_gaps(
    places: Integers, levels: NDArray[numpy.int8]
) -> tuple[NDArray[numpy.uint8], NDArray[numpy.int8]]:
    """Return the gaps and the levels of a piece, with extra zero levels that bridge long gaps."""
    gaps = numpy.diff(places, prepend=-1) - 1
    remainders = gaps.astype(numpy.uint8)
    if not len(long := numpy.flatnonzero(gaps >= MAX_GAP)):
        return remainders, levels
    bridges = long.repeat(gaps[long] // MAX_GAP)
    return numpy.insert(remainders, bridges, MAX_GAP - 1), numpy.insert(levels, bridges, 0)


def _deflate(arrays: Sequence[NDArray[numpy.generic]]) -> bytes:
    """Compress with Huffman codes only. Looking for repeats takes ten times as long,
    and finds few."""
    stream = zlib.compressobj(wbits=-15, memLevel=9, strategy=zlib.Z_HUFFMAN_ONLY)
    return b"".join([*(stream.compress(array.data) for array in arrays), stream.flush()])


def _inflate(data: bytes, size: int) -> bytes:
    try:
        inflated = zlib.decompressobj(wbits=-15).decompress(data, int(size) + 1)
    except zlib.error as error:
        raise ValueError(f"a stream is damaged: {error}") from None
    if len(inflated) != size:
        raise ValueError("a stream has another length")
    return inflated
