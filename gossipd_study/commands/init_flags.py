"""The flags of `gossipd init`, and which of them go together."""

from __future__ import annotations

import argparse
import math
import os
import sys
from pathlib import Path
from typing import Any

from gossipd.bases.pin import is_folder
from gossipd.tasks.withholding import MIN_RECORDS
from gossipd_study.choices import CHOSEN_KINDS, MAX_EPSILON, MIN_EPSILON, sites_needed
from gossipd_study.commands.data import add_codebook, add_notation
from gossipd_study.commands.plan_flags import add_plan, check_plan

MAX_RECORDS = 10**12  # as training.rows


def add_flags(init: argparse.ArgumentParser) -> None:
    """Declare all flags of the command."""
    for add in (_add_data, _add_time, _add_study, _add_privacy, add_codebook, add_notation):
        add(init)
    add_plan(init)


def settle(arguments: argparse.Namespace) -> None:
    """Fill in what follows from other flags. Exits if they do not go together."""
    _check_flags(arguments)
    check_plan(arguments)
    if arguments.sites:
        _settle_sites(arguments)
    if arguments.secure_aggregation:
        _settle_owners(arguments)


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
        " its folder. By default, init chooses one and downloads it (gossipd manual pretrained)",
    )
    init.add_argument(
        "--column",
        action="append",
        default=[],
        type=_column,
        metavar="NAME=KIND",
        help=f"the kind of a column: {', '.join(CHOSEN_KINDS)}. Codes are a category in which"
        " capitals and zeros count. In a checkbox, an empty cell is no. A date is an input only"
        " with this flag or --date-numbers; repeatable",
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
        help="the outcome's value that means the event, if its word does not say so; with --time,"
        " repeatable",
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
        " waits for all of them (gossipd manual studies)",
    )
    init.add_argument(
        "--closed",
        action="store_true",
        help="with --sites: only these sites train, and get models and totals."
        " Without it, any member of the network can get the weights",
    )
    init.add_argument(
        "--statistics",
        action="store_true",
        help="with --sites: also draft Table 1, a regression and, with --time, survival curves over"
        " all sites (gossipd manual statistics)",
    )
    init.add_argument("--no-model", action="store_true", help="with --statistics: train no model")


def _add_privacy(init: argparse.ArgumentParser) -> None:
    init.add_argument(
        "--secure-aggregation",
        action="store_true",
        help="owners get only the sum of all updates, and this peer trains no other job; for 3 to"
        " 16 owners (gossipd manual privacy)",
    )
    init.add_argument(
        "--epsilon",
        type=_epsilon,
        default=0.0,
        metavar="E",
        help="draft a job with differential privacy at this ε, such as 3. A smaller one protects"
        " more, and needs more records (gossipd manual privacy)",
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
        default=MIN_RECORDS,
        metavar="N",
        help="no figure in the job, or that others get later, rests on fewer records"
        f" (share.least_records; default: {MIN_RECORDS})",
    )


class _Owners(argparse.Action):
    """Tells --owners 2, which secure aggregation refuses, from the default."""

    def __call__(self, parser: Any, namespace: Any, values: Any, option_string: Any = None) -> None:
        namespace.owners = values
        namespace.has_owners = True


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) > MAX_RECORDS:
        raise argparse.ArgumentTypeError(f"{text} is not a number of records")
    return int(text)


def _column(text: str) -> tuple[str, str]:
    name, _, kind = text.rpartition("=")
    if not name or kind not in CHOSEN_KINDS:
        raise argparse.ArgumentTypeError(f"write NAME= and one of: {', '.join(CHOSEN_KINDS)}")
    return name, kind


