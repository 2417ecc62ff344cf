"""Local connections over TCP on 127.0.0.1, for Windows. Use them through `local_connections`.

Every user and every web page can connect to such a port, and another program may get the port after
a crash. So the listener writes a private file with its `port`, its `pid` and a `secret`, and both
ends prove that they have read that file:

    listener -> client   its nonce
    client -> listener   its nonce, HMAC-SHA256(secret, "client" + both nonces)
    listener -> client   HMAC-SHA256(secret, "server" + both nonces)

Each nonce and each HMAC is a *part* of 32 bytes. In "both nonces", the listener's comes first
(docs/programming/control-api.md).

Rules kept here:
- the secret is never sent, and each listener has a new secret;
- a client sends no data before it has checked the listener's proof;
- a thread checks the proofs, so `accept` returns only *proven* clients, which have the secret;
- that thread never blocks on a single client. If more than MAX_UNPROVEN clients have not yet sent
  their proof, the oldest is closed.
"""

from __future__ import annotations

import errno
import hmac
import json
import os
import select
import socket
import threading
import time
from collections import deque
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from gossipd.system import files, processes
from gossipd.system.sockets import InterruptibleSocket, bound_socket

HOST = "127.0.0.1"
PART_BYTES = 32  # the length of SHA-256
MAX_UNPROVEN = 256  # `select` takes 512 sockets on Windows
MAX_FILE_BYTES = 1024  # far more than an address has
# A client tries this often, because a flood of connections can push it out before its proof.
ATTEMPTS = 3
PAUSE_S = 0.1  # the pause before a retry after a temporary error, as in Trio's servers


class _Address(NamedTuple):
    """The contents of a listener's file."""

    port: int
    pid: int
    secret: bytes

    def proof(self, role: bytes, nonces: bytes) -> bytes:
        return hmac.digest(self.secret, role + nonces, "sha256")


def _read_address(path: Path) -> _Address:
    """Read a listener's file. Raises OSError."""
    with path.open("rb") as file:
        content = file.read(MAX_FILE_BYTES)
    with suppress(ValueError, TypeError, KeyError, OverflowError, RecursionError):
        fields = json.loads(content)
        address = _Address(int(fields["port"]), int(fields["pid"]), bytes.fromhex(fields["secret"]))
        if 0 < address.port < 2**16 and 0 < address.pid < 2**31 and address.secret:
            return address
    raise ConnectionRefusedError(errno.ECONNREFUSED, "this file has no address of gossipd")


def is_address(path: Path) -> bool:
    """Check whether a listener has made this file. That listener may have ended since."""
    try:
        _read_address(path)
    except OSError:
        return False
    return True


def connect(path: Path, timeout_s: float | None = None) -> socket.socket:
    """Return a connection to the listener at a path, with this timeout. Raises OSError."""
    try:
        address = _read_address(path)
    except PermissionError:  # Windows also says so while the file is being replaced or removed
        time.sleep(PAUSE_S)
        address = _read_address(path)
    # Check the listener's process first. Windows needs seconds to refuse a connection, and another
    # program at the port might never answer.
    if not processes.is_alive(address.pid):
        raise ConnectionRefusedError(errno.ECONNREFUSED, "its process has ended")
    for _ in range(ATTEMPTS - 1):
        with suppress(ConnectionResetError, ConnectionAbortedError, BrokenPipeError):
            return _connect_once(address, timeout_s)
    return _connect_once(address, timeout_s)


def _connect_once(address: _Address, timeout_s: float | None) -> socket.socket:
    connection = InterruptibleSocket()
    try:
        connection.settimeout(timeout_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.connect((HOST, address.port))
        own_nonce = os.urandom(PART_BYTES)
        nonces = _receive_part(connection) + own_nonce
        connection.sendall(own_nonce + address.proof(b"client", nonces))
        if not hmac.compare_digest(_receive_part(connection), address.proof(b"server", nonces)):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "another program has its port")
    except BaseException:
        connection.close()
        raise
    return connection


def _receive_part(connection: socket.socket) -> bytes:
    part = b""
    while len(part) < PART_BYTES:
        received = connection.recv(PART_BYTES - len(part))
        if not received:
            raise ConnectionResetError(errno.ECONNRESET, "its port has closed the connection")
        part += received
    return part


