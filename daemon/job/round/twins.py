"""Detects neighbours that by mistake do exactly the same training as this peer: same data, same
seed, same order. Such a neighbour is called a *twin*.

A twin's weights after local training are equal to this peer's, before they are averaged. The second
peer then adds nothing, while both users believe that they train together. `daemon.job.round.rounds`
calls `Twins.compare` in each round, and shows the warning TWINS. A *message* is the weights that a
peer sends in a round.
"""

from __future__ import annotations

from collections.abc import Iterable

from learner.protocol.shared_memory import Payload

# These bytes are compared first, because they already differ at nearly all peers.
FIRST_BYTES = 4096
# The weights must be equal in this many successive rounds. One round is not enough, because they
# are also equal while a learning rate starts at 0.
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
        """Compare the messages of a round in which this peer has trained.

        Each item of `exchanged` is (own message, (neighbour's id, neighbour's message)). Returns
        the id of a neighbour that has just become a twin; otherwise None.
        """
        equal_peers = [
            peer
            for own_message, (peer, peer_message) in exchanged
            if _are_equal(own_message, peer_message)
        ]
        self._rounds = {peer: self._rounds.get(peer, 0) + 1 for peer in equal_peers}
        return next((peer for peer, rounds in self._rounds.items() if rounds == ROUNDS), None)


def _are_equal(own_message: Payload, peer_message: Payload) -> bool:
    own_bytes = memoryview(own_message).cast("B")
    peer_bytes = memoryview(peer_message).cast("B")
    begin_alike = own_bytes[:FIRST_BYTES] == peer_bytes[:FIRST_BYTES]
    return begin_alike and len(own_bytes) == len(peer_bytes) and own_bytes == peer_bytes
