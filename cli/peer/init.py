"""`gossipd init`: write configuration files, with every setting explained or for given data."""

from __future__ import annotations

import argparse
import math
import os
import re
import sys
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from cli.arguments import described
from cli.peer.data import add_codebook, add_notation, look, own_table
from gossipd.bases.pin import is_folder
from gossipd.printable import printable
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.job.choices import KINDS, Choices
from learner.questions import DraftJob

MOST_RECORDS = 10**12  # as training.rows
LEAST_EPSILON, MOST_EPSILON = 0.1, 100.0  # a smaller ε affords only a few steps


def add_command(commands: Any) -> None:
    """Declare the command."""
    init = commands.add_parser("init", **described(
        "write gossipd.toml and job.toml: for your data, or with all settings explained",
        "gossipd init --data ward.csv --predict outcome", "gossipd init --data /data/scans",
        "gossipd init --data cohort.csv --predict died --time days",
        "gossipd init --data ward.csv --predict outcome --sites Cleveland,Budapest,Zurich",
        "gossipd init --data ward.csv --predict outcome --sites Cleveland,Zurich --statistics",
        "gossipd init --data ward.csv --predict outcome --epsilon 3 --owners 4 --rows 5000",
        "gossipd init", "gossipd init /etc/gossipd",
    ))  # fmt: skip
    init.set_defaults(run=_init, has_owners=False)
    init.add_argument(
        "directory", nargs="?", type=Path, default=Path(), help="default: the current folder"
    )
    for add in (_add_data, _add_time, _add_study, _add_privacy, add_codebook, add_notation):
        add(init)


def _add_data(init: argparse.ArgumentParser) -> None:
    init.add_argument(
        "--data", metavar="SOURCE", help="draft the job from a table or a folder of images"
    )
    init.add_argument(
        "--predict", action="append", default=[], metavar="COLUMN",
        help="the column of the table that the model is to predict; repeatable",
    )  # fmt: skip
    init.add_argument(
        "--kind", choices=("category", "number"), default="",
        help="what that column has, if whole numbers may be classes or amounts",
    )  # fmt: skip
    init.add_argument(
        "--classes",
        action="extend",
        default=[],
        type=_classes,
        metavar="NAMES|FILE",
        help="the classes of all owners, if your data lack some: with commas between them, or a"
        " file with one in each line; repeatable",
    )
    init.add_argument(
        "--base",
        default="",
        type=_base,
        metavar="NAME|FOLDER|none",
        help="the pretrained model for pictures or free text: its name on the Hugging Face Hub, or"
        " its folder. By default, init chooses one and downloads it (docs/pretrained.md)",
    )
    init.add_argument(
        "--column",
        action="append",
        default=[],
        type=_column,
        metavar="NAME=KIND",
        help=f"the kind of a column: {', '.join(KINDS)}. Codes are a category in which capitals and"
        " zeros count. A date is an input only with this flag or --date-numbers; repeatable",
    )


def _add_time(init: argparse.ArgumentParser) -> None:
    init.add_argument(
        "--time",
        default="",
        metavar="COLUMN",
        help="predict the time to an event: this column has how long each record was followed, and"
        " that of --predict whether the event happened then",
    )
    init.add_argument(
        "--event",
        action="append",
        default=[],
        metavar="VALUE",
        help="with --time, the value that means the event, if its word does not say so; repeatable",
    )
    init.add_argument(
        "--censored-at",
        default="",
        metavar="COLUMN",
        help="with --time, the column that has the times of the rows without the event",
    )
    init.add_argument(
        "--since",
        default="",
        metavar="COLUMN",
        help="if --time has dates, the column with the date on which follow-up starts",
    )
    init.add_argument(
        "--no-censoring",
        action="store_true",
        help="with --time and instead of --predict: the event happened in every row",
    )


def _add_study(init: argparse.ArgumentParser) -> None:
    init.add_argument(
        "--owners",
        type=int,
        default=2,
        action=_Owners,
        metavar="N",
        help="training waits until so many owners are there (default: 2, or 3 with secure"
        " aggregation; of --sites a majority, or all with secure aggregation)",
    )
    init.add_argument(
        "--sites",
        action="extend",
        default=[],
        type=lambda text: text.split(","),
        metavar="NAMES",
        help="the institutions of a study, yours first, with commas between them: the first round"
        " waits for all of them (docs/studies.md)",
    )
    init.add_argument(
        "--statistics",
        action="store_true",
        help="with --sites: also draft Table 1, a regression and, with --time, survival curves over"
        " all sites (docs/statistics.md)",
    )
    init.add_argument("--no-model", action="store_true", help="with --statistics: train no model")


