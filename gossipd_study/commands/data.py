"""`gossipd data check`: what a model will see of this peer's data."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.arguments import described, job_of
from cli.confirmation import add_shown_flag
from gossipd.printable import printable, printable_lines
from gossipd.system.shell import quote
from gossipd_study.questions import CheckData
from learner.questions import Answer, Checked, Question

if TYPE_CHECKING:
    from daemon.config.remembered import Start
    from learner.job.settings import Job


def add_commands(commands: Any) -> None:
    """Declare the command."""
    from gossipd_study.commands.estimate import add_estimate  # it imports this module

    data = commands.add_parser("data", **described(
        "look at your data before anybody joins", "gossipd data check ward.csv"
    ))  # fmt: skip
    group = data.add_subparsers(metavar="COMMAND", required=True)
    check = group.add_parser("check", **described(
        "show what the model will see of a table or a folder of images",
        "gossipd data check ward.csv", "gossipd data check ward.xlsx --job job.toml",
        "gossipd data check ward.csv --join TICKET",
        "gossipd data check ward.csv --job job.toml --match age=Alter --accept",
    ))  # fmt: skip
    check.set_defaults(run=until_output_closes(_check))
    check.add_argument("source", help="a file, a folder, or a data source such as npz:scans.npz")
    check.add_argument(
        "--job", help="also compare them with the job in this file; with --join, a job's name"
    )
    check.add_argument(
        "--join",
        metavar="TICKET",
        help="compare them with the job of the network that invites you, without joining it or"
        " using the ticket up; - reads the ticket from stdin",
    )
    check.add_argument(
        "--config",
        type=Path,
        help="gossipd.toml with your own words for columns and values, if it is not the daemon's",
    )
    check.add_argument(
        "--data-dir", help="the daemon's folder, which remembers where its gossipd.toml is"
    )
    check.add_argument(
        "--match",
        action="append",
        default=[],
        metavar="COLUMN[:VALUE]=YOURS",
        help="your name for a column of the job, as in age=Alter, or for one of its values, as in"
        " sex:female=2; repeatable",
    )
    check.add_argument(
        "--factor",
        action="append",
        default=[],
        metavar="COLUMN=NUMBER",
        help="what gives your numbers the job's unit, as in weight=0.001; repeatable",
    )
    check.add_argument(
        "--accept",
        action="store_true",
        help="write the proposed matching and these flags into gossipd.toml without a question",
    )
    add_shown_flag(check, "--accept")
    add_codebook(check)
    add_notation(check)
    add_estimate(group)


def until_output_closes(
    command: Callable[[argparse.Namespace], int],
) -> Callable[[argparse.Namespace], int]:
    """Make a command end without an error message before `| head`."""

    def run(arguments: argparse.Namespace) -> int:
        from gossipd.system.signals import run_until_output_closes  # not for --help

        return run_until_output_closes(lambda: command(arguments))

    return run


def add_codebook(parser: argparse.ArgumentParser) -> None:
    """Declare the flag for a codebook that is not in the table's file."""
    parser.add_argument(
        "--codebook",
        default="",
        metavar="FILE",
        help="REDCap's data dictionary, which describes the table's columns and codes",
    )


def add_notation(parser: argparse.ArgumentParser) -> None:
    """Declare the flags for files that do not tell how they are written."""
    parser.add_argument("--decimal", choices=(".", ","), help="the decimal mark in the table")
    parser.add_argument(
        "--dates",
        choices=("day first", "month first"),
        help="the order in dates such as 02/03/2024",
    )
    parser.add_argument(
        "--missing",
        action="append",
        default=[],
        type=_codes,
        metavar="[COLUMN=]CODES",
        help="what stands for a missing value, as in chol=0; or in all columns, as in"
        " --missing=-9,999; repeatable",
    )
    parser.add_argument(
        "--recode",
        action="append",
        default=[],
        type=_recoding,
        metavar="COLUMN:CELL=MEANING",
        help="what a cell stands for, as in age:300=91 or sex:M=Male; a cell that means what it"
        " says stands for itself; repeatable",
    )
    parser.add_argument(
        "--date-numbers",
        action="append",
        default=[],
        type=_count_of_dates,
        metavar="COLUMN=COUNT",
        help="how a column's numbers count dates, as in 'admitted=days from 1960' for SAS and"
        " Stata; repeatable",
    )


def _codes(text: str) -> tuple[str, list[str]]:
    name, _, codes = text.rpartition("=")
    if not all(stripped := [code.strip() for code in codes.split(",")]):
        raise argparse.ArgumentTypeError(f"{text!r} lacks a code; write it as in chol=0,999")
    return name or "*", stripped


def _recoding(text: str) -> tuple[str, str, str]:
    left, _, meaning = text.rpartition("=")
    name, _, cell = left.rpartition(":")
    if not (name and cell and meaning):
        raise argparse.ArgumentTypeError(f"{text!r} lacks a part; write it as in age:300=91")
    return name, cell, meaning


def _count_of_dates(text: str) -> tuple[str, str]:
    from learner.job.columns import DATE_NUMBERS

    name, _, count = text.rpartition("=")
    if not name or count not in DATE_NUMBERS:
        raise argparse.ArgumentTypeError(f"write COLUMN= and one of: {', '.join(DATE_NUMBERS)}")
    return name, count


def next_start(arguments: argparse.Namespace) -> Start:
    """The configuration that `gossipd start` would read. Raises SchemaError."""
    from daemon.config.remembered import recall

    flags = {"node.data_dir": str(arguments.data_dir)} if arguments.data_dir else {}
    return recall(arguments.config, flags=flags, environ=os.environ)


