"""Tracks which release of gossipd each member runs, so that owners learn who has to upgrade.

There are two sources. Each member announces its release, such as "0.9.0", in a signed notice on the
topic PROGRAM. And a link shows the neighbour's protocol version, such as 26.

A peer refuses a job with a setting that it does not know, and its owner then sees no job. So the
other peers tell their owners, by what they know of its version (`unknown_to`).

Rules kept here:
- a notice names the incarnation of its member. It is ignored once the member has a higher
  incarnation, because the member may have restarted with another release;
- a notice is ignored unless its text is a release and an incarnation, such as "0.9.0 7".
"""

from __future__ import annotations

from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.group import Group
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import Program
from daemon.job.state.topics import PROGRAM
from daemon.version import VERSION
from learner.job.settings import Job
from learner.schema import declared
from overlay.wire.messages import OLDEST_RELEASE, OLDEST_VERSION

TOO_OLD = f"its gossipd is too old for this job, which needs an upgrade to {VERSION} or later"


def unknown_to(version: int, job: Job) -> list[str]:
    """List what `job` uses and protocol version `version` does not have: settings, such as
    "training.passes", and values, such as "data.preparation=8"."""
    unknown = []
    for setting in declared(Job):
        value = setting.value_in(job)
        if setting.since > version and value != setting.default:
            unknown.append(setting.name)
        used_values = value if isinstance(value, tuple) else (value,)
        for choice, since in setting.values_since.items():
            if since > version and choice in used_values:
                unknown.append(f"{setting.name}={choice}")
    return unknown


class MemberVersions:
    """The members' releases."""

    def __init__(self, local: LocalPeer, notices: Notices) -> None:
        self._local = local
        self._notices = notices

    def known(self) -> dict[str, str]:
        """Return the releases by member id, as far as they are known."""
        overlay = self._local.overlay
        releases = {}
        for peer, program in self._notices.read_newest(PROGRAM).items():
            entry = overlay.members.get(peer)
            if entry is not None and program.incarnation >= entry.incarnation:
                releases[peer] = program.release
        return releases | {overlay.my_id: VERSION}

    def too_old(self, posted: PostedJob | None, group: Group) -> dict[str, str]:
        """Return the reason, by id, for each member that would train a job but cannot read it.
        `group` is the job's. A member that trains the first job could join an added one."""
        overlay = self._local.overlay
        older = {peer for peer, release in self.known().items() if release == OLDEST_RELEASE}
        older -= overlay.links.keys()  # a link tells more than a notice
        older |= {peer for peer in overlay.links if overlay.version_of(peer) == OLDEST_VERSION}
        if not older or posted is None or not unknown_to(OLDEST_VERSION, posted.job):
            return {}
        entries = (*overlay.members.live(), *group.members.live())
        learners = {entry.peer_id for entry in entries if entry.learner}
        return dict.fromkeys(sorted(older & learners), TOO_OLD)

    async def announce(self) -> None:
        """Tell the others this peer's release in each incarnation, until cancelled."""
        overlay = self._local.overlay
        while True:
            me = overlay.members.me
            program = Program(VERSION, me.incarnation)
            has_changed = not self._notices.is_published(PROGRAM, program)
            # Post only while this peer's certificate is valid by its own clock. With a wrong clock,
            # the notice would be dated outside that period, and neighbours would close the link.
            if has_changed and overlay.links and overlay.signer.knows(me):
                self._notices.publish(PROGRAM, program)
            await self._local.news()
