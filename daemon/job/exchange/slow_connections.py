"""Remembers the connections that were too slow for a sync round, and decides when to try them
again.

Without I/O. A try costs bandwidth but no time, because a round does not wait for this connection
alone.
"""

from __future__ import annotations

from dataclasses import dataclass

# A slow connection is tried again after this many rounds, then after twice as many each time.
RETRY_ROUNDS = 10


@dataclass(slots=True)
class Connection:
    """A connection that was slow when it was last used."""

    is_slow: bool = False  # False while it is tried again
    retry_after: int = RETRY_ROUNDS // 2  # rounds
    retry_at: int = 0


class SlowConnections:
    """The slow connections of one run. `peer in slow` says whether the connection to a neighbour
    is slow."""

    def __init__(self) -> None:
        self._connections: dict[str, Connection] = {}
        self.is_own_slow = False  # this peer's own line, and so every connection

    def __contains__(self, peer: str) -> bool:
        return self.is_own_slow or (peer in self._connections and self._connections[peer].is_slow)

    def add(self, peer: str, number: int) -> None:
        """A transfer takes too long for round `number`: set the round of the next try."""
        connection = self._connections.setdefault(peer, Connection())
        if not connection.is_slow:
            connection.is_slow = True
            connection.retry_after = 2 * connection.retry_after
            connection.retry_at = number + connection.retry_after

    def forget(self, peer: str) -> None:
        """A neighbour's connection was fast enough, or the neighbour has left."""
        self._connections.pop(peer, None)

    def retry(self, number: int) -> None:
        """Round `number` begins: try the connections again whose time has come."""
        for connection in self._connections.values():
            connection.is_slow = connection.is_slow and number < connection.retry_at

    def postpone(self, rounds: int) -> None:
        """Move all tries by so many rounds."""
        for connection in self._connections.values():
            connection.retry_at += rounds
