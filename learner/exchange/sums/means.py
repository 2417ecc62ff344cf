"""The arithmetic of the API's `average`, which needs only numpy.

The *values* are the bytes of the caller's tensors, and `runs` lists their (type, count) in order.

Without secure aggregation, numbers travel in their own types. The member that owns a slice computes
its mean in float64 and rounds once, so all members get the same bits. With secure aggregation, the
numbers go through `masked_sum` as float32. The integers get their own unit there, so that a large
count does not reduce the precision of the floats.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from numpy.typing import NDArray

from learner.exchange.sums import masked_sum
from learner.exchange.sums.masked_sum import Bytes, SumFailed, Update
from learner.exchange.sums.words import PIECE, Words
from learner.protocol import means
from learner.protocol.channel import Received
from learner.protocol.means import ITEM_BYTES, MAX_INTEGER, DtypeCounts, MeanStepDone
from learner.protocol.messages import Message
from learner.protocol.shared_memory import Pool

# numpy's type for each of the caller's types. numpy has no bfloat16, so it is stored as uint16: the
# upper half of a float32.
FLOATS = {"F64": "<f8", "F32": "<f4", "F16": "<f2", "BF16": "<u2"}
STORED_AS = {
    **FLOATS,
    "I64": "<i8",
    "I32": "<i4",
    "I16": "<i2",
    "I8": "i1",
    "U8": "u1",
    "BOOL": "?",
}
MASKED_INTEGER_BITS = 24  # the bits that float32 holds exactly
# All floats of a masked sum share one unit. A number that is 2**22 times smaller than the largest
# still keeps 8 bits, as many as bfloat16 has. Smaller numbers count as rounded away.
MASKED_RANGE_BITS = 22
NO_PAYLOAD = memoryview(b"")

Answer = tuple[MeanStepDone, memoryview]


def answer(pool: Pool, command: Message, payload: Received) -> Answer:
    """Carry out a command of `learner.protocol.means`. An average sends them in the order of the
    cases below. The reply's payload is memory of the `pool`.
    """
    try:
        match command:
            case means.CheckValues():
                return _check(command, *_parts(payload)), NO_PAYLOAD
            case means.MaskValues():
                return _mask(command, _parts(payload)[0], pool)
            case means.ReduceShares():
                return _reduce(command, payload, pool)
            case means.OpenMean():
                return _open(command, payload, pool)
    except SumFailed as error:
        return MeanStepDone(problem=str(error)), NO_PAYLOAD
    raise TypeError(f"{type(command).__name__} is no step of an average")


def _check(command: means.CheckValues, values: Bytes) -> MeanStepDone:
    """Check that the values can be averaged. With masks, also check that the rounding to integers
    keeps enough of their precision, and return the exponents that bound them.
    """
    invalid = _first_invalid(command.runs, values)
    if invalid is not None or not command.is_masked:
        return MeanStepDone(invalid)
    exponents = _update(command.runs, values).exponents  # of the floats, and of the integers
    if exponents[1] > MASKED_INTEGER_BITS:
        raise SumFailed(f"a masked sum would round integers from 2**{MASKED_INTEGER_BITS} on")
    # Refuse the values if more than half of the nonzero floats would be rounded away.
    min_size = 2.0 ** (exponents[0] - MASKED_RANGE_BITS)
    kept = 0
    nonzero = 0
    for dtype, piece, _ in _floats_first(command.runs):
        if dtype in FLOATS:
            sizes = np.abs(_read(values[piece], dtype), dtype=np.float64)
            kept += int(np.count_nonzero(sizes >= min_size))
            nonzero += int(np.count_nonzero(sizes))
    if 2 * kept < nonzero:
        raise SumFailed(
            f"beside a number near {2.0 ** exponents[0]:.0e}, a masked sum would round most of the"
            " others away"
        )
    return MeanStepDone(exponents=(exponents[0], exponents[1]))


def _mask(command: means.MaskValues, values: Bytes, pool: Pool) -> Answer:
    """Mask the values, and return one share for each member."""
    members = len(command.group)
    update = _update(command.runs, values, X25519PrivateKey.from_private_bytes(command.secret))
    shares = pool.allocate(members * means.slice_bytes(command.runs, members, is_masked=True))
    rows = np.frombuffer(shares, np.uint8).reshape(members, -1)
    update.mask(command.group, command.context, rows)
    return MeanStepDone(), shares


def _reduce(command: means.ReduceShares, payload: Received, pool: Pool) -> Answer:
    """Average the shares for this member's slice, and return that slice. `command.place` is this
    member's index in the group. If a share is invalid, the reply has its member's index instead.
    """
    members = len(command.group)
    size = means.slice_bytes(command.runs, members, is_masked=command.is_masked)
    offset = command.place * size
    # The payload has all of this member's values, and then one share from each other member.
    own, *shares = _parts(payload, further=members - 1, size=size)
    shares.insert(command.place, own[offset : offset + size])
    result = pool.allocate(size)
    out = np.frombuffer(result, np.uint8)
    if command.is_masked:
        masked_sum.add_shares(shares, command.place, _words(command.runs), out)
        return MeanStepDone(), result

    total_weight = math.fsum(term.weight for term in command.group)
    # Clear the padding: the loop does not write it, and the pool's memory may hold an earlier mean.
    out[-means.PADDING_BYTES :] = 0
    factors = [term.weight / total_weight for term in command.group]
    work = np.empty((2, min(PIECE, size)))  # reused for all pieces, because new memory is slow
    for dtype, piece in _pieces(command.runs, offset, size):
        rows = [_read(share[piece], dtype) for share in shares]
        with np.errstate(invalid="ignore", over="ignore"):
            _write(_weighted_sum(rows, factors, work), out[piece], dtype)
        # A member's NaN or infinity shows in the mean, even with the weight 0. So to save time, the
        # rows are searched only if the mean is invalid. Two types are always searched, because the
        # mean can hide an I64 that is too large, and `_write` may round a bfloat16 NaN to 0.
        if dtype in ("I64", "BF16") or not _is_valid(_read(out[piece], dtype)).all():
            for place, numbers in enumerate(rows):
                if not _is_valid(numbers).all():
                    return MeanStepDone(invalid=place), NO_PAYLOAD
    return MeanStepDone(), result


def _weighted_sum(
    rows: Sequence[NDArray[Any]], factors: Sequence[float], work: NDArray[np.float64]
) -> NDArray[np.float64]:
    """Compute the weighted sum of `rows` in the scratch array `work`, and return a view of it.
    `work` has two rows, each at least as long as the given rows.
    """
    total: NDArray[np.float64] = work[0, : len(rows[0])]
    weighted = work[1, : len(total)]
    total[:] = 0
    for numbers, factor in zip(rows, factors, strict=True):
        weighted[:] = numbers
        weighted *= factor
        total += weighted
    return total


def _open(command: means.OpenMean, payload: Received, pool: Pool) -> Answer:
    """Check all slices. With masks, also convert them back to the caller's types."""
    runs = command.runs
    members = len(command.group)
    size = means.slice_bytes(runs, members, is_masked=command.is_masked)
    slices = _parts(payload, further=members - 1, size=size)
    if not command.is_masked:
        for place, data in enumerate(slices):
            if _first_invalid(runs, data, place * size) is not None:
                return MeanStepDone(invalid=place), NO_PAYLOAD
        return MeanStepDone(), NO_PAYLOAD

    words = _words(runs)
    # The values were masked as an update of a model of zeros, so the mean is added to zeros.
    mean = np.zeros(words.values, np.float32)
    masked_sum.add_mean(mean, slices, command.group, words, mean)
    result = pool.allocate(means.values_bytes(runs))
    out = np.frombuffer(result, np.uint8)
    for dtype, piece, positions in _floats_first(runs):
        _write(mean[positions].astype(np.float64), out[piece], dtype)
    return MeanStepDone(), result


