"""The control API's methods that issue, list and revoke named tokens.

With each call, the audit log records to whom the token belongs.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from typing import Annotated

from daemon.control.access import NAMED
from daemon.control.auditing import WHO
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError
from daemon.control.named_tokens import NamedTokens
from daemon.node import Node
from gossipd.api.tokens import IssuedToken, ListedToken, RevokedToken

NO_PORT = "tokens are for the TCP port, which this daemon lacks: start it with --control-tcp"


@method("token.issue", errors=[Code.BAD_NAME], audit=Audit(shows=("name", "read_only")))
async def issue(
    node: Node,
    /,
    name: Annotated[str, "what the audit log calls its holder"],
    read_only: Annotated[bool, "whether it can only call methods that change nothing"] = False,
) -> IssuedToken:
    """Make a token for one person. It is shown only once."""
    # If a named token could issue another, its holder could keep access after a revocation.
    if WHO.get().startswith(NAMED):
        raise RpcError(Code.NOT_ALLOWED, "a named token cannot issue others; use the socket")
    if not re.fullmatch(r"[\w.@-]{1,64}", name):
        raise RpcError(Code.BAD_NAME, "a name has 1 to 64 letters, digits and . _ @ -")
    with _tokens(node) as tokens:
        if any(issued.name == name for issued in tokens.every()):
            raise RpcError(Code.BAD_NAME, f"{name} has a token; revoke it first")
        token = tokens.issue(name, read_only=read_only)
    return {"token": token, "warning": "" if node.config.control.tcp else NO_PORT}


@method("token.list", read_only=True)
async def listed(node: Node, /) -> list[ListedToken]:
    """The named tokens."""
    with _tokens(node) as tokens:
        return [
            {"name": token.name, "read_only": token.read_only, "issued_at": token.issued_at}
            for token in tokens.every()
        ]


# `is_always_possible`: a token can be revoked even if the audit log cannot be written.
@method(
    "token.revoke", errors=[Code.BAD_NAME], audit=Audit(shows=("name",), is_always_possible=True)
)
async def revoke(node: Node, /, name: Annotated[str, "from token.list"]) -> RevokedToken:
    """End a named token, with its websockets and the pages that it has opened."""
    with _tokens(node) as tokens:
        if all(token.name != name for token in tokens.every()):
            raise RpcError(Code.BAD_NAME, "no token has this name; see: gossipctl token list")
        tokens.revoke(name)
    # Let the daemon notice if a restored snapshot of its disk brings the token back
    # (`daemon.snapshots`).
    node.catalogue.snapshots.mark()
    node.application.on_token_revoked(NAMED + name)
    return {"revoked": name}


@contextlib.contextmanager
def _tokens(node: Node) -> Iterator[NamedTokens]:
    """Yield the stored tokens, and convert an OSError of the block to an RpcError."""
    try:
        yield NamedTokens(node.config.data_dir)
    except OSError as error:
        raise RpcError(Code.STORE_FAILED, f"the tokens cannot be used: {error}") from None
