"""Stores the revocations that this peer knows, and decides which peers they exclude.

Rules kept here:
- a member that changes its key names one successor. If it names two, both are excluded as *rivals*.
  Otherwise one member could turn into many;
- if an issuer is revoked, new members with a certificate from that issuer are rejected, because the
  certificate may have been made after the revocation. Known members stay;
- of two revocations with the same member and successor, the revocation that expires last is kept,
  so all peers end up with the same set.
"""

from __future__ import annotations

from collections.abc import Iterable

from overlay.identity.certificates import Certified
from overlay.wire.revocation import Revocation

# Ten thousand revocations take 10 MB. The authority's revocations are accepted beyond this limit.
MAX_REVOCATIONS = 10_000
# Limits the successors stored for one key: a member may change its key at many issuers at once.
# The smallest ids are kept, so that all peers keep the same ones.
MAX_SUCCESSORS = 32


class Revocations:
    """The revocations that one peer knows."""

    def __init__(self, known: Iterable[Revocation] = ()) -> None:
        # By `Revocation.key`, which is (revoked id, successor).
        self._held: dict[tuple[str, str], Revocation] = {}
        # By revoked id. The successor is '' if the member was expelled, and so has no new key.
        self._successors: dict[str, set[str]] = {}
        self._rivals: dict[str, str] = {}  # for each rival: the old id that named it
        for revocation in known:
            self.add(revocation)

    def __contains__(self, peer: object) -> bool:
        return peer in self._successors or peer in self._rivals

    def __len__(self) -> int:
        return len(self._held)

    def __bool__(self) -> bool:
        return bool(self._held)

    def all(self) -> list[Revocation]:
        """All revocations, in the order in which they arrived."""
        return list(self._held.values())

    def get(self, peer: str) -> Revocation | None:
        """Return the revocation that excludes a peer, or None. That is the peer's own revocation
        or, if the peer is a rival, the revocation of its old id.
        """
        revoked = peer if peer in self._successors else self._rivals.get(peer)
        if revoked is None:
            return None
        # '' sorts first, so an expulsion wins over a change of key.
        return self._held[revoked, min(self._successors[revoked])]

    def successor(self, peer: str) -> str:
        """A member's id after all changes of its key; '' if it was expelled or has rivals."""
        visited = set()
        while peer and (revocation := self.get(peer)) is not None:
            visited.add(peer)
            peer = "" if revocation.successor in visited else revocation.successor
        return peer

    def held(self, revocation: Revocation) -> Revocation | None:
        """Return the stored revocation that this one could replace, or None. That is the one with
        the same successor or, if the member has too many successors, the one with the largest id.
        """
        successors = self._successors.get(revocation.peer_id, ())
        if revocation.successor not in successors and len(successors) > MAX_SUCCESSORS:
            return self._held[revocation.peer_id, max(successors)]
        return self._held.get(revocation.key)

    def is_news(self, revocation: Revocation) -> bool:
        """Whether `add` would keep a revocation."""
        held = self.held(revocation)
        if held is not None and held.key != revocation.key:  # too many successors
            return revocation.successor < held.successor
        if held is not None:
            return revocation.end > held.end  # it expires later
        # A revocation without a certificate chain is signed by the authority.
        return not revocation.chain or len(self._held) < MAX_REVOCATIONS

    def add(self, revocation: Revocation) -> list[str]:
        """Store a revocation if it is new. Returns the ids that it excludes."""
        if not self.is_news(revocation):
            return []
        held = self.held(revocation)
        peer = revocation.peer_id
        if held is not None and held.key != revocation.key:
            self._forget(held)
        self._held[revocation.key] = revocation
        successors = self._successors.setdefault(peer, set())
        successors.add(revocation.successor)
        rivals = successors - {""}
        if len(rivals) < 2:
            return [peer]
        self._rivals |= dict.fromkeys(rivals, peer)
        return [peer, *sorted(rivals)]

    def end(self, now: float) -> list[Revocation]:
        """Remove and return the revocations that have expired at Unix time `now`."""
        over = [revocation for revocation in self._held.values() if revocation.end <= now]
        for revocation in over:
            self._forget(revocation)
        return over

    def _forget(self, revocation: Revocation) -> None:
        del self._held[revocation.key]
        successors = self._successors[revocation.peer_id]
        successors.discard(revocation.successor)
        self._rivals.pop(revocation.successor, None)
        if not successors:
            del self._successors[revocation.peer_id]

    def against(self, certified: Certified, *, known: bool) -> Revocation | None:
        """Return the revocation that excludes a member with this certificate, or None. For a member
        that is not yet `known`, that may be its issuer's.
        """
        own = self.get(certified.peer_id)
        if own is not None or known:
            return own
        return next(filter(None, map(self._against_issuer, certified.issuers)), None)

    def _against_issuer(self, issuer: str) -> Revocation | None:
        """The revocation that makes an issuer's certificates invalid, or None. If the issuer only
        changed its key, its successor is checked instead."""
        visited: set[str] = set()
        while (revocation := self.get(issuer)) is not None and revocation.successor:
            if issuer in visited:
                break
            visited.add(issuer)
            issuer = revocation.successor
        return revocation
