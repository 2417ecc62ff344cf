"""The inputs (events) and outputs (effects) of the overlay's machine."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from overlay.addresses import Way
from overlay.membership.view import Report
from overlay.wire.entries import MemberEntry
from overlay.wire.messages import Candidacy, Hello, LinkMessage, Welcome

# How a dial has failed:
# - refused: no process listens on any address of the target;
# - unreachable: there was no answer, or an invalid answer;
# - declined: the target answered, and refused the link.
DialOutcome = Literal["refused", "unreachable", "declined"]


# Events: what the driver tells the machine.


@dataclass(frozen=True, slots=True)
class LinkUp:
    """A link to another member is ready.

    - `entry`, `instance`: that member's entry and instance;
    - `digest`: the digest of its table;
    - `target`: the target of this peer's Dial; '' if the other member dialled;
    - `way`: whether the connection is direct, hole-punched or relayed;
    - `relays`: whether that member offers to be a relay.
    """

    entry: MemberEntry
    digest: int
    target: str
    instance: bytes = b""
    way: Way = "direct"
    relays: bool = False


def link_up(greeting: Hello | Welcome, target: str, way: Way) -> LinkUp:
    """Make the event from the other peer's message in the handshake."""
    return LinkUp(greeting.record, greeting.digest, target, greeting.instance, way, greeting.relays)


@dataclass(frozen=True, slots=True)
class LinkDown:
    """A link has ended. `orderly` is true if one side closed it, and false if it was lost."""

    peer: str
    orderly: bool


@dataclass(frozen=True, slots=True)
class Received:
    """A message arrived on a link."""

    peer: str
    message: LinkMessage


@dataclass(frozen=True, slots=True)
class DialFailed:
    """A Dial has failed. `crossed` is true if the cause is that two dials crossed."""

    target: str
    outcome: DialOutcome
    reason: str
    crossed: bool = False


@dataclass(frozen=True, slots=True)
class Reached:
    """A DialBack succeeded: the member listens at its address."""

    peer: str


@dataclass(frozen=True, slots=True)
class Arrived:
    """A member has dialled this peer directly, which shows that this peer can be dialled."""

    peer: str


@dataclass(frozen=True, slots=True)
class MetHomeless:
    """This peer has had contact with a homeless peer.

    - `candidacy`: the other peer's view of which peer should found the network;
    - `seed`: the address that this peer has dialled; '' if the other peer dialled.
    """

    candidacy: Candidacy
    seed: str


@dataclass(frozen=True, slots=True)
class Join:
    """The user asked to join through these addresses."""

    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Leave:
    """This peer leaves the network."""


@dataclass(frozen=True, slots=True)
class Wake:
    """The time that the machine's `wake_at()` has asked for has come."""


Event = (
    LinkUp
    | LinkDown
    | Received
    | DialFailed
    | Reached
    | Arrived
    | MetHomeless
    | Join
    | Leave
    | Wake
)


# Effects: what the machine asks its driver to do.


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message on the link to `peer`."""

    peer: str
    message: LinkMessage


@dataclass(frozen=True, slots=True)
class Dial:
    """Open a link within `timeout_s`. `target` is a member's id, or a seed's address."""

    target: str
    addresses: tuple[str, ...]
    timeout_s: float


@dataclass(frozen=True, slots=True)
class DialBack:
    """Connect to a linked member's addresses and disconnect, to learn whether it can be dialled. On
    success, the driver sends `Reached`."""

    peer: str
    addresses: tuple[str, ...]
    timeout_s: float


@dataclass(frozen=True, slots=True)
class CloseLink:
    """End the link to `peer`."""

    peer: str
    reason: str


@dataclass(frozen=True, slots=True)
class Found:
    """Found a new network: the driver creates a network id, and calls the machine's
    `adopt_network`.
    """


# A Report is a piece of information for the user, such as `member.joined`.
Effect = Send | Dial | DialBack | CloseLink | Found | Report
