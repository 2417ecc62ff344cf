"""Member entries and fates: what a member table holds, and what peers send each other about it.

A member writes and signs its own entry. Its fate is separate, so that the news of a death is short.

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
# One for each of a member's six observers.
MAX_VOTES = 6
# How many observers must accuse a member before it is suspect: one that got no answer, and one that
# has then checked (SWIM's direct and indirect probe).
AGREEING = 2


class State(enum.StrEnum):
    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"
    REVOKED = "revoked"


GRAVITY = {State.ALIVE: 0, State.SUSPECT: 1, State.DEAD: 2, State.LEFT: 3, State.REVOKED: 4}


class MemberEntry(Packed, frozen=True):
    """A member's description of itself.

    - `addresses` are dialled in order. Each is `wss://host:port`, or `relay://MEMBER` for another
      member that passes connections on to this one.
    - `learner` says whether the member trains.
    - `part` says which part of a split data set the member claims, counted from 0; −1 for none.
    - `chain` proves its membership, and `signature` is its own signature over all other fields.
      Both are empty in a network without TLS.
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
        """The addresses at which the member itself listens, without those of relays."""
        return tuple(address for address in self.addresses if not is_relayed(address))

    @property
    def relays(self) -> tuple[str, ...]:
        """The ids of the members that pass connections on to this one, if it cannot be dialled."""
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
    """One observer's accusation within a `Fate`, which names the accused member.

    With `refused`, the member's port refused the observer's connections. Otherwise the member was
    silent.
    """

    observer: str
    incarnation: int
    refused: bool
    signature: bytes

    def __post_init__(self) -> None:
        check_word(self.observer, self.incarnation, self.signature)


def check_word(author: str, incarnation: int, signature: bytes) -> None:
    """Raise ValueError if a field of a vote or an accusation has the wrong form."""
    if not is_id(author):
        raise ValueError("peer id of the wrong form")
    if not 0 <= incarnation < MAX_INCARNATION:
        raise ValueError("number out of range")
    if len(signature) not in (0, SIGNATURE_BYTES):
        raise ValueError("signature of the wrong form")


class Fate(Packed, frozen=True):
    """The state of a member in `incarnation`; `state` is never alive.

    For a member that has left, `votes` has a single vote: its own signed goodbye. Two fates with
    the same member, incarnation and state are equal, whatever their votes.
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
        """Whether the member is only suspect, and so keeps its links."""
        return self.state is State.SUSPECT

    @property
    def can_be_told(self) -> bool:
        """Whether other members can verify this fate, so that it may be sent to them.

        The state "left" needs the member's goodbye, which this peer does not store over a restart.
        The state "revoked" needs the revocation, which is a message of its own.
        """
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

    entry: MemberEntry
    state: State

    @property
    def is_live(self) -> bool:
        return self.state in (State.ALIVE, State.SUSPECT)