def _add_privacy(init: argparse.ArgumentParser) -> None:
    init.add_argument(
        "--secure-aggregation",
        action="store_true",
        help="owners get only the sum of all updates, and this peer trains no other job; for 3 to"
        " 16 owners (docs/privacy.md)",
    )
    init.add_argument(
        "--epsilon",
        type=_epsilon,
        default=0.0,
        metavar="E",
        help="draft a job with differential privacy at this ε, such as 3. A smaller one protects"
        " more, and needs more records (docs/privacy.md)",
    )
    init.add_argument(
        "--rows",
        type=_count,
        default=0,
        metavar="N",
        help="about how many rows or pictures all owners have together. Without it, --epsilon"
        " assumes that each has as many as you; in other jobs the owners tell each other",
    )
    init.add_argument(
        "--least-records",
        type=_count,
        default=LEAST_RECORDS,
        metavar="N",
        help="no figure in the job, or that others get later, rests on fewer records"
        f" (share.least_records; default: {LEAST_RECORDS})",
    )


class _Owners(argparse.Action):
    """Tells --owners 2, which secure aggregation refuses, from the default."""

    def __call__(self, parser: Any, namespace: Any, values: Any, option_string: Any = None) -> None:
        namespace.owners, namespace.has_owners = values, True


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) > MOST_RECORDS:
        raise argparse.ArgumentTypeError(f"{text} is not a number of records")
    return int(text)


def _column(text: str) -> tuple[str, str]:
    name, _, kind = text.rpartition("=")
    if not name or kind not in KINDS:
        raise argparse.ArgumentTypeError(f"write NAME= and one of: {', '.join(KINDS)}")
    return name, kind


def _epsilon(text: str) -> float:
    try:
        epsilon = float(text)
    except ValueError:
        epsilon = math.nan
    if not LEAST_EPSILON <= epsilon <= MOST_EPSILON:
        raise argparse.ArgumentTypeError(
            f"{text} is not a number from {LEAST_EPSILON:g} to {MOST_EPSILON:g}; 1 to 8 are usual"
        )
    return epsilon


def _classes(text: str) -> list[str]:
    try:
        if os.path.exists(text) and not os.path.isdir(text):
            names = Path(text).read_text("utf-8-sig").splitlines()
        elif "," not in text and text.lower().endswith((".txt", ".csv")):
            raise argparse.ArgumentTypeError(f"there is no file {text}")
        else:
            names = text.split(",")
    except (OSError, UnicodeError) as error:
        raise argparse.ArgumentTypeError(f"{text} is not readable as UTF-8: {error}") from None
    names = [name.strip() for name in names if name.strip()]
    if not names or not all(name.isprintable() for name in names):
        raise argparse.ArgumentTypeError("write the names as in cat,dog, or one in each line")
    return names


def _base(text: str) -> str:
    """A folder as its whole path, which no name on the hub is."""
    if text != "none" and (is_folder(text) or os.path.isdir(text)):
        return os.path.abspath(os.path.expanduser(text))
    return text


def _init(arguments: argparse.Namespace) -> int:
    job, config = arguments.directory / "job.toml", arguments.directory / "gossipd.toml"
    start = f"to start with them: gossipd start --config {config} --job {job}"
    _check_flags(arguments)
    if arguments.sites:
        _settle_sites(arguments)
    if arguments.secure_aggregation:
        _settle_owners(arguments)
    if arguments.data is None:
        if not (status := _write(arguments.directory, _explained(arguments))):
            print(start)
        return status
    # Before a download, which can take minutes.
    if _are_taken(arguments.directory, (config.name, job.name)):
        return 1
    if not (texts := _drafted(arguments)):
        return 1
    if status := _write(arguments.directory, texts):
        return status
    for line in texts["job.toml"].splitlines():
        if warned := re.fullmatch(r"(.*?) = \{kind = .*\}  # WARNING: (.*)", line):
            print(printable(f"gossipd: warning: {warned[1]}: {warned[2]}"), file=sys.stderr)
    print(
        f"read and correct {job}, then compare: gossipd data check {arguments.data} --job {job}\n"
        f"{start}"
    )
    return 0


