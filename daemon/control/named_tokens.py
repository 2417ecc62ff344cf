"""Tokens of single persons for the control API's TCP port. Only their hashes are stored."""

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
    """Those of a data directory. Each method reads the file, and raises OSError."""

    data_dir: Path

    def every(self) -> list[NamedToken]:
        """The valid ones."""
        file = self.data_dir / FILE
        try:
            return msgspec.json.decode(file.read_bytes(), type=list[NamedToken])
        except FileNotFoundError:
            return []
        except msgspec.DecodeError:
            raise OSError(f"{file} is damaged; delete it, and issue the tokens again") from None

    def find(self, secret: bytes) -> NamedToken | None:
        """The token with this secret."""
        digest = hashlib.sha256(secret).hexdigest()
        return next((one for one in self.every() if one.sha256 == digest), None)

    def issue(self, name: str, *, read_only: bool) -> str:
        """The secret of a new token."""
        secret = secrets.token_urlsafe(32)
        digest = hashlib.sha256(secret.encode()).hexdigest()
        self._write([*self.every(), NamedToken(name, digest, read_only, time.time())])
        return secret

    def revoke(self, name: str) -> None:
        """End a token."""
        self._write([one for one in self.every() if one.name != name])

    def _write(self, tokens: list[NamedToken]) -> None:
        write_secret(self.data_dir / FILE, msgspec.json.encode(tokens))
