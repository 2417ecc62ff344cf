"""Computes the hash that identifies a model. It covers the tensors, not the metadata.

Members publish this hash, and know the tensors that they share. So they could guess a small tensor
that a script does not share, such as its class counts. The hash leaves those out, and an export
names them under the key UNHASHED of its metadata, as a JSON list.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence

UNHASHED = "gossipd.unhashed"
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
