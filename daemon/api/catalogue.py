"""The control API's methods for several jobs in one network: list, add, join, leave and remove."""

from __future__ import annotations

from typing import Any

from daemon.advice.secure_sums import LEAVING
from daemon.api.job.posting import NO_ORDERS, check_company, checked_job
from daemon.catalogue import Terms, has_revoked_author
from daemon.control.auditing import note_run
from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.job.local_job import LocalJob
from daemon.job.posting.authors import NotAnAuthor
from daemon.job.posting.board import JobRejected
from daemon.job.posting.orders import REMOVE
from daemon.node import Node
from gossipd.messages import Message, Remedy

SHORT = 4  # digits of an id
FIRST = "the network's first job cannot be removed; replace it: gossipctl job submit FILE"


@method("job.list", read_only=True)
async def jobs(node: Node, /) -> dict[str, Any]:
    """The network's jobs, the first one first.

    `job` is the id of an added job, '' for the first one; `joined`: this peer trains it;
    `trainers`: the names of the members that do; `author_revoked`: new members do not get it.
    The rest is as in train.status and job.show."""
    return {"jobs": [_brief(job) for job in node.catalogue.shown()]}


@method("job.add")
async def add(
    node: Node,
    /,
    job: dict[str, Any] | None = None,
    toml: str | None = None,
    data: str = "",
    script: str = "",
    priority: int = 0,
) -> dict[str, Any]:
    """Put a job (as an object, or as TOML text) beside the others, and train it here.

    The others as in job.join."""
    parsed = await checked_job(node.config, job, toml)
    check_company(node.catalogue.first, parsed)
    try:
        added = await node.catalogue.add(parsed, Terms(True, data, script, priority))
    except (NotAnAuthor, JobRejected) as error:
        raise refused(Message.of(error)) from None
    await note_run(node.config.data_dir, added.name, added.run)
    return _answer(added)


@method("job.join", on_page=("name",))
async def join(
    node: Node, /, name: str, data: str = "", script: str = "", priority: int = 0
) -> dict[str, Any]:
    """Train a job of job.list, by its name or id. It may wait for the owner's approval.

    `data`: the source of this peer's data for it; `script`: the command of its training
    script. '' is as in the configuration. Of jobs that cannot run at the same time, one with a
    higher `priority` goes first."""
    return await _take_part(node, name, Terms(True, data, script, priority))


@method("job.leave", on_page=True)
async def leave(node: Node, /, name: str) -> dict[str, Any]:
    """Train a job of job.list no longer. Its model and its approval stay, and the others go on.

    A `warning` says if their sums could reveal this peer's update."""
    is_exposed = named(node, name).approval_keeper.summed()
    return await _take_part(node, name, Terms()) | ({"warning": LEAVING} if is_exposed else {})


@method("job.remove")
async def remove(node: Node, /, name: str) -> dict[str, Any]:
    """End an added job at all peers, for good. Needs the right to submit jobs."""
    if (job := named(node, name)) is node.catalogue.first:
        raise refused(FIRST)
    try:
        job.orders.give(REMOVE)
    except NotAnAuthor:
        raise refused(NO_ORDERS) from None
    return _answer(job)


async def _take_part(node: Node, name: str, terms: Terms) -> dict[str, Any]:
    job = named(node, name)
    if job is node.catalogue.first and not node.config.learner.enabled:
        raise RpcError(Code.NOT_TRAINING, "this daemon was started without a learner")
    return _answer(await node.catalogue.join(job, terms))


def named(node: Node, name: str) -> LocalJob:
    """The job with this name, run or beginning of an id. Raises RpcError (job_invalid)."""
    found = [job for job in node.catalogue.shown() if name in (job.name, job.run)]
    # A new job may have taken the name of one whose author was revoked.
    found = [job for job in found if not (job.id and has_revoked_author(job))] or found
    if not found and len(name) >= SHORT:  # an id also finds a removed job, whose models are here
        found = [job for job in node.catalogue.jobs() if job.id.startswith(name)]
    if len(found) != 1:
        what = f"{len(found)} jobs are" if found else "no job is"
        message = Message(
            f"{what} called {name[:64]!r}",
            Remedy(
                "gossipctl job list shows them, with their ids", page="choose one from the list"
            ),
        )
        raise job_invalid(message)
    return found[0]


def _answer(job: LocalJob) -> dict[str, Any]:
    return {"job": job.id, "name": job.name, "joined": job.is_trained}


def _brief(job: LocalJob) -> dict[str, Any]:
    """One job of the list."""
    local, posted = job.local, job.posted
    assert posted is not None
    brief = posted.brief()
    author = brief["author"]
    trainers = [
        record.peer_id
        for record in local.overlay.members.live()
        if record.learner and record.peer_id not in local.progress.withdrawals
    ]
    if posted.job.study.closed:
        of_sites = local.sites.members_of_all(posted.job.study.sites)
        trainers = [peer for peer in trainers if peer in of_sites]
    return {
        **brief,
        **_answer(job),
        "trainers": [local.name_of(peer) for peer in trainers],
        "author_name": author and local.name_of(author),
        "author_revoked": has_revoked_author(job),
        "unapproved": job.board.unapproved,
        "withdrawal": job.board.withdrawal,
        "state": local.progress.state,
        "round": local.progress.position.round,
        "rounds": posted.job.training.rounds,
    }