def _check_flags(arguments: argparse.Namespace) -> None:
    """Exits if a flag lacks another."""
    if arguments.event and not arguments.time:
        sys.exit("gossipd: --event needs --time; for two classes, set data.event in job.toml")
    if (arguments.censored_at or arguments.since or arguments.no_censoring) and not arguments.time:
        sys.exit("gossipd: --censored-at, --since and --no-censoring need --time")
    if arguments.column and arguments.data is None:
        sys.exit("gossipd: --column needs --data")
    if arguments.time and (arguments.data is None or arguments.kind):
        sys.exit("gossipd: --time needs --data and --predict, and no --kind")
    if arguments.statistics and (arguments.data is None or not arguments.sites):
        sys.exit("gossipd: --statistics needs --data, and --sites as in --sites Cleveland,Zurich")
    if arguments.no_model and (not arguments.statistics or arguments.epsilon or arguments.base):
        sys.exit("gossipd: --no-model needs --statistics, and neither --epsilon nor --base")
    if arguments.data is None:
        if arguments.epsilon:
            sys.exit("gossipd: --epsilon needs --data, from which the private settings follow")
        if arguments.rows:
            sys.exit("gossipd: --rows needs --data; or set training.rows in job.toml afterwards")
        if arguments.base or arguments.classes:
            sys.exit("gossipd: --base and --classes need --data; or set them in job.toml")
        if arguments.least_records != LEAST_RECORDS:
            sys.exit("gossipd: --least-records needs --data; or set it in gossipd.toml afterwards")


def _settle_sites(arguments: argparse.Namespace) -> None:
    """The roster, and how many of its sites keep training going. Exits if they do not fit."""
    from learner.job.sections.study import site_name, why_no_sites
    from learner.job.secure_sums import LEAST_MEMBERS, MOST_MEMBERS

    arguments.sites = [*map(site_name, arguments.sites)]
    count, is_secure = len(arguments.sites), arguments.secure_aggregation
    if wrong := why_no_sites(arguments.sites):
        sys.exit(f"gossipd: --sites: {wrong}")
    if count < 2:
        sys.exit("gossipd: --sites needs at least two names, as in --sites Cleveland,Zurich")
    if is_secure and not LEAST_MEMBERS <= count <= MOST_MEMBERS:
        sys.exit(
            f"gossipd: --secure-aggregation is for {LEAST_MEMBERS} to {MOST_MEMBERS} sites, not"
            f" {count}; change --sites, or leave it out"
        )
    if not arguments.has_owners:
        arguments.owners, arguments.has_owners = count if is_secure else count // 2 + 1, True
    elif not 2 <= arguments.owners <= count:
        sys.exit(f"gossipd: with these --sites, --owners is 2 to {count}; or leave it out")


def _settle_owners(arguments: argparse.Namespace) -> None:
    """The owners of a job with secure aggregation. Exits if they are too few or too many."""
    from learner.job.secure_sums import LEAST_MEMBERS, MOST_MEMBERS

    if not arguments.has_owners:
        arguments.owners = LEAST_MEMBERS
    elif not LEAST_MEMBERS <= arguments.owners <= MOST_MEMBERS:
        sys.exit(
            f"gossipd: --secure-aggregation is for {LEAST_MEMBERS} to {MOST_MEMBERS} owners, not"
            f" {arguments.owners}; change --owners, or leave it out"
        )


def _drafted(arguments: argparse.Namespace) -> dict[str, str]:
    """Files for the owner's data, {} if they cannot be used; the reason is printed."""
    from learner.job.data_sources import source_of
    from learner.schema import toml_value

    own = own_table(arguments)
    source = source_of(arguments.data)
    flags = "predict", "kind", "owners", "rows", "time", "classes", "base", "secure_aggregation"
    wishes = {name: getattr(arguments, name) for name in flags} | {"events": arguments.event}
    wishes |= {"sites": arguments.sites, "epsilon": arguments.epsilon}
    wishes |= {"statistics": arguments.statistics, "trains": not arguments.no_model}
    times = arguments.censored_at, arguments.since, arguments.no_censoring
    wishes["choices"] = asdict(Choices(dict(arguments.column), *times))
    text = look(DraftJob(source=source, own=own, least=arguments.least_records, **wishes))
    if text is None:
        return {}
    own.pop("codebook", None)  # the job has what the daemon needs of it
    kind, _, path = source.partition(":")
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
    if arguments.least_records != LEAST_RECORDS:
        lines += ["[share]", f"least_records = {arguments.least_records}"]
    if arguments.secure_aggregation:
        lines += ["[privacy]", "secure_aggregation = true  # this peer trains no other job"]
    return {"gossipd.toml": "\n".join(lines) + "\n", "job.toml": text}


def _explained(arguments: argparse.Namespace) -> dict[str, str]:
    """Files with every setting."""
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
    if arguments.has_owners:
        least = f"min_peers = {arguments.owners}"
        texts["job.toml"] = texts["job.toml"].replace("# min_peers = 1", least)
    if not arguments.secure_aggregation:
        return texts
    off, on = "# secure_aggregation = false", "secure_aggregation = true"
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
            (directory / name).write_text(text)
            print(f"wrote {directory / name}")
    except OSError as error:
        print(f"gossipd: cannot write there: {error}", file=sys.stderr)
        return 1
    return 0
