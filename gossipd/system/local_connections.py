"""Connections between programs of one user on one machine, addressed by a path.

The control API and scripts use them. On Linux and macOS, the path is a Unix socket with mode 0600.
Python has no Unix sockets on Windows. There the path is a private file with a TCP port and a secret
(`gossipd.system.loopback`).

Rules kept here:
- only the listener's user, and the machine's administrators, can connect;
- the path appears only when the listener accepts connections, and `close` removes it;
- a listener replaces the path of an earlier listener, but never another kind of file.
"""

from __future__ import annotations

import errno
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from gossipd.system.sockets import Socket

SEND_BUFFER_BYTES = 1 << 21  # so that the other end gets tensors in few reads
BACKLOG = 100  # connections that wait for `accept`; more than any listener serves at a time


class Listener(Protocol):
    """Accepts local connections. `select` reports it as readable while a connection is waiting."""

    def fileno(self) -> int:
        """Return the number of the socket to wait for."""

    def accept(self) -> socket.socket:
        """Return the next connection, as a blocking socket. This never waits: it raises
        BlockingIOError if no connection is waiting, and another OSError if the connection has
        failed.
        """

    def close(self) -> None:
        """Stop listening, and remove the path unless a later listener has replaced it."""


def listen(path: Path) -> Listener:
    """Listen at a path. Raises OSError."""
    if path.exists() and not is_address(path):
        raise OSError(errno.EADDRINUSE, "another file has this name", str(path))
    return _Listener(path, backlog=BACKLOG)


if sys.platform == "win32":
    from gossipd.system import loopback

    _Listener = loopback.Listener
    connect = loopback.connect
    is_address = loopback.is_address

    def widen(connection: Socket) -> None:
        """Do nothing, because TCP enlarges its send buffer by itself."""

else:

    def connect(path: Path, timeout_s: float | None = None) -> socket.socket:
        """Return a connection to the listener at a path, with this timeout.

        Raises PermissionError if the listener belongs to another user, TimeoutError or
        BlockingIOError if it is busy, and another OSError if nothing listens.
        """
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.settimeout(timeout_s)
            widen(connection)
            connection.connect(str(path))
        except BaseException:
            connection.close()
            raise
        return connection

    def is_address(path: Path) -> bool:
        """Check whether a listener has made this file. That listener may have ended since."""
        return path.is_socket()

    def widen(connection: Socket) -> None:
        """Enlarge the connection's send buffer."""
        # macOS refuses a size above its limit, and refuses after the other end has closed.
        with suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)

    class _Listener:
        """A Unix socket."""

        def __init__(self, path: Path, *, backlog: int) -> None:
            self._path = path
            self._socket = socket.socket(socket.AF_UNIX)
            try:
                # The socket gets its real path only when it is private and listening.
                prepared = path.with_suffix(".new")
                if is_address(prepared):
                    prepared.unlink()
                self._socket.bind(str(prepared))
                prepared.chmod(0o600)
                self._socket.listen(backlog)
                self._socket.setblocking(False)
                self._file = prepared.stat()  # by which `close` recognizes its own socket file
                prepared.replace(path)
            except BaseException:
                self._socket.close()
                raise

        def fileno(self) -> int:
            return self._socket.fileno()

        def accept(self) -> socket.socket:
            connection, _ = self._socket.accept()
            connection.setblocking(True)  # on macOS it inherits the listener's mode
            return connection

        def close(self) -> None:
            with suppress(OSError):
                if self.fileno() >= 0 and os.path.samestat(self._path.stat(), self._file):
                    self._path.unlink()
            self._socket.close()


def send_datagram(address: str, data: bytes) -> None:
    """Send to a Unix datagram socket, such as systemd's. An `address` that begins with "@" is in
    Linux's abstract namespace, and has no file. Raises OSError.
    """
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, "Windows has no Unix datagram sockets")
    else:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(data, "\0" + address[1:] if address.startswith("@") else address)
