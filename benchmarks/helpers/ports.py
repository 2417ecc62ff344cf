"""Ports on loopback for benchmarks and tests that run beside other programs."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def reserved_port() -> Iterator[int]:
    """A port that refuses connections, and that Linux gives to no other program meanwhile. A server
    that is told the port can listen on it, with SO_REUSEADDR."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        yield holder.getsockname()[1]
