"""What is known about a member: its own record, and its state.

A `Record` is written and signed by the member. A `Fate` is the member's state if it is not alive:
suspect or dead, with the signed accusations of its observers, or left, with its own signature.
They are two messages, so that the news of a death is short.

Rules kept here (SWIM, Das et al., DSN 2002, section 4.2):
- a higher incarnation supersedes a lower one, whatever its state;
- at equal incarnations the graver state wins: alive < suspect < dead < left < revoked;
- only the member itself raises its incarnation.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass

from overlay.addresses import MAX_ADDRESSES, RELAYED, is_relayed
from overlay.identity.ids import MAX_CHAIN, SIGNATURE_BYTES, is_id
from overlay.wire.codec import Packed

MAX_NAME = 64
MAX_INCARNATION = 2**53
# Observers of a member are its six neighbours on the rings; more than half of them are a quorum.
MAX_VOTES = 6
# Observers that must agree before a member is suspected: one that got no answer, and one that was
# asked to check (SWIM's direct and indirect probe).
AGREEING = 2


class State(enum.StrEnum):
    """A member's state in one peer's table."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"
    REVOKED = "revoked"


GRAVITY = {State.ALIVE: 0, State.SUSPECT: 1, State.DEAD: 2, State.LEFT: 3, State.REVOKED: 4}


class Record(Packed, frozen=True):
    """One member as it describes itself.

    `addresses` are dialled in order: `wss://host:port`, or `relay://MEMBER` for a member through
    which it is reached. `learner` says whether it trains; `part` is the zero-based part of a shared
    data set that it claims, −1 for none. `chain` is the certificate that makes it a member
    (`certificates`), `signature` its own, over all the rest; both are empty in a network of plain
    links.
    """

    peer_id: str
    name: str
    addresses: tuple[str, ...]
    incarnation: int
    learner: bool
    part: int
    chain: tuple[bytes, ...] = ()
    signature: bytes = b""

    def __post_init__(self) -> None:
        if not is_id(self.peer_id):
            raise ValueError("peer id of the wrong form")
        if len(self.name) > MAX_NAME or not self.name.isprintable():
            raise ValueError("name too long or not printable")
        if len(self.addresses) > MAX_ADDRESSES or any(len(a) > 256 for a in self.addresses):
            raise ValueError("too many or too long addresses")
        if not 0 <= self.incarnation < MAX_INCARNATION or not -1 <= self.part < 2**31:
            raise ValueError("number out of range")
        if len(self.chain) > MAX_CHAIN or len(self.signature) not in (0, SIGNATURE_BYTES):
            raise ValueError("certificates or signature of the wrong form")

    @property
    def own_addresses(self) -> tuple[str, ...]:
        """Where it listens itself."""
        return tuple(address for address in self.addresses if not is_relayed(address))

    @property
    def relays(self) -> tuple[str, ...]:
        """The members through which it can be reached, for a peer that cannot be dialled."""
        return tuple(a.removeprefix(RELAYED) for a in self.addresses if is_relayed(a))

    @property
    def words(self) -> tuple[object, ...]:
        """The fields that the signature covers."""
        return (
            self.peer_id,
            self.name,
            list(self.addresses),
            self.incarnation,
            self.learner,
            self.part,
            list(self.chain),
        )


class Vote(Packed, frozen=True):
    """An accusation within a `Fate`, which names its subject: `observer` found the member silent,
    or (`refused`) its port refusing connections, in this incarnation."""

    observer: str
    incarnation: int
    refused: bool
    signature: bytes

    def __post_init__(self) -> None:
        check_word(self.observer, self.incarnation, self.signature)


def check_word(author: str, incarnation: int, signature: bytes) -> None:
    """Raises ValueError for an author, incarnation or signature of the wrong form."""
    if not is_id(author):
        raise ValueError("peer id of the wrong form")
    if not 0 <= incarnation < MAX_INCARNATION:
        raise ValueError("number out of range")
    if len(signature) not in (0, SIGNATURE_BYTES):
        raise ValueError("signature of the wrong form")


class Fate(Packed, frozen=True):
    """The state of a member in `incarnation`; `state` is never alive.

    `votes` are the signatures: those of the observers for a death, the member's own if it left. Two
    fates with the same member, incarnation and state are equal, whatever their votes.
    """

    peer_id: str
    incarnation: int
    state: State
    votes: tuple[Vote, ...] = ()

    def __post_init__(self) -> None:
        if not is_id(self.peer_id):
            raise ValueError("peer id of the wrong form")
        if not 0 <= self.incarnation < MAX_INCARNATION or self.state is State.ALIVE:
            raise ValueError("a fate is suspect, dead or left, at an incarnation in range")
        if len(self.votes) > MAX_VOTES:
            raise ValueError("more votes than anybody needs")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Fate) and self._identity == other._identity

    def __hash__(self) -> int:
        return hash(self._identity)

    @property
    def _identity(self) -> tuple[str, int, State]:
        return self.peer_id, self.incarnation, self.state

    @property
    def is_live(self) -> bool:
        """Whether the member is only suspect, and so still in the neighbour graph."""
        return self.state is State.SUSPECT

    @property
    def can_be_told(self) -> bool:
        """Whether other members could verify it. A leave needs the member's signature, which this
        peer does not keep over a restart, and a revocation is sent as a message of its own."""
        if self.state is State.LEFT:
            return bool(self.votes)
        return self.state is not State.REVOKED

    def graver_than(self, other: Fate | None) -> bool:
        """Whether this supersedes `other`, a fate of the same member."""
        if other is None:
            return True
        rank = (self.incarnation, GRAVITY[self.state])
        return rank > (other.incarnation, GRAVITY[other.state])


@dataclass(frozen=True, slots=True)
class Member:
    """A row of the member table."""

    record: Record
    state: State

    @property
    def is_live(self) -> bool:
        """Alive or suspect."""
        return self.state in (State.ALIVE, State.SUSPECT)
