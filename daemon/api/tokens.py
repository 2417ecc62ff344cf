"""The control API's methods for named tokens."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from typing import Any

from daemon.api.dashboard import Dashboard
from daemon.control.access import NAMED
from daemon.control.auditing import WHO
from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError
from daemon.control.named_tokens import NamedTokens
from daemon.node import Node

NO_PORT = "tokens are for the TCP port, which this daemon lacks: start it with --control-tcp"


@method("token.issue")
async def issue(node: Node, /, name: str, read_only: bool = False) -> dict[str, Any]:
    """A `token` for one person, whom the audit log calls by this name. It is shown only once."""
    if WHO.get().startswith(NAMED):  # its holder could outlast a revocation
        raise RpcError(Code.NOT_ALLOWED, "a named token cannot issue others; use the socket")
    if not re.fullmatch(r"[\w.@-]{1,64}", name):
        raise RpcError(Code.BAD_NAME, "a name has 1 to 64 letters, digits and . _ @ -")
    with _tokens(node) as tokens:
        if any(one.name == name for one in tokens.every()):
            raise RpcError(Code.BAD_NAME, f"{name} has a token; revoke it first")
        token = tokens.issue(name, read_only=read_only)
    return {"token": token, "warning": "" if node.config.control.tcp else NO_PORT}


@method("token.list", read_only=True)
async def listed(node: Node, /) -> list[dict[str, Any]]:
    """The named tokens: `name`, `read_only` and `issued_at`."""
    with _tokens(node) as tokens:
        keys = ("name", "read_only", "issued_at")
        return [{key: getattr(one, key) for key in keys} for one in tokens.every()]


@method("token.revoke")
async def revoke(node: Node, dashboard: Dashboard, /, name: str) -> dict[str, Any]:
    """End a named token, with its websockets and the pages that it has opened."""
    with _tokens(node) as tokens:
        if all(one.name != name for one in tokens.every()):
            raise RpcError(Code.BAD_NAME, "no token has this name; see: gossipctl token list")
        tokens.revoke(name)
    dashboard.sessions.end(NAMED + name)
    return {"revoked": name}


@contextlib.contextmanager
def _tokens(node: Node) -> Iterator[NamedTokens]:
    try:
        yield NamedTokens(node.config.data_dir)
    except OSError as error:
        raise RpcError(Code.STORE_FAILED, f"the tokens cannot be used: {error}") from None