class Listener:
    """Implements `local_connections.Listener`. If `backlog` proven clients wait for `accept`,
    further clients are closed.
    """

    def __init__(self, path: Path, *, backlog: int) -> None:
        self._path = path
        self._backlog = backlog
        # The unproven clients, oldest first, each with the bytes of its handshake so far. A whole
        # handshake has three parts: the listener's nonce, the client's nonce, the client's proof.
        self._unproven: dict[socket.socket, bytes] = {}
        self._proven: deque[socket.socket] = deque()
        with ExitStack() as stack:
            self._socket = stack.enter_context(bound_socket(HOST, 0))
            self._socket.listen(socket.SOMAXCONN)
            self._socket.setblocking(False)
            # The thread sends one byte to `_caller_end` for each proven client, so that the code
            # that uses this listener can wait with `select`. Closing that end stops the thread.
            self._caller_end, self._thread_end = map(stack.enter_context, socket.socketpair())
            self._caller_end.setblocking(False)
            port = self._socket.getsockname()[1]
            self._address = _Address(port, os.getpid(), os.urandom(PART_BYTES))
            fields = self._address._asdict() | {"secret": self._address.secret.hex()}
            files.write_whole(path, json.dumps(fields).encode(), private=True, sync="contents")
            self._thread = threading.Thread(target=self._admit_clients, daemon=True)
            self._thread.start()
            stack.pop_all()  # all went well, so keep the sockets open

    def fileno(self) -> int:
        """Return the number of a socket that is readable while a proven client waits."""
        return self._caller_end.fileno()

    def accept(self) -> socket.socket:
        """Return the next proven client. Raises BlockingIOError."""
        self._caller_end.recv(1)
        return self._proven.popleft()

    def close(self) -> None:
        """Stop listening, and remove the file unless a later listener has replaced it."""
        with suppress(OSError):
            if _read_address(self._path) == self._address:
                files.remove(self._path)
        self._caller_end.close()
        self._thread.join()
        for connection in (self._socket, self._thread_end, *self._unproven, *self._proven):
            connection.close()

    def _admit_clients(self) -> None:
        while True:
            ready, _, _ = select.select([self._thread_end, self._socket, *self._unproven], [], [])
            if self._thread_end in ready:
                return
            for client in ready:
                if client in self._unproven:
                    self._check(client)
            if self._socket in ready:
                self._challenge_next()

    def _challenge_next(self) -> None:
        """Accept a connection, and send it a nonce."""
        try:
            client, _ = self._socket.accept()
        except (BlockingIOError, ConnectionError):
            return
        except OSError:  # such as too many open files; pause, so that the loop does not spin
            time.sleep(PAUSE_S)
            return
        if len(self._unproven) >= MAX_UNPROVEN:
            self._drop(next(iter(self._unproven)))
        self._unproven[client] = os.urandom(PART_BYTES)
        try:
            client.setblocking(False)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.sendall(self._unproven[client])
        except OSError:
            self._drop(client)

    def _check(self, client: socket.socket) -> None:
        """Read more of a client's answer. When that is complete, admit the client or close it."""
        missing = 3 * PART_BYTES - len(self._unproven[client])
        try:
            received = client.recv(missing)
            self._unproven[client] += received
            if 0 < len(received) < missing:
                return
            # If the client has closed the connection, nothing was received. Its proof is then too
            # short, and fails.
            nonces = self._unproven[client][: 2 * PART_BYTES]
            proof = self._unproven[client][2 * PART_BYTES :]
            is_proven = hmac.compare_digest(proof, self._address.proof(b"client", nonces))
            if not is_proven or len(self._proven) >= self._backlog:
                self._drop(client)
                return
            client.sendall(self._address.proof(b"server", nonces))
            client.setblocking(True)
        except BlockingIOError:
            return
        except OSError:
            self._drop(client)
            return
        del self._unproven[client]
        self._proven.append(client)
        with suppress(ConnectionError):  # another thread is closing this listener
            self._thread_end.send(b"!")

    def _drop(self, client: socket.socket) -> None:
        del self._unproven[client]
        client.close()
