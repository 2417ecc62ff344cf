"""Tracks which observed members this peer can dial, and whether a failed dial is evidence.

A router refuses connections for the peers behind it, and a firewall drops them, while those peers
are alive. So a failed dial is evidence of a member's failure only if this peer has reached the
member's address before, and the member has not restarted since.

Rules kept here:
- an incoming link does not prove that the member's address works. So this peer dials the member
  back once, and again when the member's addresses change;
- a member counts as never reached if its addresses have changed since the last successful dial, or
  if dials fail although the member refutes the accusation;
- a member that this peer has never reached is accused only after some time without a link, in which
  the member could have dialled this peer. That time is shorter if the member's port refuses
  connections;
- the accusation is repeated with growing pauses. If the member refutes it, the member is alive but
  unreachable, and the pauses grow much faster. The accusations never stop, because the member may
  fail later.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

# The longest pause between two accusations of a member, in multiples of `absent_s`. With the time
# constants for a LAN, that is about one minute, or ten minutes if the member has refuted the last
# accusation.
MAX_PAUSE = 16
MAX_REFUTED_PAUSE = 160

Place = tuple[bytes, tuple[str, ...]]
"""Where a member runs: its instance, and the addresses at which it listens."""


@dataclass(slots=True)
class _Absence:
    """An observed member without a link.

    - `since`: since when it has had no link;
    - `accuse_at`: when to accuse it next;
    - `wait_s`: the current pause between two accusations;
    - `incarnation`: its incarnation at the last accusation or refutation; −1 if it was not accused.
    """

    since: float
    accuse_at: float
    wait_s: float
    incarnation: int = -1

    @property
    def was_accused(self) -> bool:
        return self.incarnation >= 0


class Reachability:
    """What one peer knows of the addresses of the members that it observes."""

    def __init__(self, *, absent_s: float, refused_s: float) -> None:
        """A member is accused after `absent_s` without a link, or after `refused_s` if its port
        refuses connections.
        """
        self._absent_s = absent_s
        self._refused_s = refused_s
        # By member: where a dial has succeeded.
        self._reached: dict[str, Place] = {}
        # By member: where a dial was tried, with or without success.
        self._tried: dict[str, Place] = {}
        # By member: its incarnation at the first failed dial since its last link.
        self._incarnation_at_failure: dict[str, int] = {}
        self._absent: dict[str, _Absence] = {}  # by observed member without a link
        self._refusing: set[str] = set()  # members whose ports refused the last dial

    def linked(
        self, peer: str, instance: bytes, addresses: tuple[str, ...], *, dialled: bool
    ) -> None:
        """Note that a link is up. `dialled` is true if this peer has opened it, without a relay."""
        self._refusing.discard(peer)
        self._absent.pop(peer, None)
        self._incarnation_at_failure.pop(peer, None)
        place = instance, addresses
        if dialled:
            self._reached[peer] = self._tried[peer] = place
            return
        # This link proves nothing about the member's address, so let `to_dial_back` list it again.
        # An earlier success stays valid only for the same process at the same addresses.
        self._tried.pop(peer, None)
        if self._reached.get(peer) != place:
            self._reached.pop(peer, None)

    def reached(self, peer: str) -> None:
        """Note that dialling the member back has succeeded."""
        if peer in self._tried:
            self._reached[peer] = self._tried[peer]

    def missed(self, peer: str, incarnation: int) -> None:
        """Note a failed dial. If the member's `incarnation` has risen since the first failure, it
        is alive although dials fail, so it no longer counts as reached."""
        if self._incarnation_at_failure.setdefault(peer, incarnation) < incarnation:
            self._reached.pop(peer, None)

    def is_refusing(self, peer: str) -> bool:
        """Whether a member's port refused the last dial."""
        return peer in self._refusing

    def is_reached(self, peer: str, addresses: tuple[str, ...]) -> bool:
        """Whether this peer has reached the member at these addresses."""
        return peer in self._reached and self._reached[peer][1] == addresses

    def refused(self, peer: str) -> None:
        """Note that a member's port has refused a dial, so that it is accused sooner."""
        self._refusing.add(peer)
        self.hurry(peer, self._refused_s)

    def hurry(self, peer: str, wait_s: float) -> None:
        """Bring a member's first accusation forward, to `wait_s` after its link was lost."""
        absence = self._absent.get(peer)
        if absence is not None and not absence.was_accused:
            absence.accuse_at = min(absence.accuse_at, absence.since + wait_s)

    def was_accused(self, peer: str) -> bool:
        """Whether this peer has accused a member since their last link."""
        return peer in self._absent and self._absent[peer].was_accused

    def to_dial_back(self, linked: Mapping[str, Place]) -> list[str]:
        """Return the members in `linked` that were not yet dialled at their current place, and mark
        them as dialled.
        """
        untried = [peer for peer, place in linked.items() if self._tried.get(peer) != place]
        for peer in untried:
            self._tried[peer] = linked[peer]
        return untried

    def absent(self, missing: Mapping[str, int], now: float) -> list[str]:
        """Return the members to accuse now. `missing` has the incarnation of each observed member
        that has no link.
        """
        for peer in self._absent.keys() - missing.keys():
            del self._absent[peer]
        due = []
        for peer, incarnation in missing.items():
            absence = self._absent.get(peer)
            if absence is None:
                self._absent[peer] = _Absence(now, now + self._absent_s, self._absent_s)
            # The member has refuted the accusation.
            elif absence.was_accused and absence.incarnation < incarnation:
                absence.incarnation = incarnation
                absence.wait_s = min(8 * absence.wait_s, MAX_REFUTED_PAUSE * self._absent_s)
                absence.accuse_at = now + absence.wait_s
            # An accusation is due. Refutations may have raised `wait_s` above MAX_PAUSE: keep that
            # value for the next refutation, but wait at most MAX_PAUSE until then.
            elif now >= absence.accuse_at:
                absence.incarnation = incarnation
                if absence.wait_s < MAX_PAUSE * self._absent_s:
                    absence.wait_s *= 2
                absence.accuse_at = now + min(absence.wait_s, MAX_PAUSE * self._absent_s)
                due.append(peer)
        return due

    def forget(self, kept: Iterable[str]) -> None:
        """Forget the results of dials for all members except those in `kept`."""
        kept_peers = set(kept)
        self._refusing &= kept_peers
        for by_member in (self._reached, self._tried, self._incarnation_at_failure):
            for peer in by_member.keys() - kept_peers:
                by_member.pop(peer)
