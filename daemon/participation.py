"""Lets a node enter its network, save the member table regularly, and leave the network.

A job on the daemon's command line is posted only if the network has no job yet. A peer that joins
an existing network learns that only from a neighbour. So its job is deferred until it has a link,
and has run for OFFER_AFTER_S.
"""

from __future__ import annotations

import logging

import trio

from daemon.identity.joining import seeds
from daemon.job.posting.authors import MayNotSubmit
from daemon.job.posting.board import JobRejected
from daemon.node import Node
from daemon.storage.store import StoreFailed
from learner.job.reading import default_script_job
from learner.job.settings import Job
from overlay.addresses import split_address
from overlay.machine.events import Join

log = logging.getLogger("gossipd")

SAVE_MEMBERS_S = 1.0
OFFER_AFTER_S = 3.0
LEAVE_TIMEOUT_S = 4.0


async def enter_network(node: Node, job: Job | None) -> None:
    """Dial the configured peers, and post or defer the job from the command line."""
    overlay = node.overlay
    store = node.store
    host, port = split_address(overlay.address)
    if port:
        store.put({"port": str(port), "host": host})
    if addresses := seeds(node.config.overlay.join, store):
        overlay.step(Join(addresses))
    posted = node.catalogue.first.posted
    has_no_job = job is None and posted is None
    if has_no_job and node.config.learner.script and node.credentials.is_founder:
        job = default_script_job()
    if job is None:
        return
    if posted is not None:
        node.catalogue.first.spreader.report_ignored(job)
    elif not node.config.overlay.join:
        await _post(node, job)
    else:
        node.catalogue.first.spreader.defer(job)


async def keep_members(node: Node) -> None:
    """Save the member table regularly, so that the daemon can rejoin after a restart.

    Also post the deferred job once it is clear that the network has no job.
    """
    began = trio.current_time()
    while True:
        await trio.sleep(SAVE_MEMBERS_S)
        # If the clock was wrong at the start, `keeper` has held back the stored members whose
        # certificates seemed invalid. Add them once they are valid.
        if node.signer is not None and (now_valid := node.keeper.returned(node.signer)):
            log.info("%d members have valid certificates now: the clock was set", len(now_valid))
            node.overlay.remember(now_valid)
        await _save_members(node)
        has_waited = trio.current_time() - began > OFFER_AFTER_S
        if has_waited and node.overlay.network_id and node.overlay.links:
            job = node.catalogue.first.spreader.take_deferred()
            if job is not None:
                await _post(node, job)


async def leave_network(node: Node) -> None:
    """Tell the neighbours that this peer leaves, and save the member table."""
    with trio.move_on_after(LEAVE_TIMEOUT_S):
        await node.overlay.leave()
        await _save_members(node)


async def _save_members(node: Node) -> None:
    await node.keeper.save(node.overlay.table, node.overlay.network_id)


async def _post(node: Node, job: Job) -> None:
    """Post a job from the command line; if the disk is full, retry later."""
    try:
        await node.catalogue.first.submit(job)
    except (MayNotSubmit, JobRejected) as error:
        node.report("job.ignored", {"reason": str(error)})
    except StoreFailed as error:
        log.debug("the job is not posted yet: %s", error)  # `Store.tell` reports the failure, once
        node.catalogue.first.spreader.defer(job)
