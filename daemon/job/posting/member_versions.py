"""Which version of gossipd each member runs: this peer tells the others by a signed notice.

Rules kept here:
- a notice names the incarnation of its member. It is ignored once the member has a higher
  incarnation, because the member may have been downgraded to a release that does not send its
  version;
- the releases before protocol version 18 do not send their version, and were all called 0.1.0.
  Only a link shows their protocol version, which is remembered for the member's incarnation;
- the text of a member is shown only if it has the form of a version.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable

import trio

from daemon.job.posting.notices import MAX_PROGRAMS, Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import PROGRAM
from daemon.version import VERSION
from learner.job.sections.study import STUDIES_SINCE

TOLD_SINCE, EARLIER_RELEASES = 18, "0.1.0"
# The protocol version of each release that tells its version, the oldest first.
PROTOCOLS = {"0.2.0": 18, "0.3.0": 19, "0.4.0": 19}
# A member that has not told its version for so long is taken to run an earlier release. A guess at
# how long a notice travels through a busy network.
SILENT_S = 30.0
TEXT = re.compile(r"([0-9][0-9A-Za-z.+!-]{0,31}) ([0-9]{1,16})")


class MemberVersions:
    """The versions of the members' programs."""

    def __init__(
        self, local: LocalPeer, notices: Notices, touch: Callable[[], None] | None = None
    ) -> None:
        """`touch` wakes the tasks of all jobs."""
        self._local, self._notices, self._touch = local, notices, touch or local.touch
        self._silent_until: dict[str, float] = {}  # by member, in Trio's time
        self._linked: dict[str, tuple[int, int]] = {}  # incarnation and protocol at the last link

    def known(self) -> dict[str, str]:
        """The versions by member id, as far as they are known."""
        older = (peer for peer, protocol in self._of_links().items() if protocol < TOLD_SINCE)
        me = self._local.overlay.my_id
        return self._told() | dict.fromkeys(older, EARLIER_RELEASES) | {me: VERSION}

    def protocols(self) -> dict[str, int]:
        """The protocol versions of other members by id, as far as they are known. That of a link is
        never above this peer's."""
        told = {peer: PROTOCOLS[name] for peer, name in self._told().items() if name in PROTOCOLS}
        told.pop(self._local.overlay.my_id, None)
        return told | self._of_links()

    def silent(self) -> set[str]:
        """The live members of unknown version, in a network that passes versions on. They run an
        earlier release, are linked only to such members, or have just joined."""
        members = self._local.overlay.members
        if members.live_count > MAX_PROGRAMS:
            return set()
        live = {record.peer_id for record in members.live()}
        return live - self.known().keys() - self._of_links().keys()

    def _of_links(self) -> dict[str, int]:
        """The protocol versions of the neighbours, and of former ones that tell no version."""
        overlay = self._local.overlay
        now = {peer: overlay.version_of(peer) for peer in overlay.links}
        told = self._told() if self._linked else {}
        former = {
            peer: protocol
            for peer, (incarnation, protocol) in self._linked.items()
            if peer not in told
            and (record := overlay.members.get(peer))
            and record.incarnation == incarnation
        }
        return former | now

    def _remember_links(self) -> None:
        get = self._local.overlay.members.get
        self._linked = {
            peer: (record.incarnation, protocol)
            for peer, protocol in self._of_links().items()
            if protocol < TOLD_SINCE and (record := get(peer))
        }

    def _told(self) -> dict[str, str]:
        overlay = self._local.overlay
        found = {}
        for notice in self._notices.newest(PROGRAM):
            told, record = TEXT.fullmatch(notice.text), overlay.members.get(notice.peer)
            if told and record is not None and int(told[2]) >= record.incarnation:
                found[notice.peer] = told[1]
        return found

    def _note_older(self) -> float:
        """Keep `LocalPeer.older`. Returns when it may change by itself, in Trio's time."""
        now, before = trio.current_time(), self._silent_until
        self._silent_until = {peer: before.get(peer, now + SILENT_S) for peer in self.silent()}
        older = {peer for peer, protocol in self.protocols().items() if protocol < STUDIES_SINCE}
        older |= {peer for peer, until in self._silent_until.items() if until <= now}
        if older != self._local.older:
            self._local.older = frozenset(older)
            self._touch()
        return min((at for at in self._silent_until.values() if at > now), default=math.inf)

    async def tell(self) -> None:
        """Tell the others this peer's version in each incarnation, until cancelled."""
        overlay = self._local.overlay
        while True:
            self._remember_links()
            me, last = overlay.members.me, self._notices.own(PROGRAM)
            text = f"{VERSION} {me.incarnation}"
            is_new = last is None or last.text != text
            # Post only while this peer's certificate is valid by its own clock. With a wrong clock,
            # the notice would be dated outside that period, and neighbours would close the link.
            if is_new and overlay.links and overlay.signer.knows(me):
                self._notices.post(PROGRAM, text)
            with trio.move_on_at(self._note_older()):
                await self._local.news()
