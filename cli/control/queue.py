"""The command `gossipctl job queue`, which shows and changes what `gossipd run --queue` adds."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cli.control.command import Arguments, Commands, present
from cli.tables import table
from cli.without_daemon import also_without_daemon
from gossipd.client import Target, call
from gossipd.system import shell

if TYPE_CHECKING:
    from gossipd.api.queue import Queue, QueueEntry

EMPTY = "the queue is empty; to add an experiment: gossipd run --queue --set KEY=VALUE SCRIPT"
RUN_STAYS = "a run that it has begun stays until the next one; to end it now: gossipctl job stop"


def add_queue_action(group: Commands) -> None:
    """Declare the command in the group `job`."""
    command = group.add(
        "queue",
        "show the experiments that this peer trains in turn, cancel one, or retry one",
        _queue,
        "gossipctl job queue",
        "gossipctl job queue --cancel 3",
        "gossipctl job queue --retry 2",
    )
    change = command.add_mutually_exclusive_group()
    change.add_argument("--cancel", type=int, metavar="ENTRY", help="drop this entry, or end it")
    change.add_argument(
        "--retry", type=int, metavar="ENTRY", help="queue this failed entry again, as it was"
    )


@also_without_daemon
def _queue(target: Target, arguments: Arguments) -> None:
    if arguments.cancel is not None:
        entry = call(target, "queue.cancel", {"number": arguments.cancel})
        present(lambda: entry, lambda _: f"cancelled; {RUN_STAYS}", arguments)
        return
    if arguments.retry is not None:
        entry = call(target, "queue.retry", {"number": arguments.retry})
        present(lambda: entry, lambda _: f"entry {arguments.retry} is queued again", arguments)
        return
    rows = {}
    if not arguments.json:
        runs = call(target, "job.runs")["runs"]
        rows = {run["run"]: str(run["row"]) for run in runs if run.get("row")}
    present(partial(call, target, "queue.list"), partial(queue_table, rows), arguments)


def queue_table(rows: dict[str, str], answer: Queue) -> str:
    """Format the queue. `rows` has the runs' numbers in `gossipctl job runs`, by their ids."""
    if not (entries := answer["entries"]):
        return EMPTY
    cells = [
        [
            entry["number"],
            entry["state"],
            ", ".join(rows[run] for run in entry["runs"] if run in rows) or None,
            shell.join(_as_typed(entry, rows)),
        ]
        for entry in entries
    ]
    notes = [f"entry {entry['number']}: {entry['reason']}" for entry in entries if entry["reason"]]
    if any(entry["state"] == "failed" for entry in entries):
        notes.append("to queue a failed entry again: gossipctl job queue --retry ENTRY")
    log = Path(entries[0]["log"])
    notes.append(f"output: {log.parents[1] / 'ENTRY' / log.name}")
    return "\n".join([table(["ENTRY", "STATE", "RUNS", "EXPERIMENT"], cells), "", *notes])


def _as_typed(entry: QueueEntry, rows: dict[str, str]) -> list[str]:
    """Return about the words that have followed `gossipd run --queue`."""
    start = entry["start"]
    words = ["--offer"] if start.get("offer") else []
    if parent := start.get("parent"):
        words += ["--from", rows.get(parent, parent)]
        words += ["--best"] if start.get("parent_best") else []
        words += ["--evaluate"] if start.get("evaluates") else []
    for key, value in entry["values"].items():
        words += ["--set", f"{key}={value}"]
    command = entry["command"]
    return words + (command[1:] if shell.is_python(command[0]) else command)
