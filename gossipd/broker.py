"""Lets a script in the sandbox reach its daemon, although it can open no connection.

The script inherits a socket, whose number is in the variable BROKER. It sends one byte there, and
the daemon replies with one byte and a new connection (`daemon.job.offers.broker`):

- for CALL, one on which the script writes a JSON-RPC request, and reads the response;
- for LEARNER, one to its learner, or none if no learner listens.
"""

from __future__ import annotations

import functools
import inspect
import os
import socket
import threading
from types import ModuleType
from typing import Any

from gossipd.client import BROKER
from gossipd.script.terminal import say
from gossipd.system import channels
from gossipd.trial.after_import import after_import

CALL = b"c"
LEARNER = b"l"
REPLY = b"r"
# The arguments of a DataLoader that loads in the script's own process.
WITHOUT_WORKERS = {
    "num_workers": 0,
    "timeout": 0,
    "multiprocessing_context": None,
    "prefetch_factor": None,
    "persistent_workers": False,
}
NO_WORKERS = (
    "a DataLoader gets no workers here, because the sandbox has no shared memory for them. If that"
    ' is too slow and you trust the script, set learner.code = "ask-unconfined"'
)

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
    with _asking, socket.socket(fileno=os.dup(int(os.environ[BROKER]))) as broker:
        broker.sendall(kind)
        _, descriptors = channels.receive(broker, len(REPLY), 1)
    if not descriptors:
        raise ConnectionRefusedError("the daemon gives no connection")
    return socket.socket(fileno=descriptors[0])


def adapt_libraries() -> None:
    """Keep the libraries that a script imports from what the sandbox would refuse."""
    after_import("torch.utils.data", _load_without_workers)


def _load_without_workers(module: ModuleType) -> None:
    """Make each DataLoader of `torch.utils.data` load in this process. A worker would fail in the
    sandbox, and the script is not its owner's to edit."""
    initialize = module.DataLoader.__init__
    signature = inspect.signature(initialize)
    say_once = functools.cache(say)

    @functools.wraps(initialize)
    def without_workers(*positional: Any, **named: Any) -> None:
        bound = signature.bind(*positional, **named)
        if bound.arguments.get("num_workers"):
            say_once(NO_WORKERS)
            bound.arguments.update(WITHOUT_WORKERS)
        initialize(*bound.args, **bound.kwargs)

    module.DataLoader.__init__ = without_workers
