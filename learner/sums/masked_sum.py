"""Secure aggregation: computes the weighted mean of a group's model updates so that no member sees
another member's update. No I/O.

An *update* is a member's trained model (its *message*) minus the *joint* model that all members
started from. A member's public *term* has its key, its weight, and *exponents*: powers of two that
bound its update.

Theory of operation. Each member rounds its weighted update to integers (*words*), with a *unit*
that all members derive from the group's exponents. Each pair of members derives a *mask*, a stream
of random words, from X25519. One of the two adds the mask and the other subtracts it, modulo the
size of a word. Each member cuts its masked words into n *shares*. Member j adds up the j-th share
of all members, where the masks cancel. The result is its *slice*, and the n slices together are the
mean.

The bytes of a message have up to three sections, each with its own unit:
- the weights, 16 or 32 bits each;
- from the next multiple of 4 bytes, the averaged buffers, 32 bits each;
- the gradients of the algorithm `scaffold`, 16 bits each.

The bytes are cut into n equal slices. Each slice is followed by eight zero words, which show
whether the masks have cancelled.

Rules kept here:
- an update is masked once: `Update.mask` deletes the key before it does anything else;
- units are powers of two and come from exact fractions, so all machines get the same bits;
- the units are large enough for the weighted mean of the members' bounds, so nothing is clipped;
- gradients are in a sum only if every member with an update has them. Otherwise they would be
  hidden among fewer members than the updates are;
- whatever another member has sent causes at worst SumFailed;
- no vector is copied: the work is done in pieces that stay in the processor's cache.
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

Values = NDArray[np.float32]  # [m]: the weights, the averaged buffers, the gradients
Bytes = NDArray[np.uint8]

PIECE = 1 << 15  # values at a time; with their words and a mask, they fit into a cache of 512 kB
SKETCH = 127  # the length of a sketch; a prime, so that the rows of a layer do not line up
WIDE = np.dtype("<i4")
NARROW = np.dtype("<i2")
WEIGHTS, BUFFERS, GRADIENTS = range(3)  # the kinds of words, in the order of a message
# A product in float32 is off by 2**-23 at most. This share of a word's range is kept free for that.
HEADROOM = Fraction(1, 1024)
NOT_CANCELLED = "the masks do not cancel: a member has used another group or sent other bytes"


class SumFailed(Exception):
    """This sum cannot be completed. The message says why, and has no text from other members."""


@dataclass(frozen=True, slots=True)
class _Stretch:
    """A run of adjacent words of one kind."""

    kind: int  # WEIGHTS, BUFFERS or GRADIENTS
    word: np.dtype[Any]  # the integer type
    place: slice  # where the words are, in bytes
    values: slice  # the message's values that they stand for; any further words are zeros


@dataclass(frozen=True, slots=True)
class Words:
    """The layout of a message as integers (*words*)."""

    values: int  # the total number of values
    exact: int = 0  # how many of them are buffers or scalars, with 32 bits each
    bits: int = 32  # the bits of each weight: 16 or 32
    coarse: int = 0  # how many values are gradients, with 16 bits each
    # How many of the exact values, at their end, describe the gradients. The first of them says
    # whether there are gradients.
    scalars: int = 0

    @property
    def size_bytes(self) -> int:
        """The size of a message, without the zeros that end its slices."""
        return int(self.sections[-1].place.stop)

    def slice_bytes(self, members: int) -> int:
        """Return the size of each share and each slice."""
        return sums.slice_bytes(self.size_bytes, members)

    @property
    def sections(self) -> list[_Stretch]:
        """All words of each kind, with their place in the whole message."""
        weights = self.values - self.exact - self.coarse
        kinds = [(np.dtype(f"<i{self.bits // 8}"), weights), (WIDE, self.exact)]
        if self.coarse:
            kinds.append((NARROW, self.coarse))
        sections: list[_Stretch] = []
        place = values = slice(0, 0)
        for kind, (word, count) in enumerate(kinds):
            place = slice(place.stop, place.stop + 4 * -(-count * word.itemsize // 4))
            values = slice(values.stop, values.stop + count)
            sections.append(_Stretch(kind, word, place, values))
        return sections

    def stretches(self, number: int, members: int) -> Iterator[_Stretch]:
        """All bytes of the slice `number` (from 0), in order, at most PIECE words at a time."""
        size = self.slice_bytes(members)
        content = size - CHECK_BYTES
        offset = number * content
        sections = self.sections
        for section in sections:
            width = section.word.itemsize
            start = max(0, section.place.start - offset)
            # The last section also has the zeros that fill the last slices.
            stop = content if section is sections[-1] else min(content, section.place.stop - offset)
            first = section.values.start + (offset - section.place.start) // width
            for at in range(start, stop, PIECE * width):
                until = min(stop, at + PIECE * width)
                low, high = (
                    min(section.values.stop, first + byte // width) for byte in (at, until)
                )
                yield _Stretch(section.kind, section.word, slice(at, until), slice(low, high))
        yield _Stretch(BUFFERS, WIDE, slice(content, size), slice(0, 0))

    def units(self, group: Sequence[Term]) -> tuple[float, ...]:
        """Return the value of the integer 1 for each kind: the smallest power of two with which the
        weighted mean cannot overflow, however the members round."""
        total = sum(Fraction(term.weight) for term in group)
        units = []
        for section in self.sections:
            kind = section.kind
            bits = 8 * section.word.itemsize
            bounds = (Fraction(term.weight) * Fraction(2) ** term.exponents[kind] for term in group)
            least = sum(bounds) / total / ((1 - HEADROOM) * 2 ** (bits - 1) - len(group))
            power = least.numerator.bit_length() - least.denominator.bit_length()
            if Fraction(2) ** power < least:
                power += 1
            units.append(math.ldexp(1.0, power))
        return tuple(units)


class Update:
    """A member's `message` minus the `joint` model, with its own key. Both vectors have to stay as
    they are until it is masked."""

    def __init__(
        self, message: Values, joint: Values, words: Words, secret: X25519PrivateKey | None = None
    ) -> None:
        """A given `secret` must mask nothing else. Raises SumFailed if a value is not finite, or
        beyond 2**MAX_EXPONENT."""
        self._message = message
        self._joint = joint
        self._words = words
        self.exponents = tuple(self._exponent(section.values) for section in words.sections)
        self._secret: X25519PrivateKey | None = secret or X25519PrivateKey.generate()
        self.key = self._secret.public_key().public_bytes_raw()

    def term(self, member: str, weight: float = 1.0) -> Term:
        """Return this update's public description for the other members."""
        return Term(member, self.key, weight, self.exponents)

    def mask(self, group: Sequence[Term], context: bytes, out: Bytes | None = None) -> Bytes:
        """The shares for all members, uint8 [n, slice_bytes], in `out` if it is given. All members
        need the same `group` and `context`. Raises SumFailed, also for a second call."""
        secret = self._secret
        self._secret = None
        if secret is None:
            raise SumFailed("this update has been masked before")
        check_group(group, kinds=len(self.exponents))
        own = self.place_in(group)
        members = len(group)
        streams = _streams(secret, group, own, context)
        del secret
        factors = self._factors(group)
        if out is None:
            out = np.empty((members, self._words.slice_bytes(members)), np.uint8)
        scaled = np.empty(PIECE, np.float32)
        zeros = memoryview(bytes(4 * PIECE))
        mask = np.empty(4 * PIECE + BLOCK_BYTES, np.uint8)
        for number, row in enumerate(out):
            for stretch in self._words.stretches(number, members):
                words = row[stretch.place].view(stretch.word)
                values = self._difference(stretch.values, scaled)
                values *= factors[stretch.kind]
                words[: len(values)] = np.rint(values, out=values)
                words[len(values) :] = 0
                for combine, stream in streams:
                    stream.update_into(zeros[: words.nbytes], mask.data)
                    # Overflow wraps around.
                    combine(words, mask[: words.nbytes].view(stretch.word), out=words)
        return out

    def keep_gradients(self, group: Sequence[Term], mixed: Values) -> None:
        """Add the rounding error of this peer's gradients to the mean gradients in `mixed`, as a
        gossip exchange does. So a gradient below the unit is left uncorrected, and is not
        cancelled. If the sum has no gradients, the result is as if the partners' gradients were
        equal to this peer's.
        """
        if not self._words.coarse:
            return
        values = self._words.sections[GRADIENTS].values
        if not _has_gradients(group):
            share_with_gradients = mixed[values.start - self._words.scalars]
            mixed[values] = share_with_gradients * self._message[values]
            return
        factor = self._factors(group)[GRADIENTS]
        for at in range(values.start, values.stop, PIECE):
            part = slice(at, min(values.stop, at + PIECE))
            own = self._message[part]
            mixed[part] += own - np.rint(own * factor) / factor

    def _factors(self, group: Sequence[Term]) -> list[np.float32]:
        """Return, for each kind of word, the factor that this member applies before rounding."""
        weight = Fraction(group[self.place_in(group)].weight)
        share = float(weight / sum(Fraction(term.weight) for term in group))
        factors = [np.float32(share / unit) for unit in self._words.units(group)]
        if self._words.coarse and not _has_gradients(group):
            factors[GRADIENTS] = np.float32(0)
        return factors

    def sketch(self) -> tuple[float, ...]:
        """Summarize the update of the weights in SKETCH sums. Two sketches differ about as much as
        their updates do, relative to their length.
        """
        weights = self._words.sections[WEIGHTS].values.stop
        length = PIECE // SKETCH * SKETCH
        total = np.zeros(length, np.float32)
        scratch = np.empty(PIECE, np.float32)
        for at in range(0, weights, length):
            values = self._difference(slice(at, min(weights, at + length)), scratch)
            total[: len(values)] += values
        return tuple(total.reshape(-1, SKETCH).sum(0).tolist())

    def place_in(self, group: Sequence[Term]) -> int:
        """Return the index of this update's term in the group. Raises SumFailed if it is
        missing.
        """
        for number, term in enumerate(group):
            if (term.key, tuple(term.exponents)) == (self.key, self.exponents):
                return number
        raise SumFailed("the group does not have this peer's key and exponents")

    def _difference(self, values: slice, scratch: Values) -> Values:
        out = scratch[: values.stop - values.start]
        return np.subtract(self._message[values], self._joint[values], out=out)

    def _exponent(self, part: slice) -> int:
        """Return an exponent e such that all values in this part of the update are below 2**e."""
        largest = 0.0
        scratch = np.empty(PIECE, np.float32)
        for at in range(part.start, part.stop, PIECE):
            with np.errstate(over="ignore", invalid="ignore"):
                values = self._difference(slice(at, min(part.stop, at + PIECE)), scratch)
                here = float(np.abs(values, out=values).max())
            if not here < 2.0**sums.MAX_EXPONENT:  # also NaN
                raise SumFailed("the update is not finite, or too large for a sum")
            largest = max(largest, here)
        return math.frexp(max(largest, 2.0 ** (sums.MIN_EXPONENT - 1)))[1]


