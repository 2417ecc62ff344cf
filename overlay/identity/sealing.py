"""Encrypts a small secret for one member (HPKE, RFC 9180), so that others can forward it unread.

A member has only an Ed25519 key, which can sign but not encrypt. So an X25519 key is derived from
it. The private key is derived as in RFC 8032 (section 5.1.5). The public key follows from the map
between the two forms of the curve (RFC 7748, section 4.1).
"""

from __future__ import annotations

import hashlib

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hpke import AEAD, KDF, KEM, Suite

SUITE = Suite(KEM.X25519, KDF.HKDF_SHA256, AEAD.CHACHA20_POLY1305)
PRIME = 2**255 - 19
HALF = 32  # the bytes of an X25519 key, which is half of a SHA-512


class NotForThisKey(ValueError):
    """Something that was encrypted for another member or network, or that was altered."""


def seal_for(public_key: bytes, secret: bytes, *, purpose: str) -> bytes:
    """Encrypt `secret` for the holder of an Ed25519 key. `unseal` needs the same `purpose`."""
    # An Ed25519 public key is a point's coordinate y, with the sign of x in its highest bit.
    y = int.from_bytes(public_key, "little") & (2**255 - 1)
    # Map the Edwards coordinate y to the Montgomery coordinate u = (1 + y) / (1 − y).
    u = (1 + y) * pow(1 - y, -1, PRIME) % PRIME
    receiver = X25519PublicKey.from_public_bytes(u.to_bytes(HALF, "little"))
    return SUITE.encrypt(secret, receiver, purpose.encode())


def unseal(key: Ed25519PrivateKey, sealed: bytes, *, purpose: str) -> bytes:
    """Decrypt a result of `seal_for` with the receiver's private key. Raises NotForThisKey."""
    scalar = hashlib.sha512(key.private_bytes_raw()).digest()[:HALF]
    receiver = X25519PrivateKey.from_private_bytes(scalar)
    try:
        return SUITE.decrypt(sealed, receiver, purpose.encode())
    except (InvalidTag, ValueError):
        raise NotForThisKey("not encrypted for this key and purpose") from None
