"""Derives the random masks of secure aggregation, for model updates and a study's totals. No numpy.

Each pair of members derives a stream of random bytes from X25519. One adds it to its terms and the
other subtracts it, so the masks cancel in the sum of all members.
"""

from __future__ import annotations

from collections.abc import Sequence

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

BLOCK_BYTES = 16  # of AES: `update_into` may ask for a buffer that is one block longer


def mask_streams(
    secret: X25519PrivateKey, keys: Sequence[bytes], own: int, name: bytes
) -> list[tuple[bool, CipherContext]]:
    """Return a pair for each other member: whether this member adds their common mask, and the
    stream that generates it.

    A secret must never mask different terms under one `name`. Raises ValueError for an invalid key,
    including a point of small order, whose shared secret is public (RFC 7748, 6.1).
    """
    streams: list[tuple[bool, CipherContext]] = []
    for number, public in enumerate(keys):
        if number == own:
            continue
        shared = secret.exchange(X25519PublicKey.from_public_bytes(public))
        # Two encodings of one point give one secret, so the pair's places are part of the key.
        info = b"gossipd masked sum" + name + bytes(sorted((own, number)))
        key = HKDF(SHA256(), length=32, salt=None, info=info).derive(shared)
        # Each key makes one stream only, so its counter may begin at zero.
        cipher = Cipher(algorithms.AES256(key), modes.CTR(bytes(BLOCK_BYTES)))
        streams.append((own < number, cipher.encryptor()))
    return streams
