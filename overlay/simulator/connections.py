"""Delivers messages between the peers of the overlay's simulator, as TCP would.

Rules kept here:
- messages on a link arrive in the order in which they were sent, and the link's end arrives last;
- while the path between two peers is cut, their messages are *held*, including messages that are
  already in transit. They are delivered at TCP's next retransmission after the path works again;
- the end of a link is not delivered over a cut path, and is not retransmitted.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random
from typing import TYPE_CHECKING

from overlay.machine.events import LinkDown
from overlay.simulator.latency import Conditions, next_retransmission_s
from overlay.simulator.peer import Connection, Sending, SimulatedPeer
from overlay.wire.messages import LinkMessage

if TYPE_CHECKING:
    from overlay.simulator.network import SimulatedNetwork


class Transport:
    """Delivers the messages of all links of a network."""

    def __init__(self, network: SimulatedNetwork, conditions: Conditions, rng: Random) -> None:
        self._network = network
        self._conditions = conditions
        self._rng = rng
        self._sent = 0

    def send(
        self,
        connection: Connection,
        sender: SimulatedPeer,
        receiver: SimulatedPeer,
        message: LinkMessage,
    ) -> None:
        """Send a message over a connection."""
        self._sent += 1
        sending = Sending(self._sent, sender, receiver, message)
        if connection.held or self._network.is_stuck(connection, sender.id, receiver.id):
            self._hold(connection, sending)
        else:
            self._schedule(connection, sending, self._conditions.delay_s(self._rng))

    def close(
        self, connection: Connection, closed_by: str, other: SimulatedPeer, *, orderly: bool
    ) -> None:
        """Tell `other` that the connection has ended at the peer `closed_by`."""
        arrives = self._arrival(connection, closed_by, self._conditions.delay_s(self._rng))
        delay_s = arrives - self._network.now
        self._network.later(delay_s, self._deliver_end, connection, closed_by, other, orderly)

    def release(self, peers: Iterable[SimulatedPeer]) -> None:
        """Deliver the held messages of these peers, on each connection whose path works again."""
        for peer in peers:
            for other_id, connection in peer.connections.items():
                if connection.held and not self._network.is_stuck(connection, peer.id, other_id):
                    held = connection.held
                    connection.held = []
                    wait_s = next_retransmission_s(self._network.now - connection.held_since)
                    for sending in sorted(held, key=lambda sending: sending.order):
                        delay_s = wait_s + self._conditions.delay_s(self._rng)
                        self._schedule(connection, sending, delay_s)

    def _arrival(self, connection: Connection, sender: str, delay_s: float) -> float:
        """When a message sent now arrives: not before earlier messages."""
        direction = sender == connection.dialler
        return max(connection.busy_until[direction], self._network.now + delay_s)

    def _schedule(self, connection: Connection, sending: Sending, delay_s: float) -> None:
        sender = sending.sender.id
        arrives = self._arrival(connection, sender, delay_s)
        connection.busy_until[sender == connection.dialler] = arrives
        self._network.later(arrives - self._network.now, self._deliver, connection, sending)

    def _deliver(self, connection: Connection, sending: Sending) -> None:
        _, sender, receiver, message = sending
        if self._network.is_stuck(connection, sender.id, receiver.id):
            self._hold(connection, sending)
        else:
            receiver.do(self._network.arrive, connection, sender, receiver, message)

    def _deliver_end(
        self, connection: Connection, closed_by: str, other: SimulatedPeer, orderly: bool
    ) -> None:
        if not self._network.is_stuck(connection, other.id, closed_by):
            other.do(self._end, connection, closed_by, other, orderly)

    def _end(
        self, connection: Connection, closed_by: str, other: SimulatedPeer, orderly: bool
    ) -> None:
        if other.connections.get(closed_by) is connection:
            del other.connections[closed_by]
            self._network.handle(other, LinkDown(closed_by, orderly))

    def _hold(self, connection: Connection, sending: Sending) -> None:
        if not connection.held:
            connection.held_since = self._network.now
        connection.held.append(sending)
