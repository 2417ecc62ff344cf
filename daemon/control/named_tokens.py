"""Stores the named tokens. The file has only their hashes."""

from __future__ import annotations

import hashlib
import secrets
import time
from dataclasses import dataclass
from pathlib import Path

import msgspec

from overlay.identity.keys import write_secret

FILE = "tokens.json"


@dataclass(frozen=True, slots=True)
class NamedToken:
    """An entry of FILE. `issued_at` is Unix time."""

    name: str
    sha256: str
    read_only: bool
    issued_at: float
    version: int = 1


@dataclass(frozen=True, slots=True)
class NamedTokens:
    """The named tokens of a data directory. Each method reads the file, and may raise OSError."""

    data_dir: Path

    def every(self) -> list[NamedToken]:
        """Return all valid tokens."""
        file = self.data_dir / FILE
        try:
            return msgspec.json.decode(file.read_bytes(), type=list[NamedToken])
        except FileNotFoundError:
            return []
        except msgspec.DecodeError:
            raise OSError(f"{file} is damaged; delete it, and issue the tokens again") from None

    def find(self, secret: bytes) -> NamedToken | None:
        """Return the token with this secret, or None."""
        digest = hashlib.sha256(secret).hexdigest()
        return next((token for token in self.every() if token.sha256 == digest), None)

    def issue(self, name: str, *, read_only: bool) -> str:
        """Make a new token, and return its secret."""
        secret = secrets.token_urlsafe(32)
        digest = hashlib.sha256(secret.encode()).hexdigest()
        self._write([*self.every(), NamedToken(name, digest, read_only, time.time())])
        return secret

    def revoke(self, name: str) -> None:
        """Delete the token with this name."""
        self._write([token for token in self.every() if token.name != name])

    def _write(self, tokens: list[NamedToken]) -> None:
        write_secret(self.data_dir / FILE, msgspec.json.encode(tokens))
