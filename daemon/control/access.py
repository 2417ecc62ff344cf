"""Decides who may call the control API: checks tokens and host names, and refuses web pages.

Rules kept here:
- only the daemon's own user can open the control socket, so it needs no token. The TCP port needs a
  named or a shared token. Each request is compared with both shared tokens, in constant time;
- a request with a header that only browsers send is refused, on both the socket and the port;
- the TCP port also refuses unknown host names (against DNS rebinding), and bodies with an
  unexpected media type (a web page can send some types without a CORS preflight);
- a token appears only in its file and in requests, and never in logs or errors.
"""

from __future__ import annotations

import contextlib
import enum
import hmac
import os
import secrets
from collections.abc import Iterable
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from daemon.control.named_tokens import NamedTokens
from gossipd.system import shell
from gossipd.system.private import is_private, open_private
from overlay.addresses import is_loopback

# The headers that only browsers send: Origin (RFC 6454), and Sec-Fetch-Site
# (https://www.w3.org/TR/fetch-metadata/). A web page can neither remove nor change the latter.
BROWSER_HEADERS = (b"origin", b"sec-fetch-site")
NAMED = "token "  # the prefix of `Caller.who` for a named token
# The causes of a `TokenRefused`.
NO_TOKEN = "no token"
WRONG_TOKEN = "wrong or revoked token"
ONLY_READS = "the token only reads"
WRONG_LINK = "wrong or old link or token of the page"
# The `Caller.has_home` of the current request.
HAS_HOME: ContextVar[bool] = ContextVar("has home", default=False)


class Right(enum.Enum):
    """The permissions of a caller."""

    ADMIN = "admin"
    READ_ONLY = "read-only"


@dataclass(frozen=True, slots=True)
class Caller:
    """A client that was admitted."""

    right: Right
    who: str  # the client's name in the audit log
    # Whether the client may also reach the other data directories of the daemon's user. That is so
    # for a client of the control socket.
    has_home: bool = False


class NotAdmitted(Exception):
    """A request that is refused without reading the rest of its body. `status` is the HTTP status,
    and `is_json` is true if `reason` is JSON instead of plain text.
    """

    def __init__(self, status: int, reason: str, *, is_json: bool = False) -> None:
        super().__init__(reason)
        self.status = status
        self.is_json = is_json


class TokenRefused(NotAdmitted):
    """A refusal because of a token. The audit log records its `cause`."""

    def __init__(self, status: int, reason: str, cause: str) -> None:
        super().__init__(status, reason)
        self.cause = cause


@dataclass(frozen=True, slots=True)
class Tokens:
    """The bearer tokens of the TCP port."""

    admin: str = field(repr=False)
    read_only: str = field(repr=False)
    named: NamedTokens | None = None

    def caller(self, authorization: bytes) -> Caller | None:
        """Return the caller for an Authorization header's value; None without a valid token."""
        scheme, _, sent = authorization.partition(b" ")
        is_admin = hmac.compare_digest(sent, self.admin.encode())
        is_reader = hmac.compare_digest(sent, self.read_only.encode())
        if scheme.lower() != b"bearer":
            return None
        if is_admin or is_reader:
            return Caller(Right.ADMIN if is_admin else Right.READ_ONLY, "the shared token")
        # If the file of named tokens is unreadable, they are all refused. `token.list` shows the
        # error.
        with contextlib.suppress(OSError):
            if named_token := self.named and self.named.find(sent):
                right = Right.READ_ONLY if named_token.read_only else Right.ADMIN
                return Caller(right, NAMED + named_token.name)
        return None


@dataclass(frozen=True, slots=True)
class Access:
    """The access rules of one listener."""

    tokens: Tokens | None = None  # None for the control socket
    hosts: frozenset[str] = frozenset()  # the host names that a request's Host header may have
    loopback_names: bool = False  # whether all names of the loopback interface are accepted too

    def admit(self, scope: dict[str, Any]) -> Caller:
        """Return the caller of a request. Raises NotAdmitted."""
        headers = {name.lower(): value for name, value in scope["headers"]}
        if any(name in headers for name in BROWSER_HEADERS):
            raise NotAdmitted(403, "requests from web pages are refused\n")
        if self.tokens is None:
            # The listener has stored the name of the user at the other end of the socket.
            return Caller(Right.ADMIN, scope["state"].get("user", "unknown"), has_home=True)
        if not self._is_own_name(headers.get(b"host", b"")):
            raise NotAdmitted(403, "requests for a foreign host name are refused\n")
        caller = self.tokens.caller(headers.get(b"authorization", b""))
        if caller is None:
            hint = "send the header 'Authorization: Bearer TOKEN' (see control.token)\n"
            if b"authorization" in headers:
                raise TokenRefused(401, f"this token is wrong or revoked; {hint}", WRONG_TOKEN)
            raise TokenRefused(401, hint, NO_TOKEN)
        if scope["type"] == "http" and scope["method"] == "POST":
            media_type = headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
            is_average = scope.get("path") == "/average"
            wanted = "application/octet-stream" if is_average else "application/json"
            if media_type != wanted.encode():
                raise NotAdmitted(415, f"send the header 'Content-Type: {wanted}'\n")
        return caller

    def _is_own_name(self, host_header: bytes) -> bool:
        name = host_name(host_header.decode("latin-1"))
        return name in self.hosts or (self.loopback_names and is_loopback(name))


def access_over_tcp(host: str, *, names: Iterable[str], tokens: Tokens) -> Access:
    """Return the access rules for a TCP listener at `host`. `names` are further host names by which
    clients reach it.
    """
    hosts = frozenset(host_name(name) for name in (*names, host))
    return Access(tokens, hosts, loopback_names=is_loopback(host))


def host_name(text: str) -> str:
    """Return the host of a Host header ('name', 'name:port', '[address]:port'), in lower case."""
    if text.count(":") > 1 and not text.startswith("["):
        return text.lower()  # an IPv6 address without brackets, from the configuration
    name = text if text.endswith("]") or ":" not in text else text[: text.rfind(":")]
    return name.strip("[]").lower()


def read_tokens(admin: Path, read_only: Path, named: NamedTokens | None = None) -> Tokens:
    """Read the tokens from the two files; missing files are created. Raises PermissionError."""
    tokens = Tokens(read_token(admin), read_token(read_only), named)
    if tokens.admin == tokens.read_only:
        message = f"{admin} and {read_only} hold the same token; delete one to create a new token"
        raise PermissionError(message)
    return tokens


def read_token(path: Path) -> str:
    """Read the token in `path`; a missing file is created, for this user only.

    Raises PermissionError if other users can read the file, or if it is empty.
    """
    try:
        descriptor = open_private(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    except FileExistsError:
        check_private(path)
        if not (token := path.read_text(encoding="utf-8-sig").strip()):
            # With an empty token, every caller would be admitted.
            raise PermissionError(f"{path} is empty; delete it to create a new token") from None
        return token
    with os.fdopen(descriptor, "w", encoding="utf-8", newline="\n") as file:
        token = secrets.token_urlsafe(32)
        file.write(token + "\n")
    return token


def check_private(path: Path) -> None:
    """Raise PermissionError if other users can read this file, which holds a secret."""
    if not is_private(path):
        command = shell.command("close file", path)
        raise PermissionError(f"{path} is readable by others; run: {command}")
