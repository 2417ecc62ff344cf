"""Keeps track of the `gossipd.Peer` objects of this process, and ends them when it exits.

Rules kept here:
- each thread has at most one peer for each daemon. A second `attach`, such as a notebook's cell
  that runs again, replaces the first peer;
- if the process ends without an error, its peers tell their daemons that the training is complete.
  After an error, the daemons wait for another script;
- an exit status other than 0 is an error. `atexit` cannot see it, so `sys.exit` is wrapped.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import threading
from typing import NoReturn, Protocol

from gossipd.script.processes.preemption import MARKER
from gossipd.script.processes.ranks import end_groups
from gossipd.script.terminal import say

ALONE = "GOSSIPD_ALONE"  # the variable with which scripts train without a daemon
INTERRUPTED = (
    "Ctrl-C has ended only this script. Any partners go on with the run, or wait if they are too"
    " few. To rejoin it, start the script again. To stop it for all, its leader types gossipctl"
    " job stop"
)


class AttachedPeer(Protocol):
    """The part of `gossipd.Peer` that this module uses."""

    def end(self) -> None:
        """Train no further."""

    def on_replaced(self) -> None:
        """Another `attach` takes its place."""


PeerKey = tuple[int, str]  # the thread, and the daemon's socket
_peers: dict[PeerKey, AttachedPeer] = {}
_original_exit = sys.exit
_has_failed = False


def is_alone() -> bool:
    """Whether the environment says that scripts train without a daemon."""
    return os.environ.get(ALONE, "") not in ("", "0")


def end_previous(socket_path: object) -> None:
    """End the training of this thread's previous peer at this daemon, which may have left its loop
    early.

    That peer does not wait for the end of its run, because its `evaluate` may by now refer to the
    script's next model.
    """
    if (previous := _peers.get((threading.get_ident(), str(socket_path)))) is not None:
        previous.end()


def take_place(socket_path: object) -> PeerKey:
    """Return the key for a new peer of this thread. An earlier peer with the same key leaves the
    network.
    """
    key = threading.get_ident(), str(socket_path)
    if (previous := _peers.pop(key, None)) is not None:
        previous.on_replaced()
    return key


def remember(key: PeerKey, peer: AttachedPeer) -> None:
    """Register a peer that has attached."""
    _peers[key] = peer
    sys.exit = _note_exit


def forget(peer: AttachedPeer) -> None:
    """Unregister a peer that has left the network."""
    for key in [key for key, other in _peers.copy().items() if other is peer]:
        _peers.pop(key, None)


def attached_peers() -> list[AttachedPeer]:
    """List the peers of all threads."""
    return list(_peers.values())


def _note_exit(status: object = None, /) -> NoReturn:
    global _has_failed
    _has_failed = status not in (None, 0)
    _original_exit(status)  # type: ignore[arg-type]


atexit.register(end_groups)  # before `end_all`, so that it runs after that


@atexit.register
def end_all() -> None:
    """End the training of all peers, unless an error has ended the script."""
    error = getattr(sys, "last_value", None)
    # MARKER is set by `gossipd run`, which prints its own message.
    if isinstance(error, KeyboardInterrupt) and _peers and MARKER not in os.environ:
        say(INTERRUPTED)
    if _has_failed or error is not None:
        return
    for peer in attached_peers():
        with contextlib.suppress(Exception, KeyboardInterrupt):  # the process is exiting
            peer.end()
