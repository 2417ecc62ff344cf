"""The state of one simulated daemon, and of its connections."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from overlay.addresses import Way
from overlay.identity.ids import SIGNATURE_BYTES
from overlay.machine.machine import OverlayMachine
from overlay.membership.signatures import NoSigner
from overlay.simulator.clock import Action
from overlay.wire.entries import Vote
from overlay.wire.messages import LinkMessage

SIGNATURE = bytes(SIGNATURE_BYTES)


class PlaceholderSigner(NoSigner):
    """Stands in for a peer's key: every signature is zeros, with the size of a real signature."""

    def accusation(self, subject: str, incarnation: int, refused: bool) -> bytes:
        return SIGNATURE

    def goodbye(self, incarnation: int) -> tuple[Vote, ...]:
        return (Vote(self._peer_id, incarnation, True, SIGNATURE),)


@dataclass(slots=True, eq=False)
class Connection:
    """One link between two peers. Both ends have this same object in their `connections`, each
    until it considers the link closed.
    """

    # The id of the peer that has opened the link.
    dialler: str
    # When it was opened, in simulated seconds.
    since: float
    relay: str = ""  # the id of the peer that passes the link on; '' for a direct link
    # When the last message arrives, by direction: [to the dialler, from the dialler]. TCP keeps the
    # order of messages.
    busy_until: list[float] = field(default_factory=lambda: [0.0, 0.0])
    # Messages that are delayed because the path is cut, and since when.
    held: list[Sending] = field(default_factory=list)
    held_since: float = 0.0

    @property
    def way(self) -> Way:
        """ "relayed" if a third peer passes the link on, otherwise "direct"."""
        return "relayed" if self.relay else "direct"


class Sending(NamedTuple):
    """A message in transit; `order` increases with each sent message."""

    order: int
    sender: SimulatedPeer
    receiver: SimulatedPeer
    message: LinkMessage


@dataclass(slots=True, eq=False)
class SimulatedPeer:
    """A running, stopped or killed process."""

    number: int
    id: str
    # Where the peer listens; '' if its entry has no address.
    address: str
    machine: OverlayMachine
    instance: bytes  # changes when the process restarts
    # Its open links, by the other peer's id.
    connections: dict[str, Connection] = field(default_factory=dict)
    # False once the process was killed or has left.
    running: bool = True
    # True between SIGSTOP and SIGCONT.
    stopped: bool = False
    # When its timer fires; inf if no timer is set.
    wakes_at: float = float("inf")
    _backlog: list[tuple[Action, tuple[Any, ...]]] = field(default_factory=list)

    @property
    def is_up(self) -> bool:
        """Whether the process exists (`running`) and is not stopped."""
        return self.running and not self.stopped

    def do(self, action: Action, *arguments: Any) -> None:
        """Run an action: now, after `resume` if stopped, never if killed."""
        if self.stopped:
            self._backlog.append((action, arguments))
        elif self.running:
            action(*arguments)

    def resume(self) -> None:
        """Continue a stopped process, and run the waiting actions in order."""
        self.stopped = False
        backlog = self._backlog
        self._backlog = []
        for action, arguments in backlog:
            self.do(action, *arguments)