def own_table(
    arguments: argparse.Namespace, configured: dict[str, Any] | None = None
) -> dict[str, Any]:
    """What the flags and the configuration say of the owner's table."""
    own = dict(configured or {})
    chosen = {key: getattr(arguments, key, "") for key in ("decimal", "dates", "codebook")}
    for name, codes in arguments.missing:
        known = own.get("missing", {})
        own["missing"] = {**known, name: [*known.get(name, ()), *codes]}
    for name, cell, meaning in getattr(arguments, "recode", ()):
        matching = own.get("matching", {})
        if name in matching.get("values", {}):  # it goes first
            own["matching"] = _with_recoding(matching, name, cell, meaning)
        else:
            own = _with_recoding(own, name, cell, meaning)
    if arguments.date_numbers:
        own["date_numbers"] = {**own.get("date_numbers", {}), **dict(arguments.date_numbers)}
    chosen = {key: value for key, value in chosen.items() if value}
    if own.get("matching"):  # flags override what was accepted
        from learner.job.proposal import without

        overridden = [*chosen, *dict(arguments.date_numbers)]
        own["matching"] = without(own["matching"], overridden, ("notation", "date_numbers"))
    return own | chosen


def _with_recoding(settings: dict[str, Any], name: str, cell: str, meaning: str) -> dict[str, Any]:
    from learner.job.own_words import word_pairs, words_from

    values = settings.get("values", {})
    words = words_from([*word_pairs(values.get(name, {})), (meaning, cell)])
    return settings | {"values": {**values, name: words}}


def look(question: Question[Answer]) -> Answer | None:
    """Ask about data in a child process, which may need PyTorch.

    If they cannot be used, it prints the reason and returns None."""
    from learner.programs import ProgramFailed, ask
    from learner.protocol.libraries import NO_TORCH, lacks_torch

    if lacks_torch():
        sys.exit(f"gossipd: {NO_TORCH}")
    sys.stdout.flush()  # the child writes to the same terminal
    try:
        return ask(question)
    except ProgramFailed as error:
        print(f"gossipd: {printable_lines(str(error))}", file=sys.stderr)
        return None


def show_check(question: CheckData) -> int:
    """Print what a model will see of the data. Returns the exit code."""
    return print_check(look(question))


def print_check(checked: Checked | None) -> int:
    """Print the result of a check. Returns the exit code."""
    if checked is None:
        return 1
    print("\n".join(map(printable, checked.lines)))
    return 0 if checked.fits else 1


def _check(arguments: argparse.Namespace) -> int:
    from learner.job.data_sources import check_source, source_of

    is_invited = arguments.join is not None
    is_file = arguments.job is not None and not is_invited
    job = job_of(Path(arguments.job)) if is_file else None
    source = source_of(arguments.source)
    if wrong := check_source(source):
        is_there = Path(arguments.source).expanduser().exists()
        hint = "; write csv:PATH, npz:PATH or folder:PATH" if is_there else "; check the path"
        print(f"gossipd: {wrong}{hint}", file=sys.stderr)
        return 2
    start = next_start(arguments)
    if is_invited:
        return _check_invited(arguments, source, start)
    return _compare(arguments, source, job, start)


def _compare(arguments: argparse.Namespace, source: str, job: Job | None, start: Start) -> int:
    """Check the data, with the job if there is one. Returns the exit code."""
    from learner.job.analysis import why_too_many_terms

    if job is not None and (warning := why_too_many_terms(job)):
        print(f"gossipd: {warning}", file=sys.stderr)
    kind, _, path = source.partition(":")
    folders = (Path(), Path(path).expanduser().parent) if not arguments.config else ()
    beside = {os.path.realpath(folder / "gossipd.toml") for folder in folders}
    for file in sorted(filter(os.path.isfile, beside - {os.path.realpath(start.config.file)})):
        flag = f"--config {quote(file)}"
        note = f"{file} is not read, but {start.config.file}; to use it, give {flag}"
        print(f"gossipd: {printable(note)} here and at gossipd start", file=sys.stderr)
    if job is not None and job.data.columns and kind == "csv":
        from gossipd_study.commands.table_check import check_table  # few commands need it

        return check_table(arguments, source, job, start)
    if arguments.accept or arguments.match or arguments.factor or arguments.codebook:
        flags = "--match, --factor, --accept and --codebook"
        print(f"gossipd: {flags} need a table, and a job with columns: --job", file=sys.stderr)
        return 2
    own = own_table(arguments, start.config.own_table(job.name if job else ""))
    return show_check(CheckData(source, job.to_json() if job else "", own))


def _check_invited(arguments: argparse.Namespace, source: str, start: Start) -> int:
    """Compare the data with the job that the inviting member shows."""
    from gossipd.bases.libraries import lacking
    from gossipd.client import ControlError
    from gossipd_study.commands.invited_job import invited_job  # only --join needs the network

    try:
        job, others = invited_job(arguments.join, arguments.job or "")
    except ControlError as error:
        print(f"gossipd: {printable(str(error))}", file=sys.stderr)
        return error.exit_code
    print(f"job {printable(job.name)}: the ticket stays valid, and nothing about your data is sent")
    if others:
        print(f"other jobs, for --job: {printable(', '.join(others))}")
    if (base := job.base) is not None:
        print(f"base {base}, from {base.origin}; your daemon fetches it once you approve the job")
        if lack := lacking(base):
            print(lack)
    if job.privacy.secure_aggregation:
        print(
            f"secure aggregation in groups of at least {job.peers_needed}; a ticket shows no"
            " members, so you see them when you approve the job"
        )
    if job.trains_script:
        print("gossipd: no check: in this job, your script reads the data", file=sys.stderr)
        return 1
    return _compare(arguments, source, job, start)
