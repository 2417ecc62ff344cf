"""Computes the hash that identifies a model. It covers the tensors, not the metadata."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence

Pieces = Iterable[bytes | memoryview]


def model_sha256(tensors: Mapping[str, tuple[Sequence[int], Pieces]]) -> str:
    """Hash tensors that are given as {name: (shape, bytes as safetensors stores them)}."""
    digest = hashlib.sha256()
    for name in sorted(tensors):
        shape, pieces = tensors[name]
        digest.update(json.dumps([name, list(shape)]).encode())
        for piece in pieces:
            digest.update(piece)
    return digest.hexdigest()
