"""Stores the Ed25519 keys (RFC 8032) of peers and authorities, and makes and checks signatures.

Rules kept here:
- a private key is written once and atomically, to a file that only this user can read. A key file
  that other users can read is refused;
- a signature covers the msgpack encoding of a list: the signature's purpose, the network's id, and
  then the signed fields (`words`). So no signature is valid for another purpose or another network.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from pathlib import Path

import msgpack
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import (
    Ed25519PrivateKey,
    Ed25519PublicKey,
)

from gossipd.system import shell
from gossipd.system.files import write_whole
from gossipd.system.private import is_private
from overlay.identity.ids import id_of_key

KEY_BYTES = 32  # a public key

# Signature checks are cached only for messages up to this size. That bounds the cache's memory,
# which a malicious member could otherwise fill with the largest allowed messages. An honest
# member's signed entry has a third of this size.
MAX_REMEMBERED_BYTES = 2048


class KeyUnusable(Exception):
    """A key file that cannot be used; the message says what to do."""


def new_key() -> Ed25519PrivateKey:
    return Ed25519PrivateKey.generate()


def public_bytes(key: Ed25519PrivateKey | Ed25519PublicKey) -> bytes:
    """The raw public key, 32 bytes."""
    public = key.public_key() if isinstance(key, Ed25519PrivateKey) else key
    return public.public_bytes_raw()


def key_id(key: Ed25519PrivateKey | Ed25519PublicKey) -> str:
    return id_of_key(public_bytes(key))


def sign(key: Ed25519PrivateKey, purpose: str, network: str, words: Sequence[object]) -> bytes:
    """Return the signature, 64 bytes. `words` may be any values that msgpack can encode."""
    return key.sign(_signed_bytes(purpose, network, words))


def is_signed(
    public_key: bytes, signature: bytes, purpose: str, network: str, words: Sequence[object]
) -> bool:
    """Return whether `signature` is the key's signature of `words` for this purpose and network."""
    data = _signed_bytes(purpose, network, words)
    check = _is_valid if len(data) <= MAX_REMEMBERED_BYTES else _is_valid.__wrapped__
    return check(public_key, signature, data)


def to_pem(key: Ed25519PrivateKey) -> bytes:
    """Encode a key as PKCS #8. It is not encrypted, because only this user can read its file."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def read_key(path: Path) -> Ed25519PrivateKey | None:
    """The key in a file, None if there is no such file. Raises KeyUnusable."""
    try:
        if not is_private(path):
            command = shell.command("close file", path)
            raise KeyUnusable(f"{path} may be read by others; run: {command}")
        key = serialization.load_pem_private_key(path.read_bytes(), password=None)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise KeyUnusable(f"{path} cannot be read: {error}") from None
    except (ValueError, TypeError):
        key = None
    if not isinstance(key, Ed25519PrivateKey):
        raise KeyUnusable(f"{path} holds no Ed25519 key; restore it from a copy")
    return key


def write_secret(path: Path, data: bytes) -> None:
    """Write a file that only this user can read, atomically, and flush it to the disk."""
    write_whole(path, data, private=True)


@functools.lru_cache(maxsize=2048)
def _is_valid(public_key: bytes, signature: bytes, data: bytes) -> bool:
    """Verify a signature. Cached, because flooding brings the same message on every link, and a
    check takes 0.1 ms."""
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, data)
    except (InvalidSignature, ValueError):
        return False
    return True


def _signed_bytes(purpose: str, network: str, words: Sequence[object]) -> bytes:
    data: bytes = msgpack.packb([f"gossipd {purpose} 1", network, *words])
    return data
