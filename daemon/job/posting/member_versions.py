"""Tracks which release of gossipd each member runs, so that owners learn who has to upgrade.

There are two sources. Each member announces its release, such as "0.3.0", in a signed notice on the
topic PROGRAM. And a link shows the neighbour's protocol version, such as 19.

Rules kept here:
- a notice names the incarnation of its member. It is ignored once the member has a higher
  incarnation, because the member may have been downgraded to a release that sends no such notice;
- the releases before protocol version 18 send none, and were all called 0.1.0. Only a link shows
  their protocol version, which is remembered for the member's incarnation;
- a notice is ignored unless its text is a release and an incarnation, such as "0.3.0 7".
"""

from __future__ import annotations

import math
from collections.abc import Callable

import trio

from daemon.job.posting.notices import MAX_PROGRAMS, Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import Program
from daemon.job.state.topics import PROGRAM
from daemon.version import VERSION
from learner.job.sections.study import STUDIES_SINCE

ANNOUNCED_SINCE = 18  # the first protocol version whose members announce their release
EARLIER_RELEASES = "0.1.0"
# The protocol version of each release since ANNOUNCED_SINCE, the oldest first.
PROTOCOLS = {
    "0.2.0": 18,
    "0.3.0": 19,
    "0.4.0": 20,
    "0.5.0": 21,
    "0.6.0": 22,
    "0.7.0": 23,
    "0.8.0": 25,
    "0.9.0": 26,
}
# A member that has not announced its release within this time is assumed to be too old to do so.
# It is a guess at how long a notice travels through a busy network.
SILENT_S = 30.0


class MemberVersions:
    """The members' releases and protocol versions."""

    def __init__(
        self, local: LocalPeer, notices: Notices, touch: Callable[[], None] | None = None
    ) -> None:
        """`touch` wakes the tasks of all jobs."""
        self._local = local
        self._notices = notices
        self._touch = touch or local.touch
        self.older = frozenset[str]()  # the members whose releases are too old for studies
        # By member id: the Trio time from which a `silent` member is taken to be `older`.
        self._silent_until: dict[str, float] = {}
        # By member id: (incarnation, protocol version) at the last link, if below ANNOUNCED_SINCE.
        self._older_links: dict[str, tuple[int, int]] = {}

    def known(self) -> dict[str, str]:
        """Return the releases by member id, as far as they are known."""
        releases = self._announced_releases()
        for peer, protocol in self._link_protocols().items():
            if protocol < ANNOUNCED_SINCE:
                releases[peer] = EARLIER_RELEASES
        releases[self._local.overlay.my_id] = VERSION
        return releases

    def protocols(self) -> dict[str, int]:
        """Return the protocol versions of other members by id, as far as they are known.

        For a neighbour it is the version of the link, which is never above this peer's."""
        protocols = {}
        for peer, release in self._announced_releases().items():
            if release in PROTOCOLS and peer != self._local.overlay.my_id:
                protocols[peer] = PROTOCOLS[release]
        return protocols | self._link_protocols()

    def silent(self) -> set[str]:
        """Return the live members whose release is unknown. They run an earlier release, are linked
        only to such members, or have just joined."""
        members = self._local.overlay.members
        # In so large a network, these notices reach only neighbours, so silence says nothing.
        if members.live_count > MAX_PROGRAMS:
            return set()
        live = {entry.peer_id for entry in members.live()}
        return live - self.known().keys() - self._link_protocols().keys()

    def _link_protocols(self) -> dict[str, int]:
        """Return the protocol versions that links have shown: the current links, and the earlier
        ones in `_older_links` whose member has neither restarted nor announced a release since.
        """
        overlay = self._local.overlay
        announced = self._announced_releases() if self._older_links else {}  # only to save work
        protocols = {}
        for peer, (incarnation, protocol) in self._older_links.items():
            entry = overlay.members.get(peer)
            if peer not in announced and entry is not None and entry.incarnation == incarnation:
                protocols[peer] = protocol
        for peer in overlay.links:
            protocols[peer] = overlay.version_of(peer)
        return protocols

    def _remember_links(self) -> None:
        linked = {}
        for peer, protocol in self._link_protocols().items():
            entry = self._local.overlay.members.get(peer)
            if protocol < ANNOUNCED_SINCE and entry is not None:
                linked[peer] = (entry.incarnation, protocol)
        self._older_links = linked

    def _announced_releases(self) -> dict[str, str]:
        """Return the releases that members have announced in their current incarnations, by id."""
        releases = {}
        for peer, program in self._notices.read_newest(PROGRAM).items():
            entry = self._local.overlay.members.get(peer)
            if entry is not None and program.incarnation >= entry.incarnation:
                releases[peer] = program.release
        return releases

    def _update_older(self) -> float:
        """Update `older`. Returns the Trio time at which the next silent member will join it."""
        now = trio.current_time()
        self._silent_until = {
            peer: self._silent_until.get(peer, now + SILENT_S) for peer in self.silent()
        }
        older = {peer for peer, protocol in self.protocols().items() if protocol < STUDIES_SINCE}
        next_deadline = math.inf
        for peer, deadline in self._silent_until.items():
            if deadline <= now:
                older.add(peer)
            else:
                next_deadline = min(next_deadline, deadline)
        if older != self.older:
            self.older = frozenset(older)
            self._touch()
        return next_deadline

    async def announce(self) -> None:
        """Tell the others this peer's release in each incarnation, until cancelled.

        Also keeps `older` up to date."""
        overlay = self._local.overlay
        while True:
            self._remember_links()
            me = overlay.members.me
            program = Program(VERSION, me.incarnation)
            has_changed = not self._notices.is_published(PROGRAM, program)
            # Post only while this peer's certificate is valid by its own clock. With a wrong clock,
            # the notice would be dated outside that period, and neighbours would close the link.
            if has_changed and overlay.links and overlay.signer.knows(me):
                self._notices.publish(PROGRAM, program)
            next_deadline = self._update_older()
            with trio.move_on_at(next_deadline):
                await self._local.news()
