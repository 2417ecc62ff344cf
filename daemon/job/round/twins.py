"""Notice neighbours that duplicate this peer's training: same data, same seed, same order.

Their weights are equal before they are mixed. Then a second peer adds nothing, and both owners
believe that they train together.
"""

from __future__ import annotations

from collections.abc import Iterable

from learner.protocol.shared_memory import Payload

FIRST_BYTES = 4096  # compared first, because they differ at nearly all peers
# The weights are also equal while a learning rate begins at 0.
ROUNDS = 2
TWINS = (
    "this peer and {} do the same training: their weights are equal before they are mixed. Give the"
    " scripts different data (peer.part and peer.parts), or at least different seeds"
)


class Twins:
    """Counts for each neighbour the successive rounds in which its message equalled this peer's."""

    def __init__(self) -> None:
        self._rounds: dict[str, int] = {}

    def compare(self, exchanged: Iterable[tuple[Payload, tuple[str, Payload]]]) -> str | None:
        """Compare the messages of a round in which this peer has trained: for each exchange its
        own, and a neighbour's. Returns a neighbour that does the same training, once."""
        same = [
            peer
            for own_message, (peer, peer_message) in exchanged
            if _are_equal(own_message, peer_message)
        ]
        self._rounds = {peer: self._rounds.get(peer, 0) + 1 for peer in same}
        return next((peer for peer, rounds in self._rounds.items() if rounds == ROUNDS), None)


def _are_equal(own_message: Payload, peer_message: Payload) -> bool:
    own_bytes = memoryview(own_message).cast("B")
    peer_bytes = memoryview(peer_message).cast("B")
    begin_alike = own_bytes[:FIRST_BYTES] == peer_bytes[:FIRST_BYTES]
    return begin_alike and len(own_bytes) == len(peer_bytes) and own_bytes == peer_bytes
