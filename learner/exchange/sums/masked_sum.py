"""Computes the weighted mean of a group's updates so that no member sees another member's update.

This module has the arithmetic, and no I/O. `learner.exchange.sums.exchange` and the laboratory call
it. A *weight* here is how much a member's update counts in the mean; the model has parameters.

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

`learner.exchange.sums.words` says which words a message has.

Rules kept here:
- an update is masked only once;
- units are powers of two and come from exact fractions, so all machines get the same bits;
- the units are large enough for the weighted mean of the members' bounds, so nothing is clipped;
- gradients are in a sum only if every member with an update has them. Otherwise they would be
  hidden among fewer members than the updates are;
- invalid data from another member causes at worst SumFailed;
- no vector is copied, except precise buffers: the work is done in pieces.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Sequence
from fractions import Fraction
from typing import Any

import msgpack
import numpy as np
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers import CipherContext
from numpy.typing import NDArray

from learner.exchange.sums.words import BUFFERS, GRADIENTS, PARAMETERS, PIECE, REMAINDER_BITS, Words
from learner.job.secure_sums import MAX_MEMBERS
from learner.protocol import sums
from learner.protocol.masks import BLOCK_BYTES, mask_streams
from learner.protocol.sums import CHECK_BYTES, Term

# A message or a joint model, [m]: the parameters, the buffers and scalars, and the gradients.
Values = NDArray[np.float32]
Bytes = NDArray[np.uint8]

# The length of the result of `Update.sketch`. It is a prime, so that the rows of a layer do not all
# put the same column into the same sum.
SKETCH = 127
NOT_CANCELLED = "the masks do not cancel: a member has used another group or sent other bytes"


class SumFailed(Exception):
    """This sum cannot be completed. The error's text says why, and quotes no other member."""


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
        exponents = [sums.MIN_EXPONENT] * len(words.scales)
        for run in words.runs:
            if not run.depth:
                exponent = self._exponent(run.values)
                for scale in (run.kind, run.scale):
                    exponents[scale] = max(exponents[scale], exponent)
        section_count = len(words.sections)
        self.exponents = tuple(exponents[:section_count])
        self.tensor_exponents = None if words.tensors is None else tuple(exponents[section_count:])
        self._secret: X25519PrivateKey | None = secret or X25519PrivateKey.generate()
        self.key = self._secret.public_key().public_bytes_raw()

    def term(self, member: str, weight: float = 1.0) -> Term:
        """Return what the other members learn of this update: key, weight and exponents."""
        return Term(member, self.key, weight, self.exponents, self.tensor_exponents)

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
        layout = self._words
        factors = self._factors(group)
        if out is None:
            out = np.empty((members, layout.slice_bytes(members)), np.uint8)
        # Scratch memory for one piece: its values, the input of the cipher, and the mask.
        scaled = np.empty(PIECE, np.float32)
        precise = np.empty(PIECE, np.float64)
        zeros = memoryview(bytes(4 * PIECE))
        mask = np.empty(4 * PIECE + BLOCK_BYTES, np.uint8)
        for number, share in enumerate(out):
            for stretch in layout.stretches(number, members):
                words = share[stretch.place].view(stretch.word)
                scratch = precise if layout.is_precise(stretch) else scaled
                values = self._difference(stretch.values, scratch)
                values *= factors[stretch.scale]
                for _ in range(stretch.depth):
                    values -= np.rint(values)
                    values *= 2.0**REMAINDER_BITS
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
        factors = self._factors(group)
        for run in self._words.runs:
            if run.kind != GRADIENTS or run.has_remainders or run.depth:
                continue
            factor = factors[run.scale]
            for at in range(run.values.start, run.values.stop, PIECE):
                piece = slice(at, min(run.values.stop, at + PIECE))
                own_gradients = self._message[piece]
                # Subtract the gradient as `mask` has rounded it.
                mixed[piece] += own_gradients - np.rint(own_gradients * factor) / factor

    def _factors(self, group: Sequence[Term]) -> list[float]:
        """Return, for each unit, the factor by which this member multiplies its update before
        rounding. It is the member's fraction of the total weight, divided by the unit. So the plain
        sum of all members' words is the weighted mean, in units.
        """
        weight = Fraction(group[self.place_in(group)].weight)
        weight_fraction = float(weight / sum(Fraction(term.weight) for term in group))
        words = self._words
        factors = [weight_fraction / unit for unit in words.units(group)]
        if words.has_gradient_section and not _sums_gradients(group):
            for scale, stretch in enumerate(words.scales):
                if stretch.kind == GRADIENTS:
                    factors[scale] = 0.0
        return factors

    def sketch(self) -> tuple[float, ...]:
        """Return a short fingerprint of the parameters' update, with SKETCH numbers.

        Number i is the sum of the values i, i + SKETCH, i + 2·SKETCH, and so on. Two sketches
        differ about as much as their updates do, relative to their norm.
        `learner.exchange.sums.repeats` compares them.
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
            if term == self.term(term.member, term.weight):
                return number
        raise SumFailed("the group does not have this peer's key and exponents")

    def _difference(self, values: slice, scratch: NDArray[Any]) -> NDArray[Any]:
        """Compute the update at the indices `values`, and return it as a view of `scratch`."""
        out = scratch[: values.stop - values.start]
        np.subtract(self._message[values], self._joint[values], out=out, dtype=out.dtype)
        return out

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
            for exponent in (*term.exponents, *(term.tensor_exponents or ()))
        ):
            raise SumFailed("a member's exponent is out of range")
    if len({len(term.tensor_exponents or ()) for term in group}) > 1:
        raise SumFailed("the members have exponents for different numbers of tensors")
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
    of_tensors = [term.tensor_exponents for term in group if term.tensor_exponents is not None]
    sum_id = hashlib.sha256(msgpack.packb([context, terms, *of_tensors])).digest()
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
    units = words.units(group)
    scratch = np.empty(PIECE, np.float32)
    buffers = words.sections[BUFFERS]
    precise = joint[buffers.values].astype(np.float64) if words.is_precise(buffers) else None
    for number, data in enumerate(slices):
        for stretch in words.stretches(number, len(slices)):
            count = stretch.values.stop - stretch.values.start
            summed = data[stretch.place].view(stretch.word)[:count]
            fraction = 2.0 ** (-REMAINDER_BITS * stretch.depth)  # of the unit
            if precise is not None and words.is_precise(stretch):
                start = stretch.values.start - buffers.values.start
                precise[start : start + count] += summed * (units[BUFFERS] * fraction)
                continue
            mean = scratch[:count]
            mean[:] = summed
            mean *= units[stretch.scale]
            if stretch.depth:  # remainders come after the words of their values
                mean *= fraction
                out[stretch.values] += mean
            else:
                np.add(joint[stretch.values], mean, out=out[stretch.values])
    if precise is not None:
        out[buffers.values] = precise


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
