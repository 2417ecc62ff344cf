"""Commands that average any tensors over a sum group, for the API's `average`. They need no model.

The method is a reduce-scatter of shares, followed by an all-gather of slices. The commands come in
this order: CheckValues, MaskValues (only with secure aggregation), ReduceShares, OpenMean. Each is
answered by MeanStepDone. The learner keeps nothing between them, so several averages can use one
process.

The *values* are the caller's tensors concatenated, widest type first, and then PADDING_BYTES zeros.
So a cut at a multiple of 8 bytes divides no number, and unmasked shares are views of the values.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from learner.job.secure_sums import MAX_MEMBERS
from learner.protocol import sums
from learner.protocol.shared_memory import SHARED_BYTES, Payload
from learner.protocol.sums import Term

# The types that can be averaged, by their names in safetensors.
ITEM_BYTES = {
    "F64": 8,
    "I64": 8,
    "F32": 4,
    "I32": 4,
    "F16": 2,
    "BF16": 2,
    "I16": 2,
    "I8": 1,
    "U8": 1,
    "BOOL": 1,
}
PADDING_BYTES = 8 * MAX_MEMBERS  # so that the last share is as long as the others
MAX_INTEGER = 2**53  # float64 has all integers up to this one
# A little-endian float's last byte has its sign (0x80), and the highest bits of its exponent. For
# each type, these are the bits of that byte which are set in every NaN and infinity.
EXPONENT_BITS = {"F64": 0x7F, "F32": 0x7F, "BF16": 0x7F, "F16": 0x7C}

# The types of the values, as in run-length encoding: `runs` of (type, number of items).
# (("F32", 3), ("I64", 1)) means three floats and then one integer.
DtypeCounts = tuple[tuple[str, int], ...]


def values_bytes(runs: DtypeCounts) -> int:
    """Return the bytes of the values, without their padding."""
    return sum(ITEM_BYTES[dtype] * count for dtype, count in runs)


def slice_bytes(runs: DtypeCounts, members: int, *, is_masked: bool) -> int:
    """Return the bytes of each share and each slice. A masked number has four bytes."""
    if is_masked:
        return sums.slice_bytes(4 * sum(count for _, count in runs), members)
    # Divide by the number of members, and round up to a multiple of 8 bytes.
    return 8 * -(-values_bytes(runs) // (8 * members))


@dataclass(frozen=True, slots=True)
class CheckValues:
    """Check that the payload's floats are finite, and that no integer exceeds ±MAX_INTEGER. The
    reply's `invalid` is the offset of a bad number."""

    runs: DtypeCounts
    is_masked: bool


@dataclass(frozen=True, slots=True)
class MaskValues:
    """Mask the values in the payload with an X25519 `secret`, which the daemon uses only once. The
    reply's payload has a share for each member."""

    runs: DtypeCounts
    group: tuple[Term, ...]  # all members, with their public keys and weights
    secret: bytes
    context: bytes  # identifies this sum; the masks depend on it


@dataclass(frozen=True, slots=True)
class ReduceShares:
    """Compute this peer's slice.

    Payload: this peer's values (or all its masked shares), and then one share from each other
    member. The reply's `invalid` is the index of a member whose share is bad.
    """

    runs: DtypeCounts
    group: tuple[Term, ...]
    is_masked: bool
    place: int  # this peer's index in the group


@dataclass(frozen=True, slots=True)
class OpenMean:
    """Check the slices of all members. The reply's `invalid` is the index of a bad slice.

    With masks, the reply's payload is the mean. Without masks, the slices are the mean already.
    """

    runs: DtypeCounts
    group: tuple[Term, ...]
    is_masked: bool


@dataclass(frozen=True, slots=True)
class MeanStepDone:
    """The reply to each command of this module."""

    invalid: int | None = None  # where the data are bad (see each command); None if all are valid
    problem: str = ""  # why a masked sum cannot be completed; '' if it can
    # The answer to CheckValues with masks: all floats are below 2**exponents[0] in magnitude, and
    # all integers are below 2**exponents[1].
    exponents: tuple[int, int] = (0, 0)


MeanCommand = CheckValues | MaskValues | ReduceShares | OpenMean


def passes_plainly(command: MeanCommand, payload: Sequence[Payload]) -> bool:
    """Return whether the command only checks a small payload, whose values are clearly valid.

    The daemon can then skip the learner. This test needs no numpy, and takes microseconds. It
    cannot tell very large floats from infinity, so it leaves those to the learner.
    """
    if not isinstance(command, CheckValues | OpenMean) or command.is_masked:
        return False
    if sum(map(len, payload)) >= SHARED_BYTES:
        return False
    values = b"".join(payload)
    start = 0
    for dtype, count in command.runs:
        width = ITEM_BYTES[dtype]
        run = values[start : start + width * count]
        start += width * count
        if dtype in EXPONENT_BITS:
            last_bytes = run[width - 1 :: width]
            # The last bytes that a NaN or an infinity can have, without the sign.
            suspects = range(EXPONENT_BITS[dtype], 0x80)
            if any(byte in last_bytes or byte | 0x80 in last_bytes for byte in suspects):
                return False
        elif dtype == "I64" and max(map(abs, memoryview(run).cast("q")), default=0) > MAX_INTEGER:
            return False
    return True