def _has_gradients(group: Sequence[Term]) -> bool:
    """Check whether exactly the members whose weights have changed have gradients."""
    return all(
        (term.exponents[WEIGHTS] > sums.MIN_EXPONENT)
        == (term.exponents[GRADIENTS] > sums.MIN_EXPONENT)
        for term in group
    )


def context_of(run: str, round: int, digest: str) -> bytes:
    """What the masks depend on besides the group. With the joint model's `digest` in it, members
    that were given different models cannot make a sum."""
    packed: bytes = msgpack.packb([run, round, digest])
    return packed


def check_group(group: Sequence[Term], *, kinds: int = 2) -> None:
    """Raises SumFailed unless all terms are within the limits and differ from each other. Whether
    the group is large enough to hide an update is the caller's decision."""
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
    """For each other member, whether to add or subtract their common mask, and its source."""
    terms = [(term.member, term.key, float(term.weight), term.exponents) for term in group]
    name = hashlib.sha256(msgpack.packb([context, terms])).digest()
    try:
        streams = mask_streams(secret, [term.key for term in group], own, name)
    except ValueError:
        raise SumFailed("a member's public key is invalid") from None
    return [(np.add if adds else np.subtract, stream) for adds, stream in streams]


def add_shares(
    shares: Sequence[Bytes], number: int, words: Words, out: Bytes | None = None
) -> Bytes:
    """The slice `number` of the sum, uint8 [slice_bytes], from all members' shares of it. Raises
    SumFailed."""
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
    """Raises SumFailed unless all members' slices have their size and end with zeros."""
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
    """A whole round of a group in one process, for the laboratory: the next joint model, float32
    [m], from the members' messages [n, m]. Raises SumFailed."""
    updates = [Update(message, joint, words) for message in messages]
    weights = [1.0] * len(updates) if weights is None else weights
    group = [update.term(str(at), weights[at]) for at, update in enumerate(updates)]
    shares = [update.mask(group, b"") for update in updates]
    slices = [add_shares([rows[at] for rows in shares], at, words) for at in range(len(group))]
    result = np.empty_like(joint)
    add_mean(joint, slices, group, words, result)
    return result


def _check_sizes(parts: Sequence[Bytes], words: Words) -> int:
    size = words.slice_bytes(len(parts))
    if any(len(part) != size for part in parts):
        raise SumFailed(f"a member has sent a slice that does not have {size:,} bytes")
    return size
