"""Lets a script in the sandbox reach its daemon, although it can open no connection.

The script inherits a socket, whose number is in the variable BROKER. It sends one byte there, and
the daemon replies with one byte and a new connection (`daemon.job.offers.broker`):

- for CALL, one on which the script writes a JSON-RPC request, and reads the response;
- for LEARNER, one to its learner, or none if no learner listens.
"""

from __future__ import annotations

import os
import socket
import threading

BROKER = "GOSSIPD_BROKER"  # set only for an offered script in its sandbox
CALL = b"c"
LEARNER = b"l"
REPLY = b"r"

_asking = threading.Lock()  # so that no thread gets the reply to another's request


def is_confined() -> bool:
    """Whether this process is an offered script in its sandbox."""
    return BROKER in os.environ


def call_through(body: str, timeout_s: float) -> str:
    """Return the response to a JSON-RPC request. Raises OSError."""
    with connection_for(CALL) as connection:
        connection.settimeout(timeout_s)
        connection.sendall(body.encode())
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile("rb") as response:
            if text := response.read().decode():
                return text
    raise ConnectionResetError("it gave no answer")


def connection_for(kind: bytes) -> socket.socket:
    """Ask the daemon for a connection. Raises OSError."""
    from gossipd.system import channels  # each client imports this module, and must start fast

    with _asking, socket.socket(fileno=os.dup(int(os.environ[BROKER]))) as broker:
        broker.sendall(kind)
        _, descriptors = channels.receive(broker, len(REPLY), 1)
    if not descriptors:
        raise ConnectionRefusedError("the daemon gives no connection")
    return socket.socket(fileno=descriptors[0])
