"""Runs all checks of `gossipctl doctor`."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.advice.absent_members import examine_absent
from daemon.advice.finding import Finding
from daemon.advice.job_checks import (
    about_job,
    examine_job,
    examine_partners,
)
from daemon.advice.machine_checks import examine_machine
from daemon.advice.network_checks import (
    duplicate,
    examine_connections,
    exclusion,
    membership,
)
from daemon.job.local_job import LocalJob
from daemon.node import Node


def examine(node: Node, job: LocalJob) -> Iterator[Finding]:
    """Check everything that often keeps a peer from training a job."""
    # If this peer was revoked from the network, no other finding matters.
    if (excluded := exclusion(node)) is not None:
        yield excluded
        return
    if (other_daemon := duplicate(node)) is not None:
        yield other_daemon
    yield from about_job(examine_job(node, job), job)
    yield membership(node)
    yield from examine_absent(node)
    yield from about_job(examine_partners(node, job), job)
    yield from examine_connections(node)
    yield from examine_machine(node)
