"""Fast 64-bit digests of many records at once. They are not cryptographic.

Rules kept here:
- these functions never change, because runs store the digests. Also, version 3 of the preparation
  chooses the held-out records by their digests, so other digests would give another test set;
- the numbers in a record are hashed as float32, so that the record has the same digest in every
  file format. Only `of_numbers`, which also hashes ids, keeps all digits of a float64.

Each 32-bit half of a row's digest is a sum of the numbers' bits times random factors (Lemire and
Kaser, "Strongly universal string hashing is fast", 2014), mixed as in SplitMix64.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy

from gossipd.inputs.columns import NONE, NUMBER, is_missing

Digests = numpy.ndarray[Any, numpy.dtype[numpy.uint64]]
Mask = numpy.ndarray[Any, numpy.dtype[numpy.bool_]]
Numbers = numpy.ndarray[Any, numpy.dtype[numpy.int64]]

HALF = numpy.uint64(32)  # the bits in half a digest
LOW_HALF = numpy.uint64(2**32 - 1)
EXACT_DIGITS = 15  # the decimal digits that a float64 holds exactly
BLOCK = 1 << 15  # numbers that are worked on at once: they stay in the processor's cache


def mixed(values: Any, salt: int = 0) -> Digests:
    """Hash whole numbers with SplitMix64. Different numbers get different digests. Another `salt`
    gives other digests for the same numbers.
    """
    hashes = numpy.array(values).astype(numpy.uint64, copy=False)
    # The constants and shifts are those of SplitMix64. All arithmetic wraps around at 2**64.
    step = numpy.uint64((salt + 1) * 0x9E3779B97F4A7C15 % 2**64)
    for begin in range(0, len(hashes), BLOCK):
        block = hashes[begin : begin + BLOCK]
        block += step
        for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB)):
            block ^= block >> numpy.uint64(shift)
            block *= numpy.uint64(factor)
        block ^= block >> numpy.uint64(31)
    return hashes


def of_bytes(items: Iterable[bytes]) -> Digests:
    joined = b"".join(hashlib.blake2b(item, digest_size=8).digest() for item in items)
    return numpy.frombuffer(joined, "<u8").astype(numpy.uint64)


def of_texts(texts: Iterable[str]) -> Digests:
    return of_bytes(text.encode(errors="replace") for text in texts)


def of_numbers(values: Any) -> Digests:
    """Return a digest of each number, from all the bits of its float64."""
    # Adding 0.0 turns -0.0 into 0.0, which has other bits.
    return mixed((numpy.asarray(values, numpy.float64) + 0.0).view(numpy.uint64))


def of_ids(texts: Sequence[str]) -> tuple[Digests, Mask]:
    """Return a digest of each id, and the mask of the ids that are neither missing nor "none". Case
    is ignored, and "007" equals 7, because a spreadsheet may save it that way.
    """
    words = [text.strip().casefold() for text in texts]
    # An id with more digits than a float64 holds is hashed as text, so that no digit is lost.
    is_number = numpy.array(
        [len(word) <= EXACT_DIGITS and NUMBER.fullmatch(word) is not None for word in words], bool
    )
    id_digests = of_texts(words)
    id_digests[is_number] = of_numbers(
        [float(words[place]) for place in numpy.flatnonzero(is_number)]
    )
    return id_digests, numpy.array([not is_missing(word) and word != NONE for word in words], bool)


def of_rows(rows: Any) -> Digests:
    """Return the digest of each record in an array [n, …]."""
    if not len(rows):
        return numpy.empty(0, numpy.uint64)
    rows = rows.reshape(len(rows), -1)
    width = rows.shape[1]
    # Each column has its own pseudo-random factor. The factor is odd, so that different values give
    # different products modulo 2**64.
    factors = mixed(numpy.arange(width)) | numpy.uint64(1)
    sums = numpy.zeros((2, len(rows)), numpy.uint64)
    rows_per_block = max(1, BLOCK // width)
    for begin in range(0, len(rows), rows_per_block):
        bits = _bits(rows[begin : begin + rows_per_block])
        for half in (0, 1):
            sums[half, begin : begin + rows_per_block] = bits[:, half::2] @ factors[half::2]
    return joined(mixed(sums[0]), mixed(sums[1]))


def of_columns(columns: Mapping[str, Any]) -> Digests:
    """Return the digest of each row of a table. `columns` maps a column's name to its numbers, [n].

    This works like `of_rows`, but a column's factor comes from its name, and the names are sorted.
    So the order of the columns in the file does not matter.
    """
    names = sorted(columns)
    count = len(columns[names[0]])
    factors = of_texts(names) | numpy.uint64(1)
    row_digests = numpy.empty(count, numpy.uint64)
    for begin in range(0, count, BLOCK):
        sums = numpy.zeros((2, min(BLOCK, count - begin)), numpy.uint64)
        for place, name in enumerate(names):
            bits = _bits(columns[name][begin : begin + BLOCK])
            bits *= factors[place]
            sums[place % 2] += bits
        row_digests[begin : begin + BLOCK] = joined(mixed(sums[0]), mixed(sums[1]))
    return row_digests


def joined(first: Digests, second: Digests) -> Digests:
    """Join the low 32 bits of `first` and of `second`, as the high and the low half."""
    return (first << HALF) | (second & LOW_HALF)


def halves(digests: Digests) -> tuple[Digests, Digests]:
    return digests >> HALF, digests & LOW_HALF


def total(digests: Digests) -> str:
    """Combine digests into one that does not depend on their order: the sum of their hashes."""
    blocks = (digests[begin : begin + BLOCK] for begin in range(0, len(digests), BLOCK))
    return f"{sum(int(mixed(block, salt=1).sum()) for block in blocks) % 2**64:016x}"


def among(digests: Digests, known: Digests) -> Mask:
    """Return the mask of the digests in `known`. Sorting both first makes the search faster."""
    is_known = numpy.zeros(len(digests), numpy.bool_)
    if len(known):
        order = numpy.argsort(digests)
        known = numpy.sort(known)
        wanted = digests[order]
        is_known[order] = (
            known[numpy.searchsorted(known, wanted).clip(max=len(known) - 1)] == wanted
        )
    return is_known


def numbered(digests: Digests) -> Digests:
    """Make equal digests different, so that duplicate records can be told apart.

    Each digest is hashed with the number of equal digests before it. For the digests [a, b, a, a],
    these numbers are [0, 0, 1, 2].
    """
    earlier_copies = numpy.zeros(len(digests), numpy.uint64)
    if not are_different(digests):
        order = numpy.argsort(digests, kind="stable")
        places = numpy.arange(len(digests))
        ordered = digests[order]
        # After sorting, equal digests are adjacent. Find for each digest the index of the first
        # digest that equals it: keep the indices at which the digest changes, and carry them
        # forward. The distance from that index is the digest's number of earlier copies.
        first_equal = numpy.maximum.accumulate(places * (ordered != numpy.roll(ordered, 1)))
        earlier_copies[order] = places - first_equal
    return mixed(mixed(digests) + earlier_copies)


def different(digests: Any) -> Any:
    """Return the distinct digests, sorted. For millions, `numpy.unique` is twenty times slower."""
    ordered = numpy.sort(digests)
    return numpy.concatenate([ordered[:1], ordered[1:][ordered[1:] != ordered[:-1]]])


def are_different(digests: Digests) -> bool:
    ordered = numpy.sort(digests)
    return not (ordered[1:] == ordered[:-1]).any()


def _bits(values: Any) -> Digests:
    """Return the float32 bit pattern of each value, as uint64. Equal numbers get equal bits."""
    with numpy.errstate(over="ignore"):
        numbers = values.astype(numpy.float32)
    numbers += 0.0  # -0.0 becomes 0.0
    numbers[numpy.isnan(numbers)] = numpy.nan  # NaN has many bit patterns
    bits: Digests = numbers.view(numpy.uint32).astype(numpy.uint64)
    return bits
