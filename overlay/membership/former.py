"""Stores the former members, which have been absent for so long that the table has dropped them.

Jobs and users no longer see them. Their entries are still kept, for two reasons. This peer can dial
them after an outage of any length. And it does not mistake an old entry for a new member.

Rules kept here:
- a former member is kept as long as it could have a valid certificate. It may have renewed its last
  known certificate in a part of the network that this peer cannot reach. So it is kept for one more
  lifetime after that certificate expires;
- at most MAX_FORMER members are kept. Beyond that, the member with the longest absence is dropped.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from overlay.identity.certificates import read_chain
from overlay.wire.entries import Member

# This many members take about 15 MB, and 0.7 s to load at a daemon's start.
MAX_FORMER = 4000


class Absent(NamedTuple):
    """A former member in the form that is stored across a restart. It has the length of the
    absence, because monotonic times mean nothing after a restart.
    """

    member: Member
    absent_s: float


@dataclass(frozen=True, slots=True)
class Former:
    """A former member.

    - `member`: its entry, and its state, which is dead or left;
    - `since`: the monotonic time at which its absence began;
    - `expires_at`: when its last known certificate expires, in Unix seconds;
    - `ends_at`: one certificate's lifetime after that, when the member is dropped.

    The last two are infinite in a network without certificates.
    """

    member: Member
    since: float
    expires_at: float
    ends_at: float


class FormerMembers:
    """The former members by peer id, in the order in which they were added."""

    def __init__(self, *, has_certificates: bool) -> None:
        self._has_certificates = has_certificates
        self._by_peer: dict[str, Former] = {}

    def __contains__(self, peer: str) -> bool:
        return peer in self._by_peer

    def __iter__(self) -> Iterator[Former]:
        return iter(self._by_peer.values())

    def __len__(self) -> int:
        return len(self._by_peer)

    def get(self, peer: str) -> Former | None:
        """A former member; None for any other peer."""
        return self._by_peer.get(peer)

    def add(self, member: Member, since: float) -> None:
        """Store a member that has been absent since the monotonic time `since`."""
        expires_at = ends_at = math.inf
        if self._has_certificates:
            certified = read_chain(member.entry.chain)
            expires_at = certified.expires_at
            ends_at = expires_at + (expires_at - certified.begins_at)
        self._by_peer[member.entry.peer_id] = Former(member, since, expires_at, ends_at)
        if len(self._by_peer) > MAX_FORMER:
            del self._by_peer[next(iter(self._by_peer))]

    def pop(self, peer: str) -> Former | None:
        """Remove a former member, and return it; None for any other peer."""
        return self._by_peer.pop(peer, None)

    def end(self, unix_s: float) -> bool:
        """Drop the members that cannot have a valid certificate any more. Returns whether any was
        dropped.
        """
        ended = [peer for peer, former in self._by_peer.items() if former.ends_at <= unix_s]
        for peer in ended:
            del self._by_peer[peer]
        return bool(ended)
