"""Makes a digest of an owner's records safe to store apart from them, as in a backup."""

from __future__ import annotations

import hashlib


def one_way(digest: str) -> str:
    """Hash a digest with SHA-256. The digest is a sum over the records, so the difference of two
    digests could reveal the hash of one record."""
    return hashlib.sha256(digest.encode()).hexdigest()[:16]
