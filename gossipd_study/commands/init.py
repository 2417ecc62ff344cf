"""`gossipd init`: write configuration files, with every setting explained or for given data."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from cli.arguments import described
from gossipd.printable import printable
from gossipd.system.shell import quote
from gossipd.tasks.withholding import MIN_RECORDS
from gossipd_study.choices import Choices
from gossipd_study.commands.data import look, own_table, until_output_closes
from gossipd_study.commands.estimate import print_estimate
from gossipd_study.commands.init_flags import add_flags, settle
from gossipd_study.commands.plan_flags import plan_of
from gossipd_study.questions import Drafted, DraftJob


def add_commands(commands: Any) -> None:
    """Declare the command."""
    init = commands.add_parser("init", **described(
        "write gossipd.toml and job.toml: for your data, or with all settings explained",
        "gossipd init --data ward.csv --predict outcome", "gossipd init --data /data/scans",
        "gossipd init --data cohort.csv --predict died --time days",
        "gossipd init --data ward.csv --predict outcome --sites Cleveland,Budapest,Zurich --closed",
        "gossipd init --data ward.csv --predict died --sites Cleveland,Zurich --closed"
        " --statistics --compare arm --reference arm=placebo",
        "gossipd init --data ward.csv --predict outcome --epsilon 3 --owners 4 --rows 5000",
        "gossipd init", "gossipd init /etc/gossipd",
    ))  # fmt: skip
    init.set_defaults(run=until_output_closes(_init), has_owners=False)
    init.add_argument(
        "directory", nargs="?", type=Path, default=Path(), help="default: the current folder"
    )
    add_flags(init)


def _init(arguments: argparse.Namespace) -> int:
    job = arguments.directory / "job.toml"
    config = arguments.directory / "gossipd.toml"
    start = (
        f"to start with them: gossipd start --config {quote(str(config))} --job {quote(str(job))}"
    )
    settle(arguments)
    if arguments.data is None:
        if not (status := _write(arguments.directory, _explained(arguments))):
            _print_who_gets_weights(arguments)
            print(start)
        return status
    # Before a download, which can take minutes.
    if _are_taken(arguments.directory, (config.name, job.name)):
        return 1
    question = _question(arguments)
    drafted = look(question)
    if drafted is None:
        return 1
    texts = {"gossipd.toml": _own_settings(question), "job.toml": drafted.text}
    if status := _write(arguments.directory, texts):
        return status
    _print_warnings(drafted)
    if question.statistics and not question.epsilon:
        print_estimate(
            question.source,
            question.own,
            drafted.text,
            least=question.least,
            asked=arguments.ask_least_records,
            rows=question.rows,
            advice="to ask for a lower one, delete both files and draft again with"
            " --ask-least-records N",
        )
    if arguments.values:
        print("every site reads the values that you have listed, also rare ones")
    _print_who_gets_weights(arguments)
    check = (
        f"gossipd data check {quote(str(arguments.data))} --job {quote(str(job))}"
        f" --config {quote(str(config))}"  # it has the answers, such as those of --recode
    )
    print(f"read and correct {job}, then compare: {check}\n{start}")
    return 0


def _question(arguments: argparse.Namespace) -> DraftJob:
    """Turn the flags into the question for a draft."""
    from learner.job.data_sources import source_of

    choices = Choices(
        dict(arguments.column), arguments.censored_at, arguments.since, arguments.no_censoring
    )
    return DraftJob(
        source=source_of(arguments.data),
        own=own_table(arguments),
        least=arguments.least_records,
        events=arguments.event,
        choices=asdict(choices),
        trains=not arguments.no_model,
        predict=arguments.predict,
        kind=arguments.kind,
        owners=arguments.owners,
        rows=arguments.rows,
        time=arguments.time,
        classes=arguments.classes,
        base=arguments.base,
        secure_aggregation=arguments.secure_aggregation,
        sites=arguments.sites,
        epsilon=arguments.epsilon,
        statistics=arguments.statistics,
        closed=arguments.closed,
        plan=asdict(plan_of(arguments)),
    )


def _print_warnings(drafted: Drafted) -> None:
    from learner.schema import toml_value

    for name, warning in drafted.warnings.items():
        text = " ".join(str(warning).split())
        print(printable(f"gossipd: warning: {toml_value(name)}: {text}"), file=sys.stderr)
    if drafted.questions:
        print(
            "gossipd: open questions; to answer, delete both files and draft again:",
            file=sys.stderr,
        )
    for position, question in enumerate(drafted.questions, 1):
        print(printable(f"  {position}. {question}"), file=sys.stderr)


def _print_who_gets_weights(arguments: argparse.Namespace) -> None:
    """Tell the founder of an open job for several owners that it is open."""
    if arguments.closed or arguments.owners < 2:
        return
    trains = not arguments.no_model and plan_of(arguments).allows_model
    shared = "the weights" if trains else "what the sites announce about it"
    if arguments.sites:
        remedy = "To keep it to its sites, give --closed, or set study.closed in job.toml"
    else:
        remedy = "To keep it to named sites, give --sites and --closed"
    print(f"this job is open: any member of the network can get {shared}. {remedy}")


def _own_settings(question: DraftJob) -> str:
    """Write the founder's gossipd.toml."""
    from learner.schema import toml_value

    own = dict(question.own)
    own.pop("codebook", None)  # the job has what the daemon needs of it
    kind, _, path = question.source.partition(":")
    lines = [
        "# Settings of this peer alone. All of them: gossipd init ANOTHER_FOLDER",
        "[data]",
        f"source = {toml_value(f'{kind}:{Path(path).expanduser().absolute()}')}",
        *(f"{key} = {toml_value(value)}" for key, value in own.items() if isinstance(value, str)),
    ]
    for key, table in own.items():  # as sections, to which hints add lines later
        if isinstance(table, dict):
            lines.append(f"[data.{key}]")
            lines += [f"{toml_value(name)} = {toml_value(value)}" for name, value in table.items()]
    if question.least != MIN_RECORDS:
        lines += ["[share]", f"least_records = {question.least}"]
    if question.secure_aggregation:
        lines += ["[privacy]", "secure_aggregation = true  # this peer trains no other job"]
    return "\n".join(lines) + "\n"