def _epsilon(text: str) -> float:
    try:
        epsilon = float(text)
    except ValueError:
        epsilon = math.nan
    if not MIN_EPSILON <= epsilon <= MAX_EPSILON:
        raise argparse.ArgumentTypeError(
            f"{text} is not a number from {MIN_EPSILON:g} to {MAX_EPSILON:g}; 1 to 8 are usual"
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
    """Make a folder's path absolute, so that it cannot be taken for a name on the hub."""
    if text != "none" and (is_folder(text) or os.path.isdir(text)):
        return os.path.abspath(os.path.expanduser(text))
    return text


def _check_flags(arguments: argparse.Namespace) -> None:
    """Exits if a flag lacks another."""
    if arguments.event and not (arguments.time or (arguments.data and arguments.predict)):
        sys.exit("gossipd: --event needs --data and --predict; or set data.event in job.toml")
    if (arguments.censored_at or arguments.since or arguments.no_censoring) and not arguments.time:
        sys.exit("gossipd: --censored-at, --since and --no-censoring need --time")
    if arguments.column and arguments.data is None:
        sys.exit("gossipd: --column needs --data")
    if arguments.time and (arguments.data is None or arguments.kind):
        sys.exit("gossipd: --time needs --data and --predict, and no --kind")
    if arguments.statistics and (arguments.data is None or not arguments.sites):
        sys.exit("gossipd: --statistics needs --data, and --sites as in --sites Cleveland,Zurich")
    if arguments.closed and not arguments.sites:
        sys.exit("gossipd: --closed needs --sites, as in --sites Cleveland,Zurich")
    if arguments.no_model and (not arguments.statistics or arguments.epsilon or arguments.base):
        sys.exit("gossipd: --no-model needs --statistics, and neither --epsilon nor --base")
    if arguments.data is None:
        if arguments.epsilon:
            sys.exit("gossipd: --epsilon needs --data, from which the private settings follow")
        if arguments.rows:
            sys.exit("gossipd: --rows needs --data; or set training.rows in job.toml afterwards")
        if arguments.base or arguments.classes:
            sys.exit("gossipd: --base and --classes need --data; or set them in job.toml")
        if arguments.least_records != MIN_RECORDS:
            sys.exit("gossipd: --least-records needs --data; or set it in gossipd.toml afterwards")


def _settle_sites(arguments: argparse.Namespace) -> None:
    """Set the roster, and how many of its sites training needs. Exits if they do not fit."""
    from learner.job.sections.study import site_name, why_no_sites
    from learner.job.secure_sums import MAX_MEMBERS, MIN_MEMBERS

    arguments.sites = [*map(site_name, arguments.sites)]
    count = len(arguments.sites)
    is_secure = arguments.secure_aggregation
    if wrong := why_no_sites(arguments.sites):
        sys.exit(f"gossipd: --sites: {wrong}")
    if count < 2:
        sys.exit("gossipd: --sites needs at least two names, as in --sites Cleveland,Zurich")
    if is_secure and not MIN_MEMBERS <= count <= MAX_MEMBERS:
        sys.exit(
            f"gossipd: --secure-aggregation is for {MIN_MEMBERS} to {MAX_MEMBERS} sites, not"
            f" {count}; change --sites, or leave it out"
        )
    if not arguments.has_owners:
        arguments.owners = sites_needed(count, is_secure=is_secure)
        arguments.has_owners = True
    elif not 2 <= arguments.owners <= count:
        sys.exit(f"gossipd: with these --sites, --owners is 2 to {count}; or leave it out")


def _settle_owners(arguments: argparse.Namespace) -> None:
    """Set --owners for secure aggregation. Exits if they are too few or too many."""
    from learner.job.secure_sums import MAX_MEMBERS, MIN_MEMBERS

    if not arguments.has_owners:
        arguments.owners = MIN_MEMBERS
    elif not MIN_MEMBERS <= arguments.owners <= MAX_MEMBERS:
        sys.exit(
            f"gossipd: --secure-aggregation is for {MIN_MEMBERS} to {MAX_MEMBERS} owners, not"
            f" {arguments.owners}; change --owners, or leave it out"
        )
