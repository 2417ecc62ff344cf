"""The control API's methods for the daemon itself: its status, doctor and events, and its stop."""

from __future__ import annotations

import os
import time
from typing import Annotated, Any

import trio

from daemon.advice import secure_sums
from daemon.advice.clock_watch import look_at_clock
from daemon.advice.doctor import examine
from daemon.advice.finding import Finding
from daemon.advice.headline import headline
from daemon.advice.identity_watch import other_daemon
from daemon.advice.network_checks import reach
from daemon.api.job.training import progress_of
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError
from daemon.events import newest
from daemon.job.local_job import LocalJob
from daemon.job.state.waiting import saving_s
from daemon.job.training import failed_epsilon
from daemon.job.training.checkpoint_folders import disk_usage
from daemon.node import Node
from daemon.version import VERSION
from gossipd.api.node import (
    Connection,
    Diagnosis,
    EventList,
    NodeInfo,
    NodeStatus,
    OwnCertificate,
    Stopping,
    Subscribed,
)
from gossipd.api.parameters import KindPrefix
from gossipd.messages import Message, Remedy
from gossipd.system.machine import rss_bytes
from overlay.runtime import Overlay


@method("node.info", read_only=True)
async def info(node: Node, /) -> NodeInfo:
    """The daemon's version, ids, addresses and files."""
    return {
        "version": VERSION,
        "pid": os.getpid(),
        "peer": node.overlay.my_id,
        "name": node.credentials.site or node.overlay.members.me.name,
        "site": node.credentials.site or None,
        "network": node.overlay.network_id,
        "listen": node.overlay.address,
        "addresses": list(node.overlay.members.me.addresses),
        "encrypted": node.signer is not None,
        "deputy": node.credentials.deputy_key is not None and not node.credentials.is_founder,
        **_own_certificate(node),
        "control": node.control_binds,
        "data_dir": str(node.config.data_dir),
        "config": config if await trio.Path(config := node.config.file).is_file() else "",
        "learner": node.config.learner.enabled,
        # A restart also stops the node, but the daemon goes on.
        "stopping": node.stopping and not node.wants_restart,
        "saving_s": sum(saving_s(job.local.progress) for job in node.catalogue.jobs()),
    }


@method("node.status", read_only=True)
async def status(node: Node, job: LocalJob, /) -> NodeStatus:
    """How training goes, and the state of the daemon."""
    live = node.overlay.members.live()
    posted = job.posted
    traffic = node.overlay.traffic()
    # The connections that this peer forwards for members that cannot reach each other.
    passed_on = node.overlay.passed_on()
    return {
        **await info(node),
        # A job can have its own folder and settings, so these two replace the values of `info`.
        "data_dir": str(job.config.data_dir),
        "learner": job.config.learner.enabled,
        "headline": headline(node, job).to_json(),
        "uptime_s": time.monotonic() - node.started_at,
        "clock": look_at_clock(node).to_json(),
        # A warning if another daemon runs with a copy of this peer's identity, or ''.
        "duplicate": str(other_daemon(node)),
        "members": len(live),
        "join_error": _join_error(node),
        "reach": reach(node).to_json() if node.signer is not None else None,
        "neighbours": sorted(node.overlay.links),
        "wanted": sorted(node.overlay.graph.wanted),  # the members to which it should have links
        "connections": connections(node.overlay),
        "train": progress_of(job),
        "paused": job.local.paused,
        "job": posted.brief() if posted else None,
        "base": job.base.to_json(),
        "sums": secure_sums.described(job),
        "unapproved": job.board.unapproved,
        "withdrawal": job.board.withdrawal,
        "other_jobs": [other.name for other in node.catalogue.shown() if other.id],  # added jobs
        "checkpoint_bytes": await node.store.in_thread(disk_usage, job.config.data_dir),
        "traffic": {
            "control_sent": traffic.control_sent,
            "control_received": traffic.control_received,
            "data_sent": traffic.data_sent,
            "data_received": traffic.data_received,
        },
        "passed_on": {"connections": passed_on.connections, "bytes": passed_on.bytes},
        "cpu_s": time.process_time(),
        "rss_bytes": rss_bytes(),
    }


@method("node.doctor", read_only=True)
async def doctor(node: Node, job: LocalJob, /) -> Diagnosis:
    """What may keep this peer from training, and what to do about it."""
    # Find the runs of earlier releases whose differential privacy guarantee ε did not hold.
    failed = await node.store.in_thread(failed_epsilon.failed_runs, node.store, job.config.data_dir)
    findings = [*examine(node, job)]
    if warning := failed_epsilon.notice(failed):
        findings.append(
            Finding("privacy", "problem", Message(warning, Remedy(failed_epsilon.REMEDY, page="")))
        )
    return {"findings": [finding.to_json() for finding in findings]}


@method("node.stop", on_page=True, audit=Audit(is_always_possible=True))
async def stop(node: Node, /) -> Stopping:
    """Leave the network and end the daemon."""
    node.stop()
    return {"stopping": True}


def connections(overlay: Overlay) -> dict[str, Connection]:
    """Describe the link to each neighbour, by its id."""
    return {
        peer: {
            "way": link.way,
            "round_trip_s": link.round_trip_s(),
            "received_bytes_s": link.speeds.received,
            "sent_bytes_s": link.speeds.sent,
        }
        for peer, link in sorted(overlay.links.items())
    }


@method("events.list", read_only=True)
async def list_events(
    job: LocalJob,
    /,
    since: Annotated[int, "the last `cursor` or `seq` that you have got; 0 for all"] = 0,
    prefix: KindPrefix = "",
    limit: Annotated[int, "at most so many, the newest"] = 200,
) -> EventList:
    """The kept events numbered above `since` whose kind begins with `prefix`.

    Unless `since` is 0, an event of kind `gap` stands for those that are lost, whatever `prefix`
    and `limit` are. Events beyond `limit` are not lost: `left_out` counts them."""
    log = job.local.events
    kept = log.since(since, prefix=prefix)
    events = newest(kept, limit)
    return {
        "events": [event.to_json() for event in events],
        "cursor": log.newest_seq,
        "left_out": len(kept) - len(events),
    }


@method(
    "events.subscribe", read_only=True, errors=[Code.NEEDS_WEBSOCKET, Code.TOO_MANY_SUBSCRIPTIONS]
)
async def subscribe(
    connection: Any,
    prefix: KindPrefix = "",
    since: Annotated[int | None, "first send the events after this number, as events.list"] = None,
) -> Subscribed:
    """Send events as they happen, as `event` notifications (websocket only)."""
    if connection is None:  # the client's websocket; None for a call over HTTP
        message = "events.subscribe needs the websocket /rpc; over HTTP use events.list"
        raise RpcError(Code.NEEDS_WEBSOCKET, message)
    cursor = connection.follow(prefix, since)
    return {"subscribed": prefix, "cursor": cursor}


def _own_certificate(node: Node) -> OwnCertificate:
    if node.signer is None:
        return {"role": None, "certificate_expires_at": None, "revoked": None}
    certified = node.signer.certified
    revocation = node.overlay.members.revocations.get(node.overlay.my_id)
    return {
        "role": certified.role,
        "certificate_expires_at": certified.expires_at,
        "revoked": None if revocation is None else (revocation.reason or "no reason was given"),
    }


def _join_error(node: Node) -> str:
    failures = node.events.since(0, prefix="dial.failed")
    alone = len(node.overlay.members.live()) == 1
    return str(failures[-1].data["reason"]) if failures and alone else ""
