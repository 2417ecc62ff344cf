"""Derives the random masks of secure aggregation, without numpy.

Each pair of members agrees on a secret by X25519, and derives a stream of random bytes from it:
their mask. One of the two adds the mask to its values, and the other subtracts it. So all masks
cancel in the sum over all members. This serves for updates (`learner.exchange.sums`) and for a
study's totals (`gossipd_study.totals`).
"""

from __future__ import annotations

from collections.abc import Sequence

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

# The block size of AES. `update_into` may need a buffer that is one block longer than its input.
BLOCK_BYTES = 16


def mask_streams(
    secret: X25519PrivateKey, keys: Sequence[bytes], own: int, name: bytes
) -> list[tuple[bool, CipherContext]]:
    """Return a pair for each other member: whether this member adds their common mask, and the
    stream that generates the mask.

    `own` is this member's index in the public `keys`. `name` identifies the sum. A `secret` must
    never mask different values under the same `name`.

    Raises ValueError for an invalid key, including a point of small order, whose shared secret is
    public (RFC 7748, 6.1).
    """
    streams: list[tuple[bool, CipherContext]] = []
    for number, public in enumerate(keys):
        if number == own:
            continue
        shared = secret.exchange(X25519PublicKey.from_public_bytes(public))
        # Two members could present different encodings of the same public key, which give the same
        # secret. So the pair's indices also go into the derived key.
        info = b"gossipd masked sum" + name + bytes(sorted((own, number)))
        key = HKDF(SHA256(), length=32, salt=None, info=info).derive(shared)
        # Each key makes one stream only, so its counter may begin at zero.
        cipher = Cipher(algorithms.AES256(key), modes.CTR(bytes(BLOCK_BYTES)))
        streams.append((own < number, cipher.encryptor()))
    return streams
