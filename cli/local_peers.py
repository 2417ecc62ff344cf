"""An alias of `cli.local.daemons`, for programs that import it by its earlier name."""

from cli.local.daemons import (
    LocalPeer,
    PeerFailed,
    distance_of_exports,
    end_process,
    interrupt_on_sigterm,
    local_peer,
    wait_until,
)

__all__ = [
    "LocalPeer", "PeerFailed", "distance_of_exports", "end_process", "interrupt_on_sigterm",
    "local_peer", "wait_until",
]  # fmt: skip
