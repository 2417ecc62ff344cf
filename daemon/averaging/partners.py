"""Finds the members that this peer can `average` with, and keeps links to them.

A peer has links to few members, but a group sum needs one between any two. So a peer that uses
`average` says so in a notice, and all such members keep links to each other. The notice names no
key, so it need not change with each call. It is withdrawn after LINKED_S without a call,
unless the peer keeps a mean.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

import trio

from daemon.job.posting.notices import Notices
from daemon.job.state.average_notes import AVERAGES_SINCE, KEPT_SINCE, AverageNote
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import NOTES
from daemon.job.state.topics import AVERAGES
from overlay.runtime import Overlay
from overlay.topology.mixing_graph import Choice

LINKED_S = 3600.0  # also how long a late caller that is no neighbour can learn that it is late
MAX_USERS = 64  # four full groups; each further member would cost all others a link
# A notice and a dial, also through a relay, usually take less. A member that takes longer cannot be
# reached, and must not delay every call.
LINKING_S = 5.0


class Partners:
    """The overlay as `average` uses it."""

    def __init__(self, overlay: Overlay, local: LocalPeer, notices: Notices) -> None:
        """`local` and `notices` are those of the network's first job."""
        self.overlay = overlay
        self.local = local
        self._notices = notices
        self._wanted_since: dict[str, float] = {}

    def users(self) -> set[str]:
        """Return the live members that have called lately, and this peer."""
        authors = self._notices.read_newest(AVERAGES)
        return {self.overlay.my_id, *filter(self.overlay.members.is_live, authors)}

    def follow(self, *, is_in_use: bool) -> None:
        """Renew this peer's notice, and the links that it wants."""
        self._notices.publish(AVERAGES, is_in_use)
        wanted = frozenset(self.users() if is_in_use else ())
        if wanted != self._wanted_since.keys() and len(wanted) <= MAX_USERS:
            now = trio.current_time()
            self._wanted_since = {peer: self._wanted_since.get(peer, now) for peer in wanted}
            self.overlay.set_job(AVERAGES.name, Choice("complete"), wanted)

    def admitted(self, peers: Iterable[str], named: frozenset[str] | None) -> set[str]:
        """Return those other members that are not blocked, and are `named` if any are."""
        others = set(peers) - {self.overlay.my_id}
        if named is not None:
            others &= named
        return {peer for peer in others if not self.local.trust.blocks(peer)}

    def is_too_old(self, peer: str) -> bool:
        """Whether a member is linked, and its release has no `average`."""
        return peer in self.overlay.links and self.overlay.version_of(peer) < AVERAGES_SINCE

    def keeps_groups(self, peer: str) -> bool:
        """Whether a linked member's release knows kept groups and kept means."""
        return self.overlay.version_of(peer) >= KEPT_SINCE

    def linking_until(self, named: frozenset[str] | None) -> float:
        """Return until when new links to admitted members are worth waiting for."""
        unlinked = self.admitted(self._wanted_since.keys() - self.overlay.links.keys(), named)
        return max((self._wanted_since[peer] + LINKING_S for peer in unlinked), default=-math.inf)

    def open_data_link(self, peer: str) -> None:
        """Peers without learners have none by themselves, also after a lost link. Both ends have to
        ask for it, because only the end that has dialled can open it."""
        if (link := self.overlay.links.get(peer)) is not None:
            link.data_wanted.set()

    def send(self, peer: str, note: AverageNote) -> None:
        """Send a note. It has no values of a tensor, and passes no job's gate."""
        self.overlay.send_note(peer, NOTES.encode(note, self.overlay.version_of(peer)))
