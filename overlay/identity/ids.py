"""Peer ids and network ids, and their written form for people.

An id is the SHA-256 of an Ed25519 public key in lower-case base32: 52 characters, no padding. A
peer's id comes from the peer's own key, and a network's id from the key of its authority. A peer
proves its id with its key when it opens a link. Its name, in contrast, is only a label.

For people, an id is written in groups of six with two check digits (ISO/IEC 7064, MOD 1271-36),
which detect typing errors. A network without TLS has random ids, which cannot be proved.
"""

from __future__ import annotations

import base64
import hashlib
import re
import secrets

SIGNATURE_BYTES = 64  # Ed25519, RFC 8032
# The most certificates in a chain: the member's and its issuer's.
MAX_CHAIN = 2
ID_PATTERN = re.compile(r"[a-z2-7]{52}")
_LETTERS = "0123456789abcdefghijklmnopqrstuvwxyz"
_GROUP = 6


def new_id() -> str:
    """Return an id of 256 random bits, which belongs to no key."""
    return _base32(secrets.token_bytes(32))


def id_of_key(public_key: bytes) -> str:
    """Return the id of a raw Ed25519 public key (32 bytes)."""
    return _base32(hashlib.sha256(public_key).digest())


def is_id(text: str) -> bool:
    """Whether `text` has the form of an id."""
    return bool(ID_PATTERN.fullmatch(text))


def short(identity: str) -> str:
    """The first eight characters, for people."""
    return identity[:8]


def spelled(identity: str) -> str:
    """Format an id for people to copy: in groups, with its check digits."""
    whole = identity + _check_digits(identity)
    return "-".join(whole[start : start + _GROUP] for start in range(0, len(whole), _GROUP))


class Mistyped(ValueError):
    """A text has the form of an id, but its check digits do not fit."""


def read_id(text: str) -> str:
    """Parse an id, which may be bare or in the form of `spelled`. Raises ValueError, whose message
    says what is wrong.
    """
    plain = re.sub(r"[\s-]", "", text).lower()
    if is_id(plain):
        return plain
    identity = plain[:-2]
    digits = plain[-2:]
    if not is_id(identity):
        raise ValueError(f"{text[:80]!r} is no peer id: 52 letters and digits, or 54 in groups")
    if digits != _check_digits(identity):
        raise Mistyped(f"{text[:80]!r} was mistyped: its check digits do not fit")
    return identity


def _check_digits(identity: str) -> str:
    """Return the two characters that, appended to the id, make it ≡ 1 modulo 1271 as a number in
    base 36.
    """
    rest = (1 - int(identity, 36) * 36 * 36) % 1271
    return _LETTERS[rest // 36] + _LETTERS[rest % 36]


def _base32(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()
