"""Tracks which observed members this peer can dial, and whether a failed dial is evidence.

A router refuses connections for the peers behind it, and a firewall drops them, while those peers
are alive. So a failed dial proves something only if this peer has reached the member's address
before, and the member has not restarted since.

Rules kept here:
- an incoming link does not prove that the member's address works. So this peer dials the member
  back once, and again when its addresses change;
- a member counts as never reached if its addresses have changed since the last successful dial, or
  if dials fail although it refutes the accusation;
- a member that this peer never reached is accused of silence only after some time without a link,
  in which it could have dialled this peer. That time is shorter if its port refuses connections;
- the accusation is repeated ever more rarely. If the member refutes it, it is alive but
  unreachable, and the pause grows much faster. It never ends, because the member may fail later.

Pure: time is an argument.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

# The longest pause between two accusations of a member, in multiples of `absent_s`: about one
# minute with the profile `lan`, and ten minutes if the member has refuted the last one.
MAX_PAUSE = 16
MAX_REFUTED_PAUSE = 160

Place = tuple[bytes, tuple[str, ...]]
"""The `instance` that identifies the run of a member's process, and the member's own addresses."""


@dataclass(slots=True)
class _Absence:
    """An observed member without a link, and when to accuse it. `accused` is its incarnation at the
    last accusation (−1: not accused yet)."""

    since: float
    accuse_at: float
    wait_s: float
    accused: int = -1


class Reachability:
    """What one peer knows of the addresses of the members that it observes."""

    def __init__(self, *, absent_s: float, refused_s: float) -> None:
        """A member is accused after `absent_s` without a link, after `refused_s` if its port
        refuses."""
        self._absent_s = absent_s
        self._refused_s = refused_s
        self._reached: dict[str, Place] = {}
        self._probed: dict[str, Place] = {}
        self._missed: dict[str, int] = {}  # incarnation at the first failed dial after a link
        self._absent: dict[str, _Absence] = {}
        self._refusing: set[str] = set()  # members whose ports refused the last dial

    def linked(
        self, peer: str, instance: bytes, addresses: tuple[str, ...], *, dialled: bool
    ) -> None:
        """A link is up. `dialled`: this peer dialled it directly. `instance` identifies the run of
        the other process, and `addresses` are the addresses that the member announces."""
        self._refusing.discard(peer)
        self._absent.pop(peer, None)
        self._missed.pop(peer, None)
        place = instance, addresses
        if dialled:
            self._reached[peer] = self._probed[peer] = place
            return
        self._probed.pop(peer, None)
        if self._reached.get(peer) != place:
            self._reached.pop(peer, None)

    def reached(self, peer: str) -> None:
        """Dialling the member back succeeded."""
        if peer in self._probed:
            self._reached[peer] = self._probed[peer]

    def missed(self, peer: str, incarnation: int) -> None:
        """A dial of a member failed. If its `incarnation` has risen since the first failure, it is
        alive but unreachable, and counts as never reached."""
        if self._missed.setdefault(peer, incarnation) < incarnation:
            self._reached.pop(peer, None)

    def is_refusing(self, peer: str) -> bool:
        """Whether a member's port refused the last dial."""
        return peer in self._refusing

    def is_reached(self, peer: str, addresses: tuple[str, ...]) -> bool:
        """Whether a failed dial of a member at these addresses proves anything."""
        return peer in self._reached and self._reached[peer][1] == addresses

    def refused(self, peer: str) -> None:
        """A member's port refused a dial: its first accusation of silence is due sooner."""
        self._refusing.add(peer)
        self.hurry(peer, self._refused_s)

    def hurry(self, peer: str, wait_s: float) -> None:
        """The first accusation of an absent member is due `wait_s` after its absence began."""
        absence = self._absent.get(peer)
        if absence is not None and absence.accused < 0:
            absence.accuse_at = min(absence.accuse_at, absence.since + wait_s)

    def was_accused(self, peer: str) -> bool:
        """Whether this peer has accused a member since their last link."""
        return peer in self._absent and self._absent[peer].accused >= 0

    def to_dial_back(self, linked: Mapping[str, Place]) -> list[str]:
        """Which of these observed and linked members to dial back now."""
        unknown = [peer for peer, place in linked.items() if self._probed.get(peer) != place]
        for peer in unknown:
            self._probed[peer] = linked[peer]
        return unknown

    def absent(self, missing: Mapping[str, int], now: float) -> list[str]:
        """The members to accuse of silence now; `missing`: those that are observed and not linked,
        with their incarnations."""
        for peer in self._absent.keys() - missing.keys():
            del self._absent[peer]
        due = []
        for peer, incarnation in missing.items():
            absence = self._absent.get(peer)
            if absence is None:
                self._absent[peer] = _Absence(now, now + self._absent_s, self._absent_s)
            elif 0 <= absence.accused < incarnation:  # it has refuted: alive, but unreachable
                absence.accused = incarnation
                absence.wait_s = min(8 * absence.wait_s, MAX_REFUTED_PAUSE * self._absent_s)
                absence.accuse_at = now + absence.wait_s
            elif now >= absence.accuse_at:
                absence.accused = incarnation
                if absence.wait_s < MAX_PAUSE * self._absent_s:
                    absence.wait_s *= 2
                absence.accuse_at = now + min(absence.wait_s, MAX_PAUSE * self._absent_s)
                due.append(peer)
        return due

    def forget(self, kept: Iterable[str]) -> None:
        """Forget the results of dials for all members except those in `kept`."""
        wanted = set(kept)
        self._refusing &= wanted
        for held in (self._reached, self._probed, self._missed):
            for peer in held.keys() - wanted:
                held.pop(peer)
