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
    """Return the reason, by member id, for each member that would train but cannot read the job."""
    protocols = node.catalogue.versions.protocols()
    reason_by_protocol = {protocol: _reason(job, protocol) for protocol in set(protocols.values())}
    outdated = {
        peer: reason_by_protocol[protocol]
        for peer, protocol in protocols.items()
        if reason_by_protocol[protocol]
    }
    return (
        {peer: outdated[peer] for peer in _learners(node, job) if peer in outdated}
        if outdated
        else {}
    )


def perhaps_too_old(node: Node, job: LocalJob) -> dict[str, str]:
    """Like `too_old`, but for the members that have not announced their version.

    Old releases do not announce it. So these members are listed if the last such release cannot
    read the job.
    """
    silent = node.catalogue.versions.silent()
    if not silent or not (reason := _reason(job, ANNOUNCED_SINCE - 1)):
        return {}
    return {peer: reason for peer in _learners(node, job) if peer in silent}


def _learners(node: Node, job: LocalJob) -> list[str]:
    """Return the live members that train this job, or train the first job and could join it."""
    entries = (*node.overlay.members.live(), *job.local.overlay.members.live())
    return sorted({entry.peer_id for entry in entries if entry.learner})


def _reason(job: LocalJob, protocol: int) -> str:
    """Say why a member with this protocol version cannot train the job; '' if it can."""
    if _can_read(job, protocol):
        return ""
    needed_release = next(
        (name for name, version in PROTOCOLS.items() if _can_read(job, version)), VERSION
    )
    return (
        f"its gossipd is too old for this job, which needs an upgrade to {needed_release} or later"
    )


def _can_read(job: LocalJob, protocol: int) -> bool:
    """Whether a protocol version has all that the job uses. Added jobs came with JOBS_SINCE."""
    if job.posted is None or protocol >= PROTOCOL_VERSION:
        return True
    return not (job.id and protocol < JOBS_SINCE) and not unknown_to(protocol, job.posted.job)
