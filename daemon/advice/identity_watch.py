"""Warn the owner if another daemon uses this peer's identity (`overlay.duplicates`).

Two daemons with the same `identity.pem` close each other's links, and no other message says why.
"""

from __future__ import annotations

import trio

from daemon.node import Node
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy

CHECK_S = 1.0


def other_daemon(node: Node) -> Message:
    """Which other daemon uses this peer's identity, and what to do; empty if there is none."""
    record = node.overlay.duplicate()
    if record is None:
        return NO_MESSAGE
    where = " ".join(record.addresses) or "an unknown address"
    other = f"{record.name!r} at {where}."
    return Message(
        f"another daemon runs with this peer's identity: {other}",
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
        page=f"another computer runs with this site's identity: {other}",
    )


async def watch_identity(node: Node) -> None:
    """Warn once, and again if another duplicate appears after the last one has gone. Runs for
    ever."""
    warned = False
    while True:
        reason = other_daemon(node)
        if reason and not warned:
            node.report("identity.duplicated", {"reason": str(reason)})
        warned = bool(reason)
        await trio.sleep(CHECK_S)
