"""Describes the code of a job for `job.show`, and ties an approval to the text that was read.

That is either a model's code, or a script that the leader offers (`daemon.job.offers`).
"""

from __future__ import annotations

import contextlib
from dataclasses import replace

import trio

from daemon.advice.offered_script import whole_text
from daemon.control.errors import refused
from daemon.job.local_job import LocalJob
from daemon.job.offers.command import takes_offers
from daemon.job.offers.files import BadOffer, Offer
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.reach import reach_to_read
from gossipd.api.approval import BroughtCode, OfferedFiles, OfferedScript
from gossipd.system import shell
from learner.job.brought_code import code_hash
from learner.job.settings import Job
from learner.sandbox.confinement import FILES, NETWORK, PROCESSES, not_prevented, readable_places

# It suggests no command that confirms, because it does not show the job's settings.
READ_FIRST = (
    "the job brings code, {file}, whose hash begins with {start}. Read it with: gossipctl job code;"
    " then see the whole job, and how to approve it: gossipctl job approve"
)
NOT_ARRIVED = "no neighbour has given the job's code yet; try again in a minute"
MIN_HASH = 16  # the fewest digits of a model's code's hash that an approval must give


async def check_code_was_read(job: LocalJob, posted: PostedJob, given_hash: str) -> str:
    """Raise RpcError if the job has code to approve, and `given_hash` is not that of its text.

    Returns the terms of the offered script that the caller has so approved, or ''.
    """
    terms = job.board.limits.offer_terms(posted.job)  # before an await, after which it may differ
    has_offer = job.board.has_unread_offer(posted)
    brought = await describe_code(job, posted.job, before=None, with_offer=has_offer)
    if brought is None:
        return ""
    if brought["text"] is None:
        problem = brought["script"]["problem"] if has_offer else ""
        raise refused(problem or NOT_ARRIVED)
    # A leader can write two texts whose hashes begin alike, so a script needs its whole hash.
    min_digits = len(brought["hash"]) if has_offer else MIN_HASH
    if len(given_hash) < min_digits or not brought["hash"].startswith(given_hash):
        raise refused(READ_FIRST.format(**brought, start=brought["hash"][:MIN_HASH]))
    return terms if has_offer else ""


async def describe_code(
    job: LocalJob, settings: Job, before: Job | None, *, with_offer: bool
) -> BroughtCode | None:
    """Describe the code that a job brings, for `show`; None if it brings none. `before` is the job
    that the owner has approved earlier, so that the two codes can be compared. An offered script is
    described only `with_offer`.
    """
    if with_offer and settings.experiment.script:
        return await _describe_offer(job, settings.experiment.script)
    if not settings.brings_code:
        return None
    attachments = job.attachments
    text = await attachments.code(settings)
    had_code = before is not None and before.brings_code
    # For the current job, `reads` must name the data that this peer would really give the code.
    if job.posted is not None and settings is job.posted.job:
        settings = replace(settings, data=replace(settings.data, source=job.board.allowed_source()))
    return {
        "file": settings.model.name.partition(":")[0],
        "text": text,
        "hash": code_hash(text) if text is not None else "",
        "before": await attachments.code(before) if before is not None and had_code else None,
        "not_prevented": list(not_prevented()),
        "reads": readable_places(reach_to_read(job.config, settings)),
    }


async def _describe_offer(job: LocalJob, digest: str) -> BroughtCode:
    script: OfferedScript = {
        "offered": None,
        "before": await _approved_files(job),
        "problem": "",
        "packages": [],
        "command": "",
        "writes": "",
    }
    brought: BroughtCode = {
        "file": "",
        "text": None,
        "hash": "",
        "before": None,
        "not_prevented": [FILES, NETWORK, PROCESSES],
        "reads": [],
        "script": script,
    }
    try:
        offer = await job.attachments.offer(digest)
    except BadOffer as error:
        script["problem"] = f"the offered script cannot be approved, because it {error}"
        return brought
    if offer is None:
        return brought
    script["offered"] = _files_of(offer)
    script["packages"] = await trio.to_thread.run_sync(offer.packages)
    brought["file"] = offer.main
    brought["text"] = "\n".join(whole_text(_files_of(offer)))
    brought["hash"] = digest
    if takes_offers(job.board.limits.script):
        command = job.script.offered_command(offer.main, digest)
        script["command"] = shell.join(command.words)
        if command.reach is not None:
            script["writes"] = str(command.working_folder)
            brought["not_prevented"] = list(not_prevented())
            brought["reads"] = command.readable_places()
    return brought


async def _approved_files(job: LocalJob) -> OfferedFiles | None:
    """Return the last script that the owner has approved, if it is still stored."""
    digest = job.board.approval.script.partition(" ")[0]
    with contextlib.suppress(BadOffer):
        if digest and (offer := await job.attachments.offer(digest, may_fetch=False)):
            return _files_of(offer)
    return None


def _files_of(offer: Offer) -> OfferedFiles:
    return {"main": offer.main, "files": offer.files}
