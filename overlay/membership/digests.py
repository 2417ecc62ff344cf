"""The digests by which two peers compare their member tables: 64 bits per bucket and per table.

A digest is the exclusive or of one hash for each live member and each revocation, so it does not
depend on their order.

Digests detect differences between honest peers. They are not collision-resistant: an attacker can
find entries whose hashes cancel out.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Sequence

from overlay.wire.messages import BUCKETS
from overlay.wire.revocation import Revocation

_BASE32_VALUES = {letter: value for value, letter in enumerate("abcdefghijklmnopqrstuvwxyz234567")}


class Digests:
    """The digests of all live members with their incarnations, and of all revoked members."""

    def __init__(self, buckets: Sequence[int] = (0,) * BUCKETS, whole: int = 0) -> None:
        self._buckets = list(buckets)
        self.whole = whole

    def fork(self) -> Digests:
        """An independent copy."""
        return Digests(self._buckets, self.whole)

    @property
    def buckets(self) -> tuple[int, ...]:
        """The digest of each bucket."""
        return tuple(self._buckets)

    def toggle(self, peer: str, incarnation: int) -> None:
        """Add a live member, or remove it. XOR makes both the same operation."""
        bucket, fingerprint = _fingerprint(peer, incarnation)
        self._buckets[bucket] ^= fingerprint
        self.whole ^= fingerprint

    def toggle_revocation(self, revocation: Revocation) -> None:
        """Add or remove a revocation."""
        peer = revocation.peer_id
        fingerprint = _hash(f"revoked/{peer}/{revocation.successor}/{revocation.end}")
        self._buckets[bucket_of(peer)] ^= fingerprint
        self.whole ^= fingerprint


def bucket_of(peer: str) -> int:
    """The bucket that contains this peer: six bits from the first two letters of its id."""
    return 2 * _BASE32_VALUES[peer[0]] + _BASE32_VALUES[peer[1]] % 2


@functools.lru_cache(maxsize=2**15)
def _fingerprint(peer: str, incarnation: int) -> tuple[int, int]:
    return bucket_of(peer), _hash(f"{peer}/{incarnation}")


def _hash(text: str) -> int:
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest())