def _explained(arguments: argparse.Namespace) -> dict[str, str]:
    """Return the texts of both files with every setting explained, by their names."""
    from daemon.config.settings import Config
    from learner.job.settings import Job
    from learner.schema import commented_toml, toml_value

    texts = {
        "gossipd.toml": commented_toml(
            Config,
            heading="Configuration of one gossipd peer. Every key is optional and shown with its"
            " default.\nPrecedence: flag > GOSSIPD_* variable > this file > default.",
        ),
        "job.toml": commented_toml(
            Job,
            heading="A gossipd job: what a network trains, and how. Every key is optional and shown"
            "\nwith its default. Start a network with: gossipd start --job job.toml",
        ),
    }
    if arguments.sites:
        roster = f"sites = {toml_value(arguments.sites)}"
        texts["job.toml"] = texts["job.toml"].replace("# sites = []", roster)
    if arguments.closed:
        texts["job.toml"] = texts["job.toml"].replace("# closed = false", "closed = true")
    if arguments.has_owners:
        least = f"min_peers = {arguments.owners}"
        texts["job.toml"] = texts["job.toml"].replace("# min_peers = 1", least)
    if not arguments.secure_aggregation:
        return texts
    off = "# secure_aggregation = false"
    on = "secure_aggregation = true"
    return {name: text.replace(off, on) for name, text in texts.items()}


def _are_taken(directory: Path, names: Iterable[str]) -> bool:
    """Whether one of these files exists, which is then printed."""
    taken = [name for name in names if (directory / name).exists()]
    if taken:
        message = f"gossipd: {' and '.join(taken)} exist in {directory.absolute()}; nothing written"
        print(message, file=sys.stderr)
    return bool(taken)


def _write(directory: Path, texts: dict[str, str]) -> int:
    """Write new files. Returns the exit code."""
    if _are_taken(directory, texts):
        return 1
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in texts.items():
            (directory / name).write_text(text, encoding="utf-8", newline="\n")
    except OSError as error:
        print(f"gossipd: cannot write there: {error}", file=sys.stderr)
        return 1
    for name in texts:  # only now, because a closed output ends the program
        print(f"wrote {directory / name}")
    return 0
