"""Declares the command `gossipd run`, which `cli.peer.script` carries out."""

from __future__ import annotations

import argparse
import shutil
from pathlib import Path
from typing import Any

from cli.arguments import add_set_flag, described, job_of
from gossipd.system.folders import DATA_FOLDER_TEXT


def add_commands(commands: Any) -> None:
    """Declare the command."""
    run = commands.add_parser("run", **described(
        "train with your own script, as a peer of a network",
        "gossipd run train.py --epochs 10", "gossipd run --join gossipd-… train.py",
        "gossipd run --set lr=0.03 --set epochs=5 train.py",
        "gossipd run --queue --offer --set lr=0.03 train.py",
        "gossipd run --from 2 --best --set lr=0.001 train.py",
        "gossipd run torchrun --nproc-per-node 2 train.py", "gossipd run ./my-flower-app",
    ))  # fmt: skip
    run.description = (
        "Run a training script that calls gossipd.attach"
        " (gossipd manual scripts), or the folder of a Flower app (gossipd manual flower)."
        " A daemon is started for it, unless one runs already."
    )
    run.set_defaults(run=_run)
    add = run.add_argument
    add("--config", type=Path, help="the daemon's configuration file")
    add("--job", type=Path, help="job file (TOML); its keys also hold for later runs")
    add("--name", help="name of this peer; default: host name")
    add("--data-dir", help=f"the daemon's data directory; default: {DATA_FOLDER_TEXT}")
    add("--listen", metavar="HOST:PORT", help="address for other peers")
    add("--join", action="append", metavar="TICKET", help="join a network (gossipctl invite)")
    add_set_flag(run)
    add("--fresh", action="store_true", help="repeat the experiment from new weights")
    add("--queue", action="store_true", help="let the daemon run it, after earlier experiments")
    add("--offer", action="store_true", help="send the script to the other owners, to approve")
    add("--from", dest="parent", metavar="RUN", help="begin from the last model of this run")
    add("--best", action="store_true", help="with --from: begin from that run's best model")
    add("--evaluate", action="store_true", help="with --from: take no step; all owners score it")
    add("script", nargs=argparse.REMAINDER, help="the script, folder or command, and its arguments")


def _run(arguments: argparse.Namespace) -> int:
    from cli.job_files import changes_in
    from cli.peer.queueing import queue_script
    from cli.peer.script import run_script
    from cli.script_command import script_command
    from learner.schema import Problem, SchemaError

    if not arguments.script:
        hint = "write: gossipd run SCRIPT.py"
        raise SchemaError([Problem("command line", "SCRIPT", "is missing", hint)])
    # Read the job file before a daemon starts, so that a mistake in it is reported at once.
    changes = None if arguments.job is None else changes_in(arguments.job)
    name, *script_arguments = arguments.script
    # In `gossipd run python train.py`, the first word is a program, even if a folder has the same
    # name. A folder wins only if it has a pyproject.toml, as a Flower app does.
    is_program = not name.endswith(".py") and shutil.which(name) is not None
    if not is_program or Path(name, "pyproject.toml").is_file():
        arguments.script = script_command(Path(name), script_arguments) or arguments.script
    if not arguments.queue:
        return run_script(arguments, changes)
    first_job = None if arguments.job is None else job_of(arguments.job, has_script=True)
    return queue_script(arguments, first_job)
