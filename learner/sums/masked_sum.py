"""Computes the weighted mean of a group's updates so that no member sees another member's update.

This module has the arithmetic, and no I/O. `learner.sums.exchange` and the laboratory call it. A
*weight* here is how much a member's update counts in the mean; the model has parameters.

A sum of n members has four steps:
1. Each member rounds its weighted update to words. All members derive the same unit from the
   group's exponents.
2. Each pair of members derives a mask, a stream of random words, from X25519. One of the two adds
   the mask to its words and the other subtracts it, modulo 2**bits (`Update.mask`).
3. Each member cuts its masked words into n shares, and sends share j to member j. Member j adds up
   the n shares that it then has, and the masks cancel. The result is slice j (`add_shares`).
4. The members exchange their slices. The n slices together are the mean update (`add_mean`).

For example, take members A, B and C with the words a, b and c, and write AB for the mask of A and
B. Each of the three masked words looks random, but their sum is a + b + c:

    A sends a + AB + AC,    B sends b − AB + BC,    C sends c − AC − BC

The words form up to three *sections*, each with its own exponent and unit. Each section is padded
with zeros to a multiple of 4 bytes. The bytes are then cut into n equal parts, regardless of the
sections. Eight *check words* follow each part. They are zero before the masking, so their sum is
zero if the masks have cancelled. With n = 3:

    sections:  | parameters, 16 or 32 bits    | buffers, 32 bits | gradients, 16 bits | padding |
    cut into:  | part 0                   | part 1                   | part 2                   |
    share j:   | part j                   | 8 check words |

Only the algorithm `scaffold` has the third section, because it also averages the members'
gradients. It also puts a few scalars about these gradients after the buffers.

Rules kept here:
- an update is masked only once;
- units are powers of two and come from exact fractions, so all machines get the same bits;
- the units are large enough for the weighted mean of the members' bounds, so nothing is clipped;
- gradients are in a sum only if every member with an update has them. Otherwise they would be
  hidden among fewer members than the updates are;
- invalid data from another member causes at worst SumFailed;
- no vector is copied: the work is done in pieces.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import msgpack
import numpy as np
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers import CipherContext
from numpy.typing import NDArray

from learner.job.secure_sums import MAX_MEMBERS
from learner.protocol import sums
from learner.protocol.masks import BLOCK_BYTES, mask_streams
from learner.protocol.sums import CHECK_BYTES, Term

# A message or a joint model, [m]: the parameters, the buffers and scalars, and the gradients.
Values = NDArray[np.float32]
Bytes = NDArray[np.uint8]

# The number of values in a piece. With their words and a mask, they fit into a cache of 512 kB.
PIECE = 1 << 15
# The length of the result of `Update.sketch`. It is a prime, so that the rows of a layer do not all
# put the same column into the same sum.
SKETCH = 127
WIDE = np.dtype("<i4")  # a word of 32 bits
NARROW = np.dtype("<i2")  # a word of 16 bits
# The indices of the sections, and of their exponents and units.
PARAMETERS, BUFFERS, GRADIENTS = range(3)
# A product in float32 has a relative error of at most 2**-23. This fraction of a word's range is
# kept free, so that the error cannot cause an overflow.
HEADROOM = Fraction(1, 1024)
NOT_CANCELLED = "the masks do not cancel: a member has used another group or sent other bytes"


class SumFailed(Exception):
    """This sum cannot be completed. The error's text says why, and quotes no other member."""


@dataclass(frozen=True, slots=True)
class _Stretch:
    """Adjacent words of one section: either the whole section, or a piece of it."""

    kind: int  # PARAMETERS, BUFFERS or GRADIENTS
    word: np.dtype[Any]  # the integer type
    place: slice  # where the words are, in bytes; in `Words.stretches`, within one share
    # The indices of the message's values that the words stand for. If there are more words than
    # values, the remaining words are zeros.
    values: slice


