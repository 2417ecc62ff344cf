"""Counts the bytes that a peer sends and receives, including websocket frames and handshakes."""

from __future__ import annotations

from dataclasses import dataclass, replace

from overlay.transport.data_socket import DataSocket
from overlay.transport.websocket import WebSocket

Socket = WebSocket | DataSocket


@dataclass(slots=True)
class Traffic:
    """Bytes by kind of link and direction."""

    control_sent: int = 0
    control_received: int = 0
    data_sent: int = 0
    data_received: int = 0

    def add(self, socket: Socket, *, is_data: bool) -> None:
        """Add the bytes of one socket."""
        if is_data:
            self.data_sent += socket.bytes_sent
            self.data_received += socket.bytes_received
        else:
            self.control_sent += socket.bytes_sent
            self.control_received += socket.bytes_received


class Meter:
    """Sums up the traffic of all sockets of a peer, both open and closed."""

    def __init__(self) -> None:
        self._ended = Traffic()  # the sum over the closed sockets
        self._open: dict[Socket, bool] = {}  # for each socket: whether it is a data link

    def opened(self, socket: Socket, *, is_data: bool) -> None:
        """Start to count a socket."""
        self._open[socket] = is_data

    def closed(self, socket: Socket) -> None:
        """Add the bytes of a closed socket to the sum, and forget the socket."""
        self._ended.add(socket, is_data=self._open.pop(socket))

    def total(self) -> Traffic:
        """All bytes until now."""
        total = replace(self._ended)
        for socket, is_data in self._open.items():
            total.add(socket, is_data=is_data)
        return total