def _parts(payload: Received, *, further: int = 0, size: int = 0) -> Sequence[Bytes]:
    """Return a payload's first part, and its `further` parts of `size` bytes each."""
    if isinstance(payload, tuple):
        return [np.frombuffer(part, np.uint8) for part in payload]
    joined = np.frombuffer(payload, np.uint8)  # small parts arrive as one
    # The further parts are the last `further` · `size` bytes, and the first part is the rest.
    return np.split(joined, [len(joined) - left * size for left in range(further, 0, -1)])


# Numbers of several types.


def _pieces(runs: DtypeCounts, offset: int, size: int) -> Iterator[tuple[str, slice]]:
    """Cut the bytes from `offset` to `offset + size` of the values into pieces of one type each.
    Yield each piece's type and its range of bytes, counted from `offset`.
    """
    start = -offset
    for dtype, count in runs:
        stop = start + count * ITEM_BYTES[dtype]
        step = PIECE * ITEM_BYTES[dtype]
        for at in range(max(start, 0), min(stop, size), step):
            yield dtype, slice(at, min(at + step, stop, size))
        start = stop


def _read(data: Bytes, dtype: str) -> NDArray[Any]:
    """Return bytes as numbers of the type `dtype`. bfloat16 is converted to float32."""
    numbers = data.view(STORED_AS[dtype])
    if dtype == "BF16":
        return (numbers.astype(np.uint32) << 16).view(np.float32)
    return numbers


