"""Lets one member find out whether its values equal another's, without either revealing them.

A plain hash gives a value with few possibilities away, because anybody can try them all. So each
side maps its value to a point of Curve25519, and multiplies that by a secret key of its own. This
is the private matching of Meadows (IEEE S&P 1986), on X25519:

    the answering member publishes    a·H(x)
    the asking member publishes       b·H(y)
    the answering member publishes    a short hash of a·b·H(y)

The asking member computes b·a·H(x), which has that hash if x equals y. The answering member learns
nothing, and nor does anybody else.

Rules kept here:
- each value has a label, and each label has its own key. So one question tests one guess of each
  value, and nobody can test a guess without a new answer;
- H gives only points on the curve. Whether a point lies on the curve or on its twist survives the
  multiplication, and would reveal one bit of the hash.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import itertools
import secrets

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

# The curve v² = u³ + A·u² + u, modulo PRIME (RFC 7748, 4.1).
PRIME = 2**255 - 19
A = 486662
TAG_DIGITS = 8


class Blinder:
    """One member's secret keys. They are in no file, and in no message."""

    def __init__(self) -> None:
        self._secret = secrets.token_bytes(32)

    def blind(self, label: str, value: str) -> str:
        """Return the point that stands for a value in public, in Base64."""
        return base64.b64encode(self._multiply(label, _to_point(f"{label}\n{value}"))).decode()

    def tag(self, label: str, point: str) -> str:
        """Apply this member's key to another's result of `blind`. Both get the same tag from each
        other's points if their values are equal. Returns '' for a malformed point.
        """
        try:
            product = self._multiply(label, base64.b64decode(point, validate=True))
        except ValueError:
            return ""
        return hashlib.sha256(product).hexdigest()[:TAG_DIGITS]

    def _multiply(self, label: str, point: bytes) -> bytes:
        key = X25519PrivateKey.from_private_bytes(
            hmac.digest(self._secret, label.encode(), "sha256")
        )
        return key.exchange(X25519PublicKey.from_public_bytes(point))


def _to_point(text: str) -> bytes:
    """Hash a text to the u-coordinate of a point on the curve. Half of all tries succeed."""
    for attempt in itertools.count():
        u = int.from_bytes(hashlib.sha512(f"{attempt}\n{text}".encode()).digest()) % PRIME
        is_square = pow(u**3 + A * u**2 + u, (PRIME - 1) // 2, PRIME) == 1  # Euler's criterion
        if is_square:
            break
    return u.to_bytes(32, "little")
