"""Remembers the connections that were too slow for a sync round, and when to try them again.

`gathering` adds a connection, and rounds then do not wait for it. It is tried again after some
rounds, with exponential backoff. Such a try costs bandwidth but no time, because a round does not
wait for this connection alone. This module does no I/O.
"""

from __future__ import annotations

from dataclasses import dataclass

# A slow connection is tried again after this many rounds, then after twice as many each time.
RETRY_ROUNDS = 10


@dataclass(slots=True)
class Connection:
    """A connection that was slow when it was last used."""

    is_slow: bool = False  # False while it is tried again
    # The number of rounds between two tries. `add` doubles it before its first use.
    retry_after: int = RETRY_ROUNDS // 2
    retry_at: int = 0  # a round's number


class SlowConnections:
    """The slow connections of one run. `peer in slow` tests the connection to a neighbour."""

    def __init__(self) -> None:
        self._connections: dict[str, Connection] = {}
        # True if this peer's own line is slow, and with it every connection.
        self.is_own_slow = False

    def __contains__(self, peer: str) -> bool:
        return self.is_own_slow or (peer in self._connections and self._connections[peer].is_slow)

    def add(self, peer: str, number: int) -> None:
        """Mark a connection as slow in round `number`, and schedule the next try."""
        connection = self._connections.setdefault(peer, Connection())
        if not connection.is_slow:
            connection.is_slow = True
            connection.retry_after = 2 * connection.retry_after
            connection.retry_at = number + connection.retry_after

    def forget(self, peer: str) -> None:
        """Forget a connection that was fast enough, or whose neighbour has left."""
        self._connections.pop(peer, None)

    def retry(self, number: int) -> None:
        """Treat the connections that are due for a try in round `number` as fast again."""
        for connection in self._connections.values():
            connection.is_slow = connection.is_slow and number < connection.retry_at

    def postpone(self, rounds: int) -> None:
        """Delay all tries by `rounds` rounds."""
        for connection in self._connections.values():
            connection.retry_at += rounds
