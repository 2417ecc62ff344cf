"""Which version of gossipd each member runs: this peer tells the others by a signed notice.

Rules kept here:
- a notice names the incarnation of its member. It is ignored once the member has a higher
  incarnation, because the member may have been downgraded to a release that does not send its
  version;
- the releases before protocol version 18 do not send their version, and were all called 0.1.0;
- the text of a member is shown only if it has the form of a version.
"""

from __future__ import annotations

import re

from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import PROGRAM
from daemon.version import VERSION

TOLD_SINCE, EARLIER_RELEASES = 18, "0.1.0"
TEXT = re.compile(r"([0-9][0-9A-Za-z.+!-]{0,31}) ([0-9]{1,16})")


class MemberVersions:
    """The versions of the members' programs."""

    def __init__(self, local: LocalPeer, notices: Notices) -> None:
        self._local, self._notices = local, notices

    def known(self) -> dict[str, str]:
        """The versions by member id, as far as they are known."""
        overlay = self._local.overlay
        found = {}
        for notice in self._notices.newest(PROGRAM):
            told, record = TEXT.fullmatch(notice.text), overlay.members.get(notice.peer)
            if told and record is not None and int(told[2]) >= record.incarnation:
                found[notice.peer] = told[1]
        older = (peer for peer in overlay.links if overlay.version_of(peer) < TOLD_SINCE)
        return found | dict.fromkeys(older, EARLIER_RELEASES) | {overlay.my_id: VERSION}

    async def tell(self) -> None:
        """Tell the others this peer's version in each incarnation, until cancelled."""
        overlay = self._local.overlay
        while True:
            me, last = overlay.members.me, self._notices.own(PROGRAM)
            text = f"{VERSION} {me.incarnation}"
            is_new = last is None or last.text != text
            # Post only while this peer's certificate is valid by its own clock. With a wrong clock,
            # the notice would be dated outside that period, and neighbours would close the link.
            if is_new and overlay.links and overlay.signer.knows(me):
                self._notices.post(PROGRAM, text)
            await self._local.news()
