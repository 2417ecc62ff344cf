"""`gossipd lab`: experiments, their results and loss landscapes on one machine."""

from __future__ import annotations

import argparse
import importlib
import sqlite3
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from gossipd.printable import escape_output
from learner.errors import LearnerError
from learner.experiments.commands import EXIT_REFUSED, EXIT_USAGE, MODEL_HELP, STORE
from learner.schema import SchemaError

DAMAGED = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
RECOVER = (
    "the store's results.sqlite is damaged. To get back what can be read: sqlite3 results.sqlite"
    " .recover | sqlite3 recovered.sqlite; then give the new file the old name"
)
# The options of an argument that names stored runs.
RUNS: dict[str, Any] = {
    "nargs": "+",
    "metavar": "RUN",
    "help": "a number or key of 'lab list', or an experiment",
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line. Returns the exit status: 0, 1 for a job that cannot run, 2 for invalid
    input."""
    options = parser().parse_args(arguments)
    escape_output()  # experiments, stores and data may come from other people
    # Import the command's module only now: it loads PyTorch, and --help should not wait for that.
    module, _, function = options.act.partition(":")
    act = getattr(importlib.import_module(f"learner.experiments.commands.{module}"), function)
    try:
        return int(act(options))
    except (SchemaError, OSError, sqlite3.Error) as error:
        # The lowest byte of SQLite's error code is its general kind.
        is_damaged = getattr(error, "sqlite_errorcode", 0) & 0xFF in DAMAGED
        print(RECOVER if is_damaged else error, file=sys.stderr)
        return EXIT_USAGE
    except LearnerError as error:
        print(error, file=sys.stderr)
        return EXIT_REFUSED


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(prog="gossipd lab", description=__doc__)
    commands = top.add_subparsers(required=True, metavar="COMMAND")

    def add(name: str, help: str, act: str, *examples: str) -> argparse.ArgumentParser:
        """Add a subcommand. `act` names its function as MODULE:FUNCTION, in `commands`."""
        command: argparse.ArgumentParser = commands.add_parser(
            name, help=help, description=f"{help[0].upper()}{help[1:]}.",
            formatter_class=argparse.RawDescriptionHelpFormatter,
            epilog="examples:\n" + "\n".join(f"  gossipd lab {example}" for example in examples),
        )  # fmt: skip
        command.set_defaults(act=act)
        return command

    _add_run(add)
    _add_store_commands(add)
    _add_drawing_commands(add)
    split = add(
        "split", "show how a job's data is split among the peers", "split:split",
        "split job.toml --png split.png",
    )  # fmt: skip
    split.add_argument("file", type=Path, help="a job file")
    split.add_argument("--png", type=Path, help="also draw a figure")
    split.add_argument("--data-dir", default="", help="where torchvision's data sets lie")
    split.add_argument("--json", action="store_true", help="print one JSON object")
    return top


def _add_run(add: Any) -> None:
    run = add(
        "run", "run experiment files, or go on with them (gossipd manual laboratory)", "queued:run",
        "run experiment.toml", "run first.toml second.toml", "run experiment.toml --engine ray",
    )  # fmt: skip
    run.add_argument(
        "files",
        type=Path,
        nargs="+",
        metavar="FILE",
        help="experiments, which run in this order; one that fails does not stop the others",
    )
    run.add_argument("--out", type=Path, help=f"folder for results; default: {STORE}. With this"
                     " option also Parquet files and a plot")  # fmt: skip
    run.add_argument("--again", action="store_true", help="repeat runs whose results are stored")
    run.add_argument(
        "--workers", type=_workers, default=0, help="runs at a time; default: all cores"
    )
    run.add_argument(
        "--threads", type=_threads, default=1, help="torch threads per run; default: 1"
    )
    run.add_argument(
        "--device", default="auto", help="such as cpu or cuda:1; default: a GPU if there is one"
    )
    run.add_argument("--engine", choices=("local", "ray"), default="local",
                     help="where to compute: this machine, or a Ray cluster")  # fmt: skip
    run.add_argument("--data-dir", default="", help="where torchvision's data sets lie")
    run.add_argument("--json", action="store_true", help="print one JSON object for each file")
    run.add_argument("--quiet", action="store_true", help="no progress bar")


def _add_store_commands(add: Any) -> None:
    shown = add("list", "list all stored runs", "stored_runs:list_runs", "list")
    show = add("show", "show a run: settings, figures and measures", "stored_runs:show", "show 12")
    show.add_argument("runs", **RUNS)
    compare = add("compare", "show how runs differ", "stored_runs:compare", "compare 3 12")
    compare.add_argument("runs", **RUNS)
    delete = add("delete", "delete runs with their models", "stored_runs:delete", "delete 3 4 5")
    delete.add_argument("runs", **RUNS)
    export = add("export", "write all tables to files", "stored_runs:export", "export csv")
    export.add_argument("format", choices=("csv", "parquet"))
    _add_store_option(shown, show, compare, delete, export)


def _add_drawing_commands(add: Any) -> None:
    landscape = add(
        "landscape", "draw the loss around the models of a run", "stored_runs:landscape",
        "landscape 12 models --png plane.png", "landscape 12 paths --on peer:3 --png paths.pdf",
    )  # fmt: skip
    landscape.add_argument("run", help="a number or key of 'lab list'")
    landscape.add_argument("kind", choices=("random", "models", "paths"))
    landscape.add_argument("--on", default="held-out", help="held-out (default), or peer:K")
    landscape.add_argument("--size", type=int, default=25, help="points in each direction")
    landscape.add_argument("--samples", type=int, default=500)
    landscape.add_argument("--png", type=Path, help="the picture (.png, .pdf or .svg)")
    line = add(
        "line", "the loss on the line between two stored models", "line_between:line",
        "line 12:0 12:1 --png barrier.png", "line 12 14",
    )  # fmt: skip
    line.add_argument("models", nargs=2, metavar="MODEL", help=MODEL_HELP)
    line.add_argument("--on", default="held-out", help="held-out (default), or peer:K")
    line.add_argument("--samples", type=int, default=500)
    line.add_argument("--png", type=Path, help="also draw it (.png, .pdf or .svg)")
    report = add(
        "report", "write a page about experiments", "stored_runs:report",
        "report --html results.html",
    )  # fmt: skip
    report.add_argument("experiment", nargs="*", help="default: all")
    report.add_argument("--html", type=Path, default=Path("report.html"))
    _add_store_option(landscape, line, report)


def _add_store_option(*commands: argparse.ArgumentParser) -> None:
    for command in commands:
        command.add_argument("--out", type=Path, default=STORE, help=f"folder; default: {STORE}")


def _workers(text: str) -> int:
    if not (text.isascii() and text.isdecimal()):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of runs; 0 is all cores")
    return int(text)


def _threads(text: str) -> int:
    if not (text.isascii() and text.isdecimal() and 1 <= int(text) <= 1024):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of threads; 1 to 1024")
    return int(text)


if __name__ == "__main__":
    raise SystemExit(main())
