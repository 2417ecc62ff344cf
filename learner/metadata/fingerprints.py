"""Makes a digest of all records safe to store where the records may not be, as in a backup."""

from __future__ import annotations

import hashlib


def one_way(digest: str) -> str:
    """Hash a digest. It is a sum over the records, so two of them can give one record's hash."""
    return hashlib.sha256(digest.encode()).hexdigest()[:16]
