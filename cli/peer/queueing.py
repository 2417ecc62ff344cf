"""Carries out `gossipd run --queue`, which leaves the script to a daemon that keeps running."""

from __future__ import annotations

import argparse
import os
import shutil
import sys

from cli.peer.script_daemon import ONLY_AT_START
from cli.peer.script_job import submit_first_job
from gossipd.client import UNREACHABLE, USAGE, ControlError
from gossipd.daemon import connect
from gossipd.printable import printable
from learner.job.settings import Job

NO_DAEMON = "--queue needs a daemon that stays; start one first: gossipd start"


def queue_script(arguments: argparse.Namespace, job: Job | None) -> int:
    """Add the command `arguments.script` to the queue, and return the exit code. `job` comes from
    --job."""
    try:
        print(_add(arguments, job))
    except ControlError as error:
        reason = NO_DAEMON if error.exit_code == UNREACHABLE else printable(str(error))
        print(f"gossipd run: {reason}", file=sys.stderr)
        return error.exit_code
    return 0


def _add(arguments: argparse.Namespace, job: Job | None) -> str:
    """Returns what the user is told. Raises ControlError."""
    for name in ONLY_AT_START:
        if getattr(arguments, name):
            raise ControlError(USAGE, f"--queue starts no daemon; give --{name} to gossipd start")
    # The daemon may have another PATH than this terminal.
    program, *words = arguments.script
    if (path := shutil.which(program)) is None:
        raise ControlError(USAGE, f"{program} is neither a .py file nor a program")
    daemon = connect(arguments.data_dir)
    if job is not None:
        submit_first_job(daemon, job)
    entry = daemon.call(
        "queue.add",
        command=[os.path.abspath(path), *words],
        folder=os.getcwd(),
        values=arguments.set,
        fresh=arguments.fresh,
        offer=arguments.offer,
        parent=arguments.parent or "",
        best=arguments.best,
        evaluates=arguments.evaluate,
    )
    lines = [f"queued as entry {entry['number']}; see: gossipctl job queue"]
    if files := entry["start"].get("offered_files"):
        lines.append(f"all members get these files with its run: {', '.join(files)}")
    return "\n".join(lines)
