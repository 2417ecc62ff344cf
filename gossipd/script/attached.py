"""The peers of this process: one a daemon, for each thread that has attached a model.

Rules kept here:
- a second `attach`, such as a notebook's cell that runs again, replaces the first peer;
- a process that ends without an error has trained what it wanted: its peers say so, and nobody
  waits for another script. After an error, their daemons do wait for one. An exit status other than
  0 is an error, which only `sys.exit` knows: what runs at the end of the process does not see it.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import threading
from typing import NoReturn, Protocol


class Attached(Protocol):
    """A peer, as far as this needs it."""

    def end(self) -> None:
        """Train no further."""

    def on_replaced(self, by: object) -> None:
        """Another `attach`, with the optimizers `by`, takes its place."""


Place = tuple[int, str]  # the thread, and the daemon's socket
_peers: dict[Place, Attached] = {}
_exit, _has_failed = sys.exit, False


def is_alone() -> bool:
    """Whether the environment says that scripts train without a daemon."""
    return os.environ.get("GOSSIPD_ALONE", "") not in ("", "0")


def take_place(path: object, optimizers: object) -> Place:
    """Where a new peer of this thread is attached; the last one there leaves the network."""
    place = threading.get_ident(), str(path)
    if (last := _peers.pop(place, None)) is not None:
        last.on_replaced(optimizers)
    return place


def remember(place: Place, peer: Attached) -> None:
    """`peer` is now attached there."""
    _peers[place] = peer
    sys.exit = _note_exit


def forget(peer: Attached) -> None:
    """`peer` has left the network."""
    for place in [place for place, one in _peers.items() if one is peer]:
        _peers.pop(place, None)


def _note_exit(status: object = None, /) -> NoReturn:
    """`sys.exit`, whose status is remembered."""
    global _has_failed
    _has_failed = status not in (None, 0)
    _exit(status)  # type: ignore[arg-type]


@atexit.register
def _end_all() -> None:
    if _has_failed or getattr(sys, "last_value", None) is not None:  # an error ended the script
        return
    for peer in list(_peers.values()):
        with contextlib.suppress(Exception, KeyboardInterrupt):  # nobody could handle it any more
            peer.end()
