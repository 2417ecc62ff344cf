"""The control API's methods for a network with several jobs: list, add, join, leave and remove."""

from __future__ import annotations

from daemon.advice.secure_sums import LEAVING
from daemon.api.job.job_files import checked_job
from daemon.api.job.posting import NO_ORDERS, check_enough_members
from daemon.catalogue import Terms, has_revoked_leader
from daemon.control.auditing import note_run
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError, job_invalid, refused
from daemon.job.local_job import LocalJob
from daemon.job.posting.authors import MayNotSubmit
from daemon.job.posting.board import JobRejected
from daemon.job.state.run_table import is_in_table
from daemon.job.state.topics import REMOVE
from daemon.node import Node
from gossipd.api.jobs import JobList, JobMembership, ListedJob
from gossipd.api.parameters import DataSource, JobName, JobTable, JobToml, Priority, ScriptCommand
from gossipd.messages import Message, Remedy
from learner.job.combinations import weakness

SHORT = 4  # the fewest digits of an id by which a job can be named
FIRST = "the network's first job cannot be removed; replace it: gossipctl job submit FILE --replace"


@method("job.list", read_only=True)
async def jobs(node: Node, /) -> JobList:
    """The network's jobs, the first one first."""
    return {"jobs": [_list_entry(job) for job in node.catalogue.shown()]}


@method("job.add", errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED], audit=Audit(shows=("data",)))
async def add(
    node: Node,
    /,
    job: JobTable = None,
    toml: JobToml = None,
    data: DataSource = "",
    script: ScriptCommand = "",
    priority: Priority = 0,
) -> JobMembership:
    """Put a job (as an object, or as TOML text) beside the others, and train it here."""
    parsed = await checked_job(node.config, job, toml)
    check_enough_members(node.catalogue.first, parsed)
    terms = Terms(joined=True, data=data, script=script, priority=priority)
    try:
        added = await node.catalogue.add(parsed, terms)
    except (MayNotSubmit, JobRejected) as error:
        raise refused(Message.of(error)) from None
    await note_run(node.config.data_dir, added.name, added.run)
    answer = _membership(added)
    if warning := weakness(parsed):  # settings that are allowed, but work badly
        answer["warning"] = warning
    return answer


@method(
    "job.join",
    on_page=("name",),
    errors=[Code.JOB_INVALID, Code.NOT_TRAINING],
    audit=Audit(shows=("name", "data")),
)
async def join(
    node: Node,
    /,
    name: JobName,
    data: DataSource = "",
    script: ScriptCommand = "",
    priority: Priority = 0,
) -> JobMembership:
    """Train a job of job.list, by its name or id. It may wait for the owner's approval."""
    terms = Terms(joined=True, data=data, script=script, priority=priority)
    return await _join_or_leave(node, name, terms)


@method(
    "job.leave",
    on_page=True,
    errors=[Code.JOB_INVALID, Code.NOT_TRAINING],
    audit=Audit(shows=("name",), is_always_possible=True),
)
async def leave(node: Node, /, name: JobName) -> JobMembership:
    """Train a job of job.list no longer. Its model and its approval stay, and the others go on."""
    # If updates repeat, the difference between this peer's last secure sum and later sums without
    # it could reveal its update. `last_sum_members` is empty unless there is that risk.
    is_exposed = named(node, name).approval_keeper.last_sum_members()
    answer = await _join_or_leave(node, name, Terms(joined=False))
    if is_exposed:
        answer["warning"] = LEAVING
    return answer


@method("job.remove", errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED], audit=Audit(shows=("name",)))
async def remove(node: Node, /, name: JobName) -> JobMembership:
    """End an added job at all peers, for good. Needs the right to submit jobs."""
    if (job := named(node, name)) is node.catalogue.first:
        raise refused(FIRST)
    try:
        job.orders.give(REMOVE)
    except MayNotSubmit:
        raise refused(NO_ORDERS) from None
    return _membership(job)


async def _join_or_leave(node: Node, name: str, terms: Terms) -> JobMembership:
    """Apply the owner's choices for a job, its `terms`."""
    job = named(node, name)
    if job is node.catalogue.first and not node.config.learner.enabled:
        raise RpcError(Code.NOT_TRAINING, "this daemon was started without a learner")
    return _membership(await node.catalogue.join(job, terms))


def named(node: Node, name: str) -> LocalJob:
    """Find a job by its name, its current run, or the beginning of its id. Raises RpcError
    (job_invalid).
    """
    matches = [job for job in node.catalogue.shown() if name in (job.name, job.run)]
    # If a new job has taken the name of a job whose leader was revoked, prefer the new job.
    matches = [job for job in matches if not (job.id and has_revoked_leader(job))] or matches
    # An id also finds a removed job, because its models are still stored here.
    if not matches and len(name) >= SHORT:
        matches = [job for job in node.catalogue.jobs() if job.id.startswith(name)]
    if len(matches) != 1:
        what = f"{len(matches)} jobs are" if matches else "no job is"
        message = Message(
            f"{what} called {name[:64]!r}",
            Remedy(
                "gossipctl job list shows them, with their ids", page="choose one from the list"
            ),
        )
        raise job_invalid(message)
    return matches[0]


def _membership(job: LocalJob) -> JobMembership:
    return {"job": job.id, "name": job.name, "joined": job.is_trained}


def _list_entry(job: LocalJob) -> ListedJob:
    local = job.local
    posted = job.posted
    assert posted is not None
    brief = posted.brief()
    leader = brief["author"]
    trainers = [
        entry.peer_id
        for entry in local.overlay.members.live()
        if entry.learner and entry.peer_id not in local.progress.withdrawals
    ]
    if posted.job.study.closed:
        site_members = local.sites.members_of_all(posted.job.study.sites)
        trainers = [peer for peer in trainers if peer in site_members]
    return {
        **brief,
        "job": job.id,
        "name": job.name,
        "joined": job.is_trained,
        "has_run_table": is_in_table(posted.job),
        "trainers": [local.name_of(peer) for peer in trainers],
        "author_name": leader and local.name_of(leader),
        "author_revoked": has_revoked_leader(job),
        "unapproved": job.board.unapproved,
        "withdrawal": job.board.withdrawal,
        "state": local.progress.state,
        "round": local.progress.position.round,
        "rounds": posted.job.training.rounds,
    }
