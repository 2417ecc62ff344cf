"""Finds the members whose gossipd is too old for a job, and the release that they need.

Such a member cannot say so itself: it only sees that there is no job. So this peer concludes it
from the member's version (`daemon.job.posting.member_versions`).
"""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.job.posting.member_versions import ANNOUNCED_SINCE, PROTOCOLS
from daemon.job.posting.older_peers import unknown_to
from daemon.job.state.messages import JOBS_SINCE
from daemon.node import Node
from daemon.version import VERSION
from overlay.wire.messages import PROTOCOL_VERSION


def too_old(node: Node, job: LocalJob) -> dict[str, str]:
    """The live members with a learner that cannot read the job, with the reason, by id."""
    protocols = node.catalogue.versions.protocols()
    reasons = {protocol: _reason(job, protocol) for protocol in set(protocols.values())}
    outdated = {
        peer: reasons[protocol] for peer, protocol in protocols.items() if reasons[protocol]
    }
    return (
        {peer: outdated[peer] for peer in _learners(node, job) if peer in outdated}
        if outdated
        else {}
    )


def perhaps_too_old(node: Node, job: LocalJob) -> dict[str, str]:
    """Like `too_old`, for the members that have not announced their version. They are listed if no
    release from before such announcements can read the job."""
    silent = node.catalogue.versions.silent()
    if not silent or not (reason := _reason(job, ANNOUNCED_SINCE - 1)):
        return {}
    return {peer: reason for peer in _learners(node, job) if peer in silent}


def _learners(node: Node, job: LocalJob) -> list[str]:
    """Return the learners of this job, and those of the first job, which could join this one."""
    records = (*node.overlay.members.live(), *job.local.overlay.members.live())
    return sorted({record.peer_id for record in records if record.learner})


def _reason(job: LocalJob, protocol: int) -> str:
    """Why a member with this protocol version does not train the job, '' if it can."""
    if _can_read(job, protocol):
        return ""
    needed = next((name for name, version in PROTOCOLS.items() if _can_read(job, version)), VERSION)
    return f"its gossipd is too old for this job, which needs an upgrade to {needed} or later"


def _can_read(job: LocalJob, protocol: int) -> bool:
    if job.posted is None or protocol >= PROTOCOL_VERSION:
        return True
    return not (job.id and protocol < JOBS_SINCE) and not unknown_to(protocol, job.posted.job)
