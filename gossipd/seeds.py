"""Derives reproducible random generators from the job's seed, a part's index and a purpose.

Rules kept here:
- a generator's seed is a BLAKE2b digest of the three values, so it is equal on every machine and in
  every process. `hash()` would differ between processes, and seed + part would give one peer the
  numbers that its neighbour has with the next seed;
- random numbers that must be equal at all peers, such as the initial weights and the partition of
  the data, use the part `SHARED`;
- each purpose has its own generator, so that an extra draw for one purpose does not change the
  numbers of another.
"""

from __future__ import annotations

import hashlib

import torch

SHARED = -1


def integer(seed: int, peer_part: int, purpose: str) -> int:
    """A number in [0, 2**63) that (seed, peer_part, purpose) determines."""
    words = f"gossipd\0{seed}\0{peer_part}\0{purpose}".encode()
    return int.from_bytes(hashlib.blake2b(words, digest_size=8).digest(), "big") >> 1


def generator(seed: int, peer_part: int, purpose: str) -> torch.Generator:
    """Return a new CPU generator whose numbers (seed, peer_part, purpose) determine."""
    return torch.Generator().manual_seed(integer(seed, peer_part, purpose))
