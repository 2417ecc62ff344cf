"""Computes the hash that identifies a model. It covers the tensors, not the metadata."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence

Pieces = Iterable[bytes | memoryview]


def model_sha256(tensors: Mapping[str, tuple[Sequence[int], Pieces]]) -> str:
    """SHA-256 of tensors with their shapes and bytes: in the order of their names, the JSON
    `["name", [shape]]` of each, and its values as safetensors stores them."""
    digest = hashlib.sha256()
    for name in sorted(tensors):
        shape, pieces = tensors[name]
        digest.update(json.dumps([name, list(shape)]).encode())
        for piece in pieces:
            digest.update(piece)
    return digest.hexdigest()