def _write(numbers: NDArray[np.float64], out: Bytes, dtype: str) -> None:
    """Round numbers to the nearest value of a type, with ties to even, and store them in `out`."""
    stored = out.view(STORED_AS[dtype])
    if dtype == "BF16":
        bits = numbers.astype(np.float32).view(np.uint32)
        # Keep the upper 16 bits. Adding just under half of the last kept bit rounds to nearest;
        # adding 1 more if that bit is odd sends ties to even.
        stored[:] = (bits + 0x7FFF + ((bits >> 16) & 1)) >> 16
    elif dtype in FLOATS:
        stored[:] = numbers
    elif dtype == "BOOL":
        stored[:] = numbers > 0.5
    else:
        limits = np.iinfo(stored.dtype)  # the rounding of a masked sum may exceed these limits
        stored[:] = np.rint(numbers).clip(limits.min, limits.max)


def _is_valid(numbers: NDArray[Any]) -> NDArray[np.bool_]:
    """Return which numbers can be averaged: finite floats, and integers up to ±MAX_INTEGER."""
    if numbers.dtype == np.int64:
        return (numbers >= -MAX_INTEGER) & (numbers <= MAX_INTEGER)
    is_finite: NDArray[np.bool_] = np.isfinite(numbers)
    return is_finite


def _first_invalid(runs: DtypeCounts, data: Bytes, offset: int = 0) -> int | None:
    """Return the byte offset in `data` of the first number that cannot be averaged, or None. `data`
    begins at `offset` of the values.
    """
    for dtype, piece in _pieces(runs, offset, len(data)):
        is_valid = _is_valid(_read(data[piece], dtype))
        if not is_valid.all():
            return int(piece.start + ITEM_BYTES[dtype] * is_valid.argmin())
    return None


# The values as the message of a masked sum.


def _words(runs: DtypeCounts) -> Words:
    """Return the layout of the values in a masked sum. The floats take the place of a model's
    parameters, and the integers that of its buffers (`exact`).
    """
    integers = sum(count for dtype, count in runs if dtype not in FLOATS)
    return Words(values=sum(count for _, count in runs), exact=integers)


def _floats_first(runs: DtypeCounts) -> Iterator[tuple[str, slice, slice]]:
    """Yield each piece's type, its bytes in the values, and its indices in a masked message."""
    pieces = _pieces(runs, 0, means.values_bytes(runs))
    position = 0
    for dtype, piece in sorted(pieces, key=lambda typed: typed[0] not in FLOATS):
        count = (piece.stop - piece.start) // ITEM_BYTES[dtype]
        yield dtype, piece, slice(position, position + count)
        position += count


def _update(runs: DtypeCounts, values: Bytes, secret: X25519PrivateKey | None = None) -> Update:
    """Return the values as an update of a model of zeros. Raises SumFailed."""
    words = _words(runs)
    message = np.empty(words.values, np.float32)
    with np.errstate(over="ignore"):  # Update refuses what has become infinite
        for dtype, piece, positions in _floats_first(runs):
            message[positions] = _read(values[piece], dtype)
    return Update(message, np.broadcast_to(np.float32(0), message.shape), words, secret)
