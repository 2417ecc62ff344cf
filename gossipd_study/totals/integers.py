"""Mask and add vectors of little-endian int64, modulo 2**64. No I/O.

As in a secure sum, terms are cut into one share for each site, and each share ends with a zero
that shows whether the masks have cancelled. The daemon does this itself, so that a script's totals
need no learner, and a job's code never sees a key. It has no numpy: a piece of a vector is one
Python integer, whose words are added at once (Warren, Hacker's Delight, 2-18).
"""

from __future__ import annotations

from collections.abc import Sequence

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from gossipd.messages import Message, Remedy
from learner.protocol.masks import mask_streams
from learner.protocol.shared_memory import Payload

WORD = 8  # bytes
PIECE = 1 << 16  # bytes; other threads run between two pieces
HIGH = int.from_bytes((bytes(WORD - 1) + b"\x80") * (PIECE // WORD), "little")
LOW = HIGH ^ ((1 << 8 * PIECE) - 1)


REPEAT = Remedy("begin anew: gossipctl job repeat", page="ask the founder to repeat the study")
SAME_PROGRAM = Remedy(
    f"run the same program at all sites, and {REPEAT.terminal}",
    page=f"run the same program at all sites, and {REPEAT.page}",
)


class TotalFailed(Exception):
    """A total cannot be computed. The message says why, and after a semicolon what to do."""


def check_range(terms: bytes, sites: int) -> None:
    """Raises TotalFailed if the total of such terms could overflow."""
    values = memoryview(terms).cast("q")
    largest = (2**63 - 1) // sites
    if max(values, default=0) > largest or min(values, default=0) < -largest:
        raise TotalFailed(
            Message(
                f"a term is beyond ±{largest:.3g}, so the total of {sites} sites could overflow",
                "take a larger unit",
            )
        )


def shares_of(
    terms: bytes, secret: X25519PrivateKey, keys: Sequence[bytes], own: int, name: bytes
) -> list[bytes]:
    """One share for each site, masked if there are more than two. Raises TotalFailed."""
    size = WORD * -(-len(terms) // (WORD * len(keys)))
    shares = [terms[n * size : (n + 1) * size].ljust(size + WORD, b"\0") for n in range(len(keys))]
    try:
        streams = mask_streams(secret, keys, own, name) if len(keys) > 2 else []
    except ValueError:
        raise TotalFailed(Message("a site's key is invalid", REPEAT)) from None
    zeros = bytes(size + WORD)
    return [
        add(
            [share, *(stream.update(zeros) for adds, stream in streams if adds)],
            [stream.update(zeros) for adds, stream in streams if not adds],
        )
        for share in shares
    ]


def add(vectors: Sequence[Payload], subtracted: Sequence[Payload] = ()) -> bytes:
    """Add int64 vectors of equal length, and subtract others, modulo 2**64."""
    pieces = []
    size = len(vectors[0])
    for at in range(0, size, PIECE):
        total = 0
        for vector in vectors:
            words = int.from_bytes(vector[at : at + PIECE], "little")
            total = ((total & LOW) + (words & LOW)) ^ ((total ^ words) & HIGH)
        for vector in subtracted:
            words = int.from_bytes(vector[at : at + PIECE], "little")
            total = ((total | HIGH) - (words & LOW)) ^ ((total ^ words) & HIGH) ^ HIGH
        pieces.append(total.to_bytes(min(PIECE, size - at), "little"))
    return b"".join(pieces)


def cut(slices: bytes, sites: int) -> list[bytes]:
    """Cut the concatenated slices into one for each site."""
    size = len(slices) // sites
    return [slices[at : at + size] for at in range(0, len(slices), size)]


def total_in(slices: bytes, sites: int, size_bytes: int) -> bytes:
    """Return the total that the concatenated slices hold. Raises TotalFailed."""
    parts = cut(slices, sites)
    if any(any(part[-WORD:]) for part in parts):
        raise TotalFailed(Message("the sites' masks do not cancel", REPEAT))
    return b"".join(part[:-WORD] for part in parts)[:size_bytes]
