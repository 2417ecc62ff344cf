"""The commands for a network with several jobs: `gossipctl job list`, add, join, leave, remove."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.approval import approve
from cli.control.command import Arguments, Commands, present, shows
from cli.control.withdrawal import LEAVING_KEEPS_APPROVAL
from cli.job_files import job_in
from cli.tables import table
from gossipd.client import Target, call

if TYPE_CHECKING:
    from gossipd.api.jobs import JobList, JobMembership, ListedJob


def add_actions(group: Commands) -> None:
    """Declare the actions of `gossipctl job` for several jobs."""
    group.add(
        "list", "list the network's jobs, and who trains them", shows("job.list", jobs),
        "gossipctl job list",
    )  # fmt: skip
    add = group.add(
        "add", "put a job beside the others, and train it here", _add,
        "gossipctl job add language.toml",
    )  # fmt: skip
    add.add_argument("file", type=Path, help="a job file (TOML)")
    join = group.add(
        "join", "train a job of the list, too", _join,
        "gossipctl job join language", "gossipctl job join language --data /data/letters",
    )  # fmt: skip
    for command in (add, join):
        command.add_argument("--data", default="", help="this peer's data for it, as for gossipd"
            " start; default: as configured")  # fmt: skip
        command.add_argument(
            "--train", metavar="COMMAND", default="", help="the command of your training script"
        )
        command.add_argument(
            "--priority",
            type=int,
            default=0,
            help="of jobs that share a learner (learner.jobs_at_once), those with a higher one go"
            " first",
        )
    leave = group.add(
        "leave", "train a job no longer; its model stays, and it withdraws nothing",
        shows("job.leave", left, "name"), "gossipctl job leave language",
    )  # fmt: skip
    remove = group.add(
        "remove", "end an added job at all peers, for good", shows("job.remove", removed, "name"),
        "gossipctl job remove language",
    )  # fmt: skip
    for command in (join, leave, remove):
        command.add_argument("name", metavar="NAME", help="a job from 'job list', or its id")


def _terms(arguments: Arguments) -> dict[str, Any]:
    """Return the parameters that say how this peer takes part: its data, script and priority."""
    from learner.job.data_sources import source_of  # imported here: few commands need it

    data = source_of(arguments.data)  # turns a bare path into KIND:PATH
    kind, colon, path = data.partition(":")
    # Make the path absolute, as in csv:/data/table.csv, because the daemon has another working
    # directory. Two other forms have a colon too: package.module:name, and a drive (`C:`).
    if colon and "." not in kind and not Path(data).drive:
        data = f"{kind}:{Path(path).expanduser().absolute()}"
    return {"data": data, "script": arguments.train, "priority": arguments.priority}


def _add(target: Target, arguments: Arguments) -> None:
    wanted = job_in(arguments.file) | _terms(arguments)
    present(lambda: call(target, "job.add", wanted), joined, arguments)


def _join(target: Target, arguments: Arguments) -> None:
    """Run `gossipctl job join`. If the job then needs the owner's approval, ask for it at once."""
    wanted = {"name": arguments.name, **_terms(arguments)}
    answer = call(target, "job.join", wanted)
    present(lambda: answer, joined, arguments)
    job = target._replace(job=answer["job"])
    if arguments.json:
        return
    shown = call(job, "job.show")
    if shown["job"] is not None and shown["unapproved"]:
        approve(job, arguments)


def joined(answer: JobMembership) -> str:
    """Format the answer of `gossipctl job add` and `gossipctl job join`."""
    name = answer["name"]
    text = f"this peer takes part in {name}; how it goes: gossipctl --job {name!r} status"
    return f"{text}\n{answer['warning']}" if "warning" in answer else text


def left(answer: JobMembership) -> str:
    """Format the answer of `gossipctl job leave`."""
    warning = f"\nATTENTION: {answer['warning']}" if "warning" in answer else ""
    kept = LEAVING_KEEPS_APPROVAL.format(program=f"gossipctl --job {answer['name']!r}")
    return f"this peer does not train {answer['name']} any more\n{kept}{warning}"


def removed(answer: JobMembership) -> str:
    """Format the answer of `gossipctl job remove`."""
    return f"all peers are told to end {answer['name']}"


def jobs(answer: JobList) -> str:
    """Format the answer of `gossipctl job list`."""
    if not answer["jobs"]:
        return "there is no job yet; submit one with: gossipctl job submit job.toml"
    rows = [
        (
            job["name"],
            job["job"][:8] or None,  # the first job has no id
            _state(job),
            ", ".join(job["trainers"]) or "nobody",
            f"{job['author_name']} (revoked)" if job.get("author_revoked") else job["author_name"],
        )
        for job in answer["jobs"]
    ]
    return table(("JOB", "ID", "HERE", "TRAINED BY", "AUTHOR"), rows)


def _state(job: ListedJob) -> str:
    if job.get("withdrawal"):  # comes first, because "unapproved" is then set too
        return str(job["withdrawal"])
    if job["unapproved"]:
        return "waits for you"
    if not job["joined"]:
        return "not joined"
    return f"{job['state']}, round {job['round']} of {job['rounds']}"
