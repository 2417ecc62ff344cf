"""Hash rings: pseudorandom circular orders of all peers, from which each peer finds its neighbours.

Every peer computes the same rings, so the peers agree on who connects to whom without negotiating.

Ring k sorts the peers by a hash of (network, k, peer). The neighbours of a member on a ring are the
next members before and after it. A union of r such random cycles is an expander with high
probability (Law & Siu, "Distributed construction of random expander networks", INFOCOM 2003,
section 3).

Rules kept here:
- the rings contain all known peers. A *member* here is one that the caller's `is_member` selects,
  such as a live or a training peer. So a departure costs nothing, and one set of rings serves
  several graphs;
- adding a peer costs O(log n) and a copy within a list; finding a neighbour costs O(log n) plus the
  number of non-members in between.
"""

from __future__ import annotations

import bisect
import functools
import hashlib
from collections.abc import Callable, Container

Entry = tuple[bytes, str]  # (hash, peer id)
IsMember = Callable[[str], bool]


class Rings:
    """The `count` hash rings of one network."""

    def __init__(self, network_id: str, count: int) -> None:
        self._network_id = network_id
        self._rings: list[list[Entry]] = [[] for _ in range(count)]
        self._known: set[str] = set()
        # The cache of `_indices_of`.
        self._indices: dict[str, list[int]] = {}
        self._shared = False  # whether a fork uses the same lists

    def fork(self) -> Rings:
        """Return a copy. It shares its memory with the original until one of them changes, so that
        ten thousand simulated peers need only one set of rings."""
        copy = Rings(self._network_id, 0)
        copy._rings = self._rings
        copy._known = self._known
        copy._indices = self._indices
        copy._shared = self._shared = True
        return copy

    def add(self, peer: str) -> None:
        """Add a peer to all rings (idempotent)."""
        if peer not in self._known:
            self._before_change()
            self._known.add(peer)
            for number, ring in enumerate(self._rings):
                bisect.insort(ring, _entry(self._network_id, number, peer))

    def discard(self, peer: str) -> None:
        """Remove a peer from all rings (idempotent)."""
        if peer in self._known:
            self._before_change()
            self._known.remove(peer)
            for number, ring in enumerate(self._rings):
                del ring[bisect.bisect_left(ring, _entry(self._network_id, number, peer))]

    def order(self, is_member: IsMember) -> list[str]:
        """The members in the order of the first ring."""
        return [peer for _, peer in self._rings[0] if is_member(peer)]

    def neighbours(
        self, peer: str, count: int, is_member: IsMember, places: int = 1
    ) -> frozenset[str]:
        """Return the `places` nearest members on each side of a peer, on each of the first `count`
        rings.

        If there are at most 2 * `count` other members, return all of them: a small network is a
        full mesh.
        """
        nearby: set[str] = set()
        for ring, at in zip(self._rings[:count], self._indices_of(peer), strict=False):
            size = len(ring)
            # Walk from the peer to the left, then to the right. Both walks use negative indices to
            # wrap around the ring: index `at + 1 - size` is the same entry as `at + 1`.
            for indices in (range(at - 1, at - size, -1), range(at + 1 - size, at)):
                still_needed = places
                for index in indices:
                    if is_member(other := ring[index][1]):
                        nearby.add(other)
                        still_needed -= 1
                        if still_needed == 0:
                            break
        nearby.discard(peer)
        # With this many neighbours, a full mesh could add none. So skip counting the members.
        if len(nearby) >= 2 * count and is_member(peer):
            return frozenset(nearby)
        all_members = self._members_up_to(2 * count + 1, is_member)
        if all_members is None:  # too many for a full mesh
            return frozenset(nearby)
        return frozenset(all_members) - {peer}

    def up_to(
        self, peer: str, count: int, is_member: IsMember, passed: Container[str]
    ) -> frozenset[str]:
        """Walk from a peer in both directions on the first `count` rings, and return the members on
        the way. Each walk includes and ends with the first member that is not in `passed`. The
        failure detector uses this to look beyond members that do not answer.
        """
        members: set[str] = set()
        for ring, at in zip(self._rings[:count], self._indices_of(peer), strict=False):
            size = len(ring)
            # To the left and to the right, as in `neighbours`.
            for indices in (range(at - 1, at - size, -1), range(at + 1 - size, at)):
                for index in indices:
                    if is_member(other := ring[index][1]):
                        members.add(other)
                        if other not in passed:
                            break
        return frozenset(members)

    def is_large(self, count: int, is_member: IsMember) -> bool:
        """Whether there are too many members for a full mesh on the first `count` rings."""
        return self._members_up_to(2 * count + 1, is_member) is None

    def _members_up_to(self, limit: int, is_member: IsMember) -> list[str] | None:
        """All members, or None if there are more than `limit`."""
        members: list[str] = []
        for _, peer in self._rings[0]:
            if is_member(peer):
                members.append(peer)
                if len(members) > limit:
                    return None
        return members

    def _indices_of(self, peer: str) -> list[int]:
        """Return the index that a peer has on each ring, or would have if it were added.

        The result is cached: after many crashes, each report of a failure needs it several times.
        """
        if (indices := self._indices.get(peer)) is None:
            indices = [
                bisect.bisect_left(ring, _entry(self._network_id, number, peer))
                for number, ring in enumerate(self._rings)
            ]
            if peer in self._known:
                self._indices[peer] = indices
        return indices

    def _before_change(self) -> None:
        self._indices = {}
        if self._shared:
            self._rings = [list(ring) for ring in self._rings]
            self._known = set(self._known)
            self._shared = False


@functools.lru_cache(maxsize=2**16)
def _entry(network_id: str, number: int, peer: str) -> Entry:
    seed = f"{network_id}/{number}/{peer}".encode()
    return hashlib.blake2b(seed, digest_size=8).digest(), peer