@dataclass(frozen=True, slots=True)
class Words:
    """The layout of a message as words: the size and place of each section. It holds no data."""

    values: int  # the number of values in all sections together
    exact: int = 0  # the number of values in the second section, which always has 32-bit words
    bits: int = 32  # the bits of each word in the first section, the parameters: 16 or 32
    gradient_count: int = 0  # the number of values in the third section, or 0
    # The number of scalars at the end of the second section. The first scalar is 1 if the member
    # has gradients, and else 0.
    scalars: int = 0

    @property
    def has_gradient_section(self) -> bool:
        return bool(self.gradient_count)

    @property
    def size_bytes(self) -> int:
        """The size of all sections together, without the check words."""
        return int(self.sections[-1].place.stop)

    def slice_bytes(self, members: int) -> int:
        """Return the size of each share and each slice."""
        return sums.slice_bytes(self.size_bytes, members)

    @property
    def sections(self) -> list[_Stretch]:
        """The two or three sections, each with its place in the bytes of the whole message."""
        parameter_count = self.values - self.exact - self.gradient_count
        types_and_counts = [(np.dtype(f"<i{self.bits // 8}"), parameter_count), (WIDE, self.exact)]
        if self.has_gradient_section:
            types_and_counts.append((NARROW, self.gradient_count))
        sections: list[_Stretch] = []
        place = values = slice(0, 0)
        for kind, (word, count) in enumerate(types_and_counts):
            # -(-a // b) divides and rounds up.
            place = slice(place.stop, place.stop + 4 * -(-count * word.itemsize // 4))
            values = slice(values.stop, values.stop + count)
            sections.append(_Stretch(kind, word, place, values))
        return sections

    def stretches(self, number: int, members: int) -> Iterator[_Stretch]:
        """Yield the layout of share or slice `number` (from 0) in a group of `members`.

        The stretches cover all its bytes, in order. Each has at most PIECE words, all of one
        section. Their `place` counts from the first byte of the share.
        """
        share_bytes = self.slice_bytes(members)
        part_bytes = share_bytes - CHECK_BYTES
        part_start = number * part_bytes  # where this part begins in the whole message
        sections = self.sections
        for section in sections:
            word_bytes = section.word.itemsize
            # The section covers the bytes from `start` to `stop` of this share, or none of them.
            # The last section also covers the padding that fills the last shares.
            start = max(0, section.place.start - part_start)
            stop = (
                part_bytes
                if section is sections[-1]
                else min(part_bytes, section.place.stop - part_start)
            )
            # Within this section, byte b of the share belongs to the value with the index
            # `value_at_byte_0 + b // word_bytes`, also if the section begins after byte 0.
            value_at_byte_0 = (
                section.values.start + (part_start - section.place.start) // word_bytes
            )
            for piece_start in range(start, stop, PIECE * word_bytes):
                piece_stop = min(stop, piece_start + PIECE * word_bytes)
                # Padding stands for no values, so the indices end with the values of the section.
                value_start, value_stop = (
                    min(section.values.stop, value_at_byte_0 + byte // word_bytes)
                    for byte in (piece_start, piece_stop)
                )
                yield _Stretch(
                    section.kind,
                    section.word,
                    slice(piece_start, piece_stop),
                    slice(value_start, value_stop),
                )
        # The check words. They stand for no values, so their `kind` has no effect.
        yield _Stretch(BUFFERS, WIDE, slice(part_bytes, share_bytes), slice(0, 0))

    def units(self, group: Sequence[Term]) -> tuple[float, ...]:
        """Return the unit of each section.

        It is the smallest power of two with which the weighted mean cannot overflow a word, however
        the members round.
        """
        total_weight = sum(Fraction(term.weight) for term in group)
        units = []
        for section in self.sections:
            kind = section.kind
            bits = 8 * section.word.itemsize
            # No value of the mean exceeds sum(bounds) / total_weight. Divided by the unit, that
            # must fit into a signed word, which reaches 2**(bits - 1). From this range, HEADROOM is
            # kept free, and also 1 for each member, which may round up.
            bounds = (Fraction(term.weight) * Fraction(2) ** term.exponents[kind] for term in group)
            min_unit = sum(bounds) / total_weight / ((1 - HEADROOM) * 2 ** (bits - 1) - len(group))
            # Compute ceil(log2(min_unit)) without floats. The difference of the bit lengths is
            # either that number or one less.
            power = min_unit.numerator.bit_length() - min_unit.denominator.bit_length()
            if Fraction(2) ** power < min_unit:
                power += 1
            units.append(math.ldexp(1.0, power))
        return tuple(units)


class Update:
    """One member's update, `message` minus `joint`, with the private key that masks it.

    The difference is computed on demand, so the caller must not change either vector until the
    update is masked.
    """

    def __init__(
        self, message: Values, joint: Values, words: Words, secret: X25519PrivateKey | None = None
    ) -> None:
        """`secret` is the private key; by default a new one is made. A given key must not be used
        to mask anything else.

        Raises SumFailed if a value of the update is not finite, or reaches 2**MAX_EXPONENT.
        """
        self._message = message
        self._joint = joint
        self._words = words
        self.exponents = tuple(self._exponent(section.values) for section in words.sections)
        self._secret: X25519PrivateKey | None = secret or X25519PrivateKey.generate()
        self.key = self._secret.public_key().public_bytes_raw()

    def term(self, member: str, weight: float = 1.0) -> Term:
        """Return what the other members learn of this update: key, weight and exponents."""
        return Term(member, self.key, weight, self.exponents)

    def mask(self, group: Sequence[Term], context: bytes, out: Bytes | None = None) -> Bytes:
        """Round and mask the update, and return one share for each member, uint8 [n, slice_bytes].

        The shares are written to `out` if it is given. All members must pass the same `group` and
        `context` (see `context_of`). Raises SumFailed for an invalid group, and for a second call.
        """
        # Give up the key first, so that it cannot be used again even if this call fails.
        secret = self._secret
        self._secret = None
        if secret is None:
            raise SumFailed("this update has been masked before")
        check_group(group, kinds=len(self.exponents))
        own_index = self.place_in(group)
        members = len(group)
        streams = _streams(secret, group, own_index, context)
        del secret
        factors = self._factors(group)
        if out is None:
            out = np.empty((members, self._words.slice_bytes(members)), np.uint8)
        # Scratch memory for one piece: its values, the input of the cipher, and the mask.
        scaled = np.empty(PIECE, np.float32)
        zeros = memoryview(bytes(4 * PIECE))
        mask = np.empty(4 * PIECE + BLOCK_BYTES, np.uint8)
        for number, share in enumerate(out):
            for stretch in self._words.stretches(number, members):
                words = share[stretch.place].view(stretch.word)
                values = self._difference(stretch.values, scaled)
                values *= factors[stretch.kind]
                words[: len(values)] = np.rint(values, out=values)
                words[len(values) :] = 0  # padding and check words
                for add_or_subtract, stream in streams:
                    # Encrypting zeros yields the next random bytes of this pair's mask.
                    stream.update_into(zeros[: words.nbytes], mask.data)
                    # Overflow wraps around, as intended.
                    add_or_subtract(words, mask[: words.nbytes].view(stretch.word), out=words)
        return out

    def keep_gradients(self, group: Sequence[Term], mixed: Values) -> None:
        """Add the rounding error of this peer's gradients to `mixed`, the result of `add_mean`.

        `scaffold` corrects each local gradient g by the group's mean gradient minus g. If all
        gradients were rounded to 0, that correction would be −g, and would cancel g. With the
        rounding error added, the mean is g, and the correction is 0.
        """
        if not self._words.has_gradient_section:
            return
        # The joint model has zeros in this section, so the update there is `_message` itself.
        gradient_indices = self._words.sections[GRADIENTS].values
        if not _sums_gradients(group):
            # The sum has no gradients. Estimate their mean as if each member with gradients had
            # the same ones as this peer. The first scalar is 1 at such members, so its mean is
            # their weighted fraction of the group.
            fraction_with_gradients = mixed[gradient_indices.start - self._words.scalars]
            mixed[gradient_indices] = fraction_with_gradients * self._message[gradient_indices]
            return
        factor = self._factors(group)[GRADIENTS]
        for at in range(gradient_indices.start, gradient_indices.stop, PIECE):
            piece = slice(at, min(gradient_indices.stop, at + PIECE))
            own_gradients = self._message[piece]
            # Subtract the gradient as `mask` has rounded it.
            mixed[piece] += own_gradients - np.rint(own_gradients * factor) / factor

    def _factors(self, group: Sequence[Term]) -> list[np.float32]:
        """Return, for each section, the factor by which this member multiplies its update before
        rounding. It is the member's fraction of the total weight, divided by the unit. So the plain
        sum of all members' words is the weighted mean, in units.
        """
        weight = Fraction(group[self.place_in(group)].weight)
        weight_fraction = float(weight / sum(Fraction(term.weight) for term in group))
        factors = [np.float32(weight_fraction / unit) for unit in self._words.units(group)]
        if self._words.has_gradient_section and not _sums_gradients(group):
            factors[GRADIENTS] = np.float32(0)
        return factors

    def sketch(self) -> tuple[float, ...]:
        """Return a short fingerprint of the parameters' update, with SKETCH numbers.

        Number i is the sum of the values i, i + SKETCH, i + 2·SKETCH, and so on. Two sketches
        differ about as much as their updates do, relative to their norm. `learner.sums.repeats`
        compares them.
        """
        parameter_count = self._words.sections[PARAMETERS].values.stop
        # Pieces are a multiple of SKETCH long, so they can be added up first and folded at the end.
        piece_length = PIECE // SKETCH * SKETCH
        total = np.zeros(piece_length, np.float32)
        scratch = np.empty(PIECE, np.float32)
        for at in range(0, parameter_count, piece_length):
            values = self._difference(slice(at, min(parameter_count, at + piece_length)), scratch)
            total[: len(values)] += values
        return tuple(total.reshape(-1, SKETCH).sum(0).tolist())

    def place_in(self, group: Sequence[Term]) -> int:
        """Return the index of this update's term in the group. Raises SumFailed without one."""
        for number, term in enumerate(group):
            if (term.key, tuple(term.exponents)) == (self.key, self.exponents):
                return number
        raise SumFailed("the group does not have this peer's key and exponents")

    def _difference(self, values: slice, scratch: Values) -> Values:
        """Compute the update at the indices `values`, and return it as a view of `scratch`."""
        out = scratch[: values.stop - values.start]
        return np.subtract(self._message[values], self._joint[values], out=out)

    def _exponent(self, part: slice) -> int:
        """Return an exponent e such that all values in this part of the update are below 2**e."""
        largest = 0.0
        scratch = np.empty(PIECE, np.float32)
        for at in range(part.start, part.stop, PIECE):
            with np.errstate(over="ignore", invalid="ignore"):
                values = self._difference(slice(at, min(part.stop, at + PIECE)), scratch)
                largest_in_piece = float(np.abs(values, out=values).max())
            if not largest_in_piece < 2.0**sums.MAX_EXPONENT:  # also NaN
                raise SumFailed("the update is not finite, or too large for a sum")
            largest = max(largest, largest_in_piece)
        # frexp(v) gives the smallest e with v < 2**e. An update of zeros gets MIN_EXPONENT.
        return math.frexp(max(largest, 2.0 ** (sums.MIN_EXPONENT - 1)))[1]


def _sums_gradients(group: Sequence[Term]) -> bool:
    """Return whether the sum includes gradients: each member must have both an update and
    gradients, or neither. The exponents show that, because a section of zeros has MIN_EXPONENT.
    """
    return all(
        (term.exponents[PARAMETERS] > sums.MIN_EXPONENT)
        == (term.exponents[GRADIENTS] > sums.MIN_EXPONENT)
        for term in group
    )


def context_of(run: str, round: int, digest: str) -> bytes:
    """Return the bytes that the masks depend on, besides the group.

    They include the `digest` of the joint model. So if members were given different models,
    their masks do not cancel, and the sum fails.
    """
    packed: bytes = msgpack.packb([run, round, digest])
    return packed


def check_group(group: Sequence[Term], *, kinds: int = 2) -> None:
    """Raise SumFailed unless each member's `Term` is valid, and no member or key occurs twice.

    `kinds` is the number of sections. The caller decides whether the group is large enough to hide
    an update.
    """
    if not 2 <= len(group) <= MAX_MEMBERS:
        raise SumFailed(f"a group has 2 to {MAX_MEMBERS} members, not {len(group)}")
    for term in group:
        if not isinstance(term.key, bytes) or len(term.key) != sums.KEY_BYTES:
            raise SumFailed("a member's public key is invalid")
        if type(term.weight) not in (int, float) or not 1 <= term.weight <= sums.MAX_WEIGHT:
            raise SumFailed("a member's weight is out of range")
        if len(term.exponents) != kinds or not all(
            type(exponent) is int and sums.MIN_EXPONENT <= exponent <= sums.MAX_EXPONENT
            for exponent in term.exponents
        ):
            raise SumFailed("a member's exponent is out of range")
    if min(len({term.key for term in group}), len({term.member for term in group})) < len(group):
        raise SumFailed("a member or a key is in the group twice")


def _streams(
    secret: X25519PrivateKey, group: Sequence[Term], own: int, context: bytes
) -> list[tuple[np.ufunc, CipherContext]]:
    """For each other member, return `np.add` or `np.subtract`, and the cipher that generates the
    pair's mask. `own` is this member's index in the group.
    """
    # The masks depend on a hash of the context and of the whole group. So they cancel only if all
    # members agree on all of it.
    terms = [(term.member, term.key, float(term.weight), term.exponents) for term in group]
    sum_id = hashlib.sha256(msgpack.packb([context, terms])).digest()
    try:
        streams = mask_streams(secret, [term.key for term in group], own, sum_id)
    except ValueError:
        raise SumFailed("a member's public key is invalid") from None
    return [(np.add if adds else np.subtract, stream) for adds, stream in streams]


def add_shares(
    shares: Sequence[Bytes], number: int, words: Words, out: Bytes | None = None
) -> Bytes:
    """Add up share `number` of all members, and return slice `number` of the sum, uint8
    [slice_bytes]. Raises SumFailed if a share has a wrong size, or if the masks do not cancel.
    """
    size = _check_sizes(shares, words)
    out = np.empty(size, np.uint8) if out is None else out
    for stretch in words.stretches(number, len(shares)):
        total = out[stretch.place].view(stretch.word)
        first, second, *others = (share[stretch.place].view(stretch.word) for share in shares)
        np.add(first, second, out=total)
        for other in others:
            total += other
    if out[-CHECK_BYTES:].any():
        raise SumFailed(NOT_CANCELLED)
    return out


def check_slices(slices: Sequence[Bytes], words: Words) -> None:
    """Raise SumFailed unless each slice has the right size, and its check words are zero."""
    _check_sizes(slices, words)
    if any(data[-CHECK_BYTES:].any() for data in slices):
        raise SumFailed(NOT_CANCELLED)


def add_mean(
    joint: Values, slices: Sequence[Bytes], group: Sequence[Term], words: Words, out: Values
) -> None:
    """Write the joint model plus the group's mean update to `out`, which may be `joint`. Raises
    SumFailed, before it changes anything."""
    check_slices(slices, words)
    units = [np.float32(unit) for unit in words.units(group)]
    scratch = np.empty(PIECE, np.float32)
    for number, data in enumerate(slices):
        for stretch in words.stretches(number, len(slices)):
            mean = scratch[: stretch.values.stop - stretch.values.start]
            mean[:] = data[stretch.place].view(stretch.word)[: len(mean)]
            mean *= units[stretch.kind]
            np.add(joint[stretch.values], mean, out=out[stretch.values])


def next_joint(
    messages: Sequence[Values] | NDArray[np.float32],
    joint: Values,
    words: Words,
    weights: Sequence[float] | None = None,
) -> Values:
    """Run all steps of a sum in one process, for simulations. Return the next joint model, float32
    [m], from the members' messages [n, m]. `weights` has each member's weight. Raises SumFailed.
    """
    updates = [Update(message, joint, words) for message in messages]
    weights = [1.0] * len(updates) if weights is None else weights
    group = [update.term(str(at), weights[at]) for at, update in enumerate(updates)]
    shares = [update.mask(group, b"") for update in updates]
    slices = [add_shares([rows[at] for rows in shares], at, words) for at in range(len(group))]
    result = np.empty_like(joint)
    add_mean(joint, slices, group, words, result)
    return result


def _check_sizes(parts: Sequence[Bytes], words: Words) -> int:
    """Return the right size of a share or slice. Raises SumFailed if a part has another size."""
    size = words.slice_bytes(len(parts))
    if any(len(part) != size for part in parts):
        raise SumFailed(f"a member has sent a share or slice that does not have {size:,} bytes")
    return size
