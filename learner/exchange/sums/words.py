"""Lays out a message of a masked sum as integers, the *words*, and chooses their units.

The words form up to three *sections*, each padded with zeros to a multiple of 4 bytes. Only the
algorithm `scaffold` has the third, because it also averages the members' gradients. It also puts a
few scalars about these gradients after the buffers. The bytes are then cut into n equal parts,
regardless of the sections. Eight *check words* follow each part. They are zero before the masking,
so their sum is zero if the masks have cancelled. With n = 3:

    sections:  | parameters, 16 or 32 bits | buffers, 32 bits | gradients, 16 bits | remainders |
    cut into:  | part 0                    | part 1                  | part 2                   |
    share j:   | part j                    | 8 check words |

A word counts a value in a *unit*, which follows from the members' exponents. One unit for a whole
section would round a tensor away whose values are far smaller than another's. So:
- a large tensor has its own exponent, and another one for its gradient;
- a small tensor and a buffer have only their section's exponent, because their own would tell too
  much about their few values. Instead, each of their values has a second word, the *remainder*,
  which keeps REMAINDER_BITS more bits;
- buffers may be statistics of features with very unequal scales, and of their squares. So if they
  are few, they are *precise*: each has several remainders, and is computed in float64.

A layout without `tensors` is *coarse*: it has only the sections' units. Averages use it.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import cached_property
from typing import Any

import numpy as np

from learner.protocol import sums
from learner.protocol.sums import CHECK_BYTES, MAX_TENSOR_EXPONENTS, Term

# The number of values in a piece. With their words and a mask, they fit into a cache of 512 kB.
PIECE = 1 << 15
WIDE = np.dtype("<i4")  # a word of 32 bits
NARROW = np.dtype("<i2")  # a word of 16 bits
# The indices of the sections, and of their exponents and units. Those of tensors follow.
PARAMETERS, BUFFERS, GRADIENTS = range(3)
# A product in float32 has a relative error of at most 2**-23. This fraction of a word's range is
# kept free, so that the error cannot cause an overflow.
HEADROOM = Fraction(1, 1024)
MAX_SMALL_VALUES = 1024  # a guess that covers biases and norms, which are few of a model's values
# A member's remainder is at most half a unit, so the sum of 16 members' needs 3 more bits.
REMAINDER_BITS = 26
MAX_PRECISE_BUFFERS = 1 << 16  # values, whose words then take 1 MiB
# With these, a buffer's change has all bits of a float32 down to 2**-85 of the largest change.
PRECISE_REMAINDERS = 3


@dataclass(frozen=True, slots=True)
class Stretch:
    """Adjacent words of one type and unit."""

    kind: int  # PARAMETERS, BUFFERS or GRADIENTS
    scale: int  # the index of their exponent and unit
    word: np.dtype[Any]  # the integer type
    place: slice  # where the words are, in bytes; in `Words.stretches`, within one share
    # The indices of the message's values that the words stand for. If there are more words than
    # values, the remaining words are zeros.
    values: slice
    has_remainders: bool = False  # whether later words have their remainders
    depth: int = 0  # 1 for the remainders of values, 2 for the remainders of those, and so on


@dataclass(frozen=True)
class Words:
    """The layout of a message as words. It holds no data."""

    values: int  # the number of values in all sections together
    exact: int = 0  # the number of values in the second section, which always has 32-bit words
    bits: int = 32  # the bits of each word in the first section, the parameters: 16 or 32
    gradient_count: int = 0  # the number of values in the third section, or 0
    # The number of scalars at the end of the second section. The first scalar is 1 if the member
    # has gradients, and else 0.
    scalars: int = 0
    # The sizes of the tensors in the first section, and so in the third; None for a coarse layout.
    tensors: tuple[int, ...] | None = None

    @property
    def has_gradient_section(self) -> bool:
        return bool(self.gradient_count)

    @property
    def size_bytes(self) -> int:
        """The size of all words together, without the check words."""
        return int(self.runs[-1].place.stop)

    def slice_bytes(self, members: int) -> int:
        """Return the size of each share and each slice."""
        return sums.slice_bytes(self.size_bytes, members)

    @cached_property
    def sections(self) -> list[Stretch]:
        """The two or three sections, each with its place in the bytes of the whole message."""
        parameter_count = self.values - self.exact - self.gradient_count
        types_and_counts = [(np.dtype(f"<i{self.bits // 8}"), parameter_count), (WIDE, self.exact)]
        if self.has_gradient_section:
            types_and_counts.append((NARROW, self.gradient_count))
        sections: list[Stretch] = []
        place = values = slice(0, 0)
        for kind, (word, count) in enumerate(types_and_counts):
            # -(-a // b) divides and rounds up.
            place = slice(place.stop, place.stop + 4 * -(-count * word.itemsize // 4))
            values = slice(values.stop, values.stop + count)
            sections.append(Stretch(kind, kind, word, place, values))
        return sections

    @cached_property
    def runs(self) -> list[Stretch]:
        """All words in their order, as the longest stretches that have one unit."""
        if self.tensors is None:
            return self.sections
        runs: list[Stretch] = []
        next_scale = len(self.sections)
        for section in self.sections:
            if section.kind == BUFFERS:
                runs.append(replace(section, has_remainders=True))
            else:
                runs += _by_tensor(section, self.tensors, first_scale=next_scale)
                next_scale = max([next_scale, *(run.scale + 1 for run in runs)])
        end = self.sections[-1].place.stop
        for run in [run for run in runs if run.has_remainders]:
            for depth in range(PRECISE_REMAINDERS if self.is_precise(run) else 1):
                place = slice(end, end + WIDE.itemsize * (run.values.stop - run.values.start))
                runs.append(Stretch(run.kind, run.scale, WIDE, place, run.values, depth=depth + 1))
                end = place.stop
        return runs

    def is_precise(self, stretch: Stretch) -> bool:
        """Whether the stretch has precise buffers, or their remainders."""
        is_fine = self.tensors is not None
        return is_fine and stretch.kind == BUFFERS and self.exact <= MAX_PRECISE_BUFFERS

    @cached_property
    def scales(self) -> list[Stretch]:
        """For each exponent and unit, one of its stretches."""
        by_scale = {run.scale: run for run in self.runs if run.scale >= len(self.sections)}
        return [*self.sections, *(by_scale[scale] for scale in sorted(by_scale))]

    def stretches(self, number: int, members: int) -> Iterator[Stretch]:
        """Yield the layout of share or slice `number` (from 0) in a group of `members`.

        The stretches cover all its bytes, in order. Each has at most PIECE words. Their `place`
        counts from the first byte of the share.
        """
        share_bytes = self.slice_bytes(members)
        part_bytes = share_bytes - CHECK_BYTES
        part_start = number * part_bytes  # where this part begins in the whole message
        for run in self.runs:
            word_bytes = run.word.itemsize
            # The run covers the bytes from `start` to `stop` of this share, or none of them. The
            # last run also covers the padding that fills the last shares.
            start = max(0, run.place.start - part_start)
            stop = part_bytes
            if run is not self.runs[-1]:
                stop = min(part_bytes, run.place.stop - part_start)
            # Within this run, byte b of the share belongs to the value with the index
            # `value_at_byte_0 + b // word_bytes`, also if the run begins after byte 0.
            value_at_byte_0 = run.values.start + (part_start - run.place.start) // word_bytes
            for piece_start in range(start, stop, PIECE * word_bytes):
                piece_stop = min(stop, piece_start + PIECE * word_bytes)
                # Padding stands for no values, so the indices end with the values of the run.
                value_start, value_stop = (
                    min(run.values.stop, value_at_byte_0 + byte // word_bytes)
                    for byte in (piece_start, piece_stop)
                )
                place = slice(piece_start, piece_stop)
                yield replace(run, place=place, values=slice(value_start, value_stop))
        # The check words. They stand for no values, so their unit has no effect.
        yield Stretch(BUFFERS, BUFFERS, WIDE, slice(part_bytes, share_bytes), slice(0, 0))

    def units(self, group: Sequence[Term]) -> tuple[float, ...]:
        """Return the unit for each of the `scales`.

        It is the smallest power of two with which the weighted mean cannot overflow a word, however
        the members round.
        """
        total_weight = sum(Fraction(term.weight) for term in group)
        weights = [Fraction(term.weight) / total_weight for term in group]
        exponents = [(*term.exponents, *(term.tensor_exponents or ())) for term in group]
        # Most tensors have the same few exponents, and exact fractions are slow.
        cases = [
            (8 * stretch.word.itemsize, tuple(own[scale] for own in exponents))
            for scale, stretch in enumerate(self.scales)
        ]
        units = {case: _unit(weights, *case) for case in set(cases)}
        return tuple(units[case] for case in cases)


def _by_tensor(section: Stretch, tensors: Sequence[int], *, first_scale: int) -> list[Stretch]:
    """Cut a section into its large tensors, and the runs of small ones between them."""
    runs: list[Stretch] = []
    large_count = 0
    offset = 0
    for size in tensors:
        start = offset
        offset += size
        is_small = size <= MAX_SMALL_VALUES
        scale = section.scale
        if not is_small:
            # Overflow rule: further tensors share an exponent with earlier ones.
            scale = first_scale + large_count % (MAX_TENSOR_EXPONENTS // 2)
            large_count += 1
        elif runs and runs[-1].has_remainders:
            start = runs.pop().values.start - section.values.start
        first_byte = section.place.start + start * section.word.itemsize
        place = slice(first_byte, section.place.start + offset * section.word.itemsize)
        values = slice(section.values.start + start, section.values.start + offset)
        runs.append(Stretch(section.kind, scale, section.word, place, values, is_small))
    assert offset == section.values.stop - section.values.start
    if runs:  # the last one has the section's padding
        runs[-1] = replace(runs[-1], place=slice(runs[-1].place.start, section.place.stop))
    return runs


def _unit(weights: Sequence[Fraction], bits: int, exponents: Sequence[int]) -> float:
    """Return the unit of words with `bits` bits. The members' `weights` add up to 1."""
    # No value of the mean exceeds `bound`. Divided by the unit, that must fit into a signed word,
    # which reaches 2**(bits - 1). From this range, HEADROOM is kept free, and also 1 for each
    # member, which may round up.
    bound = sum(
        weight * Fraction(2) ** exponent
        for weight, exponent in zip(weights, exponents, strict=True)
    )
    min_unit = bound / ((1 - HEADROOM) * 2 ** (bits - 1) - len(weights))
    # Compute ceil(log2(min_unit)) without floats. The difference of the bit lengths is either that
    # number or one less.
    power = min_unit.numerator.bit_length() - min_unit.denominator.bit_length()
    if Fraction(2) ** power < min_unit:
        power += 1
    return math.ldexp(1.0, power)
