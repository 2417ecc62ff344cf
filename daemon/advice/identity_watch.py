"""Warns the owner if another daemon uses this peer's identity (`overlay.membership.duplicates`).

A peer's identity is the private key in its file `identity.pem`. Two daemons with the same key, as
after a copy of the data directory, close each other's links. No other message would say why.
"""

from __future__ import annotations

import trio

from daemon.node import Node
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy

CHECK_S = 1.0


def other_daemon(node: Node) -> Message:
    """Say which other daemon uses this peer's identity, and what to do."""
    entry = node.overlay.duplicate()
    if entry is None:
        return NO_MESSAGE
    addresses = " ".join(entry.addresses) or "an unknown address"
    other_description = f"{entry.name!r} at {addresses}."
    return Message(
        f"another daemon runs with this peer's identity: {other_description}",
        Remedy(
            "Stop one of them, or start that one with a new --data-dir and --join TICKET (gossipctl"
            " invite).",
            page="Stop one of them.",
        ),
        Remedy(
            "If you did not copy identity.pem, it was stolen: gossipctl rotate excludes the other"
            " daemon",
            page=f"If you did not copy it, it was stolen: {ASK_OPERATOR} to replace the key",
        ),
        page=f"another computer runs with this site's identity: {other_description}",
    )


async def watch_identity(node: Node) -> None:
    """Report an event each time that a duplicate appears. Runs until cancelled."""
    warned = False
    while True:
        reason = other_daemon(node)
        if reason and not warned:
            node.report("identity.duplicated", {"reason": str(reason)})
        warned = bool(reason)
        await trio.sleep(CHECK_S)
