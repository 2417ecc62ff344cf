"""Detects *twins*: neighbours that by mistake train with this peer's data, seed and order.

A twin's weights after its steps are equal to this peer's, before they are mixed. The second peer
then adds nothing, while both owners believe that they train together.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from daemon.job.exchange.gossip.idle_peers import newest_lag
from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import Trained
from daemon.job.monitors.monitor import Meter
from daemon.job.state.local_peer import LocalPeer
from learner.protocol.shared_memory import Payload

# This many bytes are compared first, which is enough to tell nearly all other peers apart.
FIRST_BYTES = 4096
# The weights must be equal in this many successive rounds. One round is not enough, because they
# are also equal while a learning rate starts at 0.
ROUNDS = 2
TWINS = (
    "this peer and {} do the same training: their weights are equal before they are mixed. Give the"
    " scripts different data (peer.part and peer.parts), or at least different seeds"
)


class Twins(Meter):
    """Counts for each neighbour the successive rounds in which its message equalled this peer's."""

    def __init__(self, local: LocalPeer, warn: Callable[[str, str], Awaitable[None]]) -> None:
        self._local = local
        self._warn = warn
        self._rounds: dict[str, int] = {}

    async def before_mixing(self, trained: Trained, gathered: Gathered) -> None:
        """Compare each received message with this peer's message of the round. An async job has no
        such message yet, and uses the one that this peer sent in the same exchange."""
        if trained.is_idle:
            return
        own = trained.message
        equal = [
            peer
            for peer, received in gathered.received.items()
            if not newest_lag(self._local, peer)  # an idle peer may return this peer's message
            and are_equal(own.message if own else gathered.row.earlier[peer], received.vectors)
        ]
        self._rounds = {peer: self._rounds.get(peer, 0) + 1 for peer in (*equal, *gathered.twins)}
        if twins := [peer for peer, rounds in self._rounds.items() if rounds == ROUNDS]:
            await self._warn("twins", TWINS.format(self._local.name_of(twins[0])))


def are_equal(own_message: Payload, peer_message: Payload) -> bool:
    """Whether two messages have the same bytes."""
    own_bytes = memoryview(own_message).cast("B")
    peer_bytes = memoryview(peer_message).cast("B")
    begin_alike = own_bytes[:FIRST_BYTES] == peer_bytes[:FIRST_BYTES]
    return begin_alike and len(own_bytes) == len(peer_bytes) and own_bytes == peer_bytes
