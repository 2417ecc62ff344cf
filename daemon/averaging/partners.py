"""Finds the members with which this peer can compute a mean, and keeps links to them.

A peer normally has links to only a few members, but a mean needs a link between any two of its
members. So each user announces itself in a notice, and all users keep links to each other.

The notice does not say which mean the peer wants, so it need not change with each call. A peer that
keeps a mean stays a user.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

import trio

from daemon.job.posting.notices import Notices
from daemon.job.state.average_notes import AverageNote
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import NOTES
from daemon.job.state.topics import AVERAGES
from overlay.runtime import Overlay
from overlay.topology.mixing_graph import Choice

# How long a peer stays a user after its last call. A caller that is late for a mean learns so over
# a link, and only users and regular neighbours have one.
LINKED_S = 3600.0
# Enough for four means with the most members. Each further user would cost all other users a link.
MAX_USERS = 64
# How long a new link is waited for. A notice and a dial, even through a relay, usually take less. A
# member that takes longer cannot be reached, and must not delay every call.
LINKING_S = 5.0


class Partners:
    """The overlay, as `average` uses it."""

    def __init__(self, overlay: Overlay, local: LocalPeer, notices: Notices) -> None:
        """`local` and `notices` belong to the network's first job."""
        self.overlay = overlay
        self.local = local
        self._notices = notices
        # The members to which this peer has asked for links, each with the Trio time since when.
        self._wanted_since: dict[str, float] = {}

    def users(self) -> set[str]:
        """Return the live members that have called `average` lately, and this peer."""
        authors = self._notices.read_newest(AVERAGES)
        return {self.overlay.my_id, *filter(self.overlay.members.is_live, authors)}

    def follow(self, *, is_in_use: bool) -> None:
        """Update this peer's notice and the links that it asks for. `is_in_use` says whether this
        peer counts as a user. Call this whenever that or the users may have changed.

        With more than MAX_USERS users, the links that were asked for stay as they are.
        """
        self._notices.publish(AVERAGES, is_in_use)
        wanted = frozenset(self.users() if is_in_use else ())
        if wanted != self._wanted_since.keys() and len(wanted) <= MAX_USERS:
            now = trio.current_time()
            self._wanted_since = {peer: self._wanted_since.get(peer, now) for peer in wanted}
            # The overlay keeps the links of each job's graph. So the users are registered like a
            # job with a complete graph. An empty set removes that job.
            self.overlay.set_job(AVERAGES.name, Choice("complete"), wanted)

    def admitted(self, peers: Iterable[str], named: frozenset[str] | None) -> set[str]:
        """Return the members of `peers` that may be in a mean with this peer: they are not blocked,
        and are in `named` unless that is None. This peer itself is left out.
        """
        others = set(peers) - {self.overlay.my_id}
        if named is not None:
            others &= named
        return {peer for peer in others if not self.local.trust.blocks(peer)}

    def linking_until(self, named: frozenset[str] | None) -> float:
        """Return the Trio time until which missing links to admitted members are worth
        waiting for.
        """
        unlinked = self.admitted(self._wanted_since.keys() - self.overlay.links.keys(), named)
        return max((self._wanted_since[peer] + LINKING_S for peer in unlinked), default=-math.inf)

    def open_data_link(self, peer: str) -> None:
        """Ask for the data link to a member.

        Peers that do not train do not open it by themselves, neither at first nor after a lost
        link. Both ends have to ask for it, because only the end that has dialled can open it.
        """
        if (link := self.overlay.links.get(peer)) is not None:
            link.data_wanted.set()

    def send(self, peer: str, note: AverageNote) -> None:
        """Send a note to a member. It has no values of a tensor, so it need not pass a job's checks
        of what may leave the peer.
        """
        self.overlay.send_note(peer, NOTES.encode(note, self.overlay.version_of(peer)))
