"""Chooses a link's protocol version, and remembers the peers without a common version.

Each release speaks a range of protocol versions. A peer whose range does not overlap with this
release's is shown to the user as a *conflict*, with the advice which peer to upgrade.

Rules kept here:
- a conflict is forgotten when a link to the peer opens, or FORGET_S after the peer's last
  handshake;
- any peer can start a handshake, so only the newest MAX_CONFLICTS conflicts are kept;
- older and newer releases parse the text of a refusal, so the wording of `speaks` must not change.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from overlay.wire.messages import OLDEST_RELEASE, OLDEST_VERSION, PROTOCOL_VERSION

# A conflict that still exists is renewed well within this time, because a refused peer is dialled
# again after at most 8 heartbeats (`redial_last_s`).
FORGET_S = 300.0
MAX_CONFLICTS = 32
SPOKEN = re.compile(r"speaks (?:the )?protocol versions? ([0-9]{1,9})(?: to ([0-9]{1,9}))?")


def common_version(announced: int) -> int:
    """Return the protocol version for a link to a peer whose newest version is `announced`."""
    return max(OLDEST_VERSION, min(announced, PROTOCOL_VERSION))


def speaks(name: str, oldest: int, newest: int) -> str:
    """Describe a range of versions: 'bob speaks the protocol versions 25 to 26'."""
    if oldest == newest:
        return f"{name} speaks protocol version {newest}"
    return f"{name} speaks the protocol versions {oldest} to {newest}"


def upgrade_advice(own_name: str, other_name: str, other_newest: int) -> str:
    """Say which of two peers without a common version to upgrade. `other_newest` is the newest
    protocol version of the other peer."""
    if other_newest < OLDEST_VERSION:
        return f"upgrade gossipd at {other_name} to {OLDEST_RELEASE} or later"
    return f"upgrade gossipd at {own_name}"


@dataclass(frozen=True, slots=True)
class VersionConflict:
    """A peer that has no protocol version in common with this peer.

    - `peer`, `name`: its id and its name;
    - `oldest`, `newest`: the range of versions that it speaks;
    - `at`: the monotonic time of its last handshake.
    """

    peer: str
    name: str
    oldest: int
    newest: int
    at: float

    @property
    def found(self) -> str:
        """The finding for the owner: which versions each of the two peers speaks."""
        own_versions = speaks("this peer", OLDEST_VERSION, PROTOCOL_VERSION)
        return f"{speaks(self.name, self.oldest, self.newest)}, {own_versions}"

    @property
    def remedy(self) -> str:
        """The advice for the owner: which peer to upgrade."""
        return upgrade_advice("this peer", self.name, self.newest)


class VersionConflicts:
    """The known version conflicts, the oldest first."""

    def __init__(self) -> None:
        self._by_peer: dict[str, VersionConflict] = {}

    def add(self, conflict: VersionConflict) -> bool:
        """Add or renew a conflict. Returns whether the peer or its versions are new."""
        known = self._by_peer.pop(conflict.peer, None)
        self._by_peer[conflict.peer] = conflict
        if len(self._by_peer) > MAX_CONFLICTS:
            del self._by_peer[next(iter(self._by_peer))]
        return known is None or (known.oldest, known.newest) != (conflict.oldest, conflict.newest)

    def linked(self, peer: str) -> None:
        """Forget the conflict with a peer, because a link to it has opened."""
        self._by_peer.pop(peer, None)

    def at(self, now: float) -> tuple[VersionConflict, ...]:
        """Return the conflicts that are not yet forgotten at the time `now`."""
        return tuple(c for c in self._by_peer.values() if now - c.at < FORGET_S)


def read_versions(reason: str) -> tuple[int, int] | None:
    """The oldest and the newest version that the author of a refusal speaks; None if it does not
    say."""
    if (match := SPOKEN.search(reason)) is None:
        return None
    return int(match[1]), int(match[2] or match[1])
