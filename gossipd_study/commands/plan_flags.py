"""The flags of `gossipd init` with which a founder states the analysis plan."""

from __future__ import annotations

import argparse
import csv
import sys
from dataclasses import replace

from gossipd_study.choices import CATEGORIES, NO_COLUMN, AnalysisPlan

MAX_ASKED_RECORDS = 1_000_000  # as statistics.least_records


def add_plan(init: argparse.ArgumentParser) -> None:
    """Declare the flags."""
    init.add_argument(
        "--values",
        action="append",
        default=[],
        type=_values,
        metavar="COLUMN=VALUES",
        help="a category's values in the order of the results, as in stage=I,II,III,IV; also those"
        ' that your table lacks or rarely has. All sites read them. Put "a, b" in quotes;'
        " repeatable",
    )
    init.add_argument(
        "--compare",
        default="",
        metavar="COLUMN",
        help="with --statistics: the column with the arms or groups to compare. The job names all"
        " its values, also rare ones",
    )
    init.add_argument(
        "--arms",
        action="extend",
        default=[],
        type=lambda text: [name.strip() for name in text.split(",") if name.strip()],
        metavar="NAMES",
        help="with --compare: the arms that your table lacks, with commas between them",
    )
    init.add_argument(
        "--reference",
        action="append",
        default=[],
        type=_reference,
        metavar="COLUMN=VALUE",
        help="the value to which the column's others are compared, as in arm=placebo; repeatable",
    )
    init.add_argument(
        "--adjust",
        action="append",
        default=[],
        metavar="COLUMN|none",
        help="a term of the regression, beside that of --compare; repeatable. By default, the"
        " inputs with which most rows stay",
    )
    init.add_argument(
        "--regression",
        choices=("linear", "poisson"),
        default="",
        help="for an outcome that is a number: linear for a score or a measurement, poisson for a"
        " count of events",
    )
    init.add_argument(
        "--exposure",
        default="",
        metavar="COLUMN|none",
        help="for rates of a count: each row's time at risk, population or expected count. No model"
        " is trained then",
    )
    init.add_argument(
        "--entry",
        default="",
        metavar="COLUMN|none",
        help="with --time: from when a row is at risk (late entry, start/stop rows). There is no"
        " model and no curve then",
    )
    init.add_argument(
        "--ask-least-records",
        type=_threshold,
        default=0,
        metavar="N",
        help="ask the sites to let figures rest on as few as N records, 1 for exact ones; each"
        " owner must expressly approve that (statistics.least_records)",
    )


def plan_of(arguments: argparse.Namespace) -> AnalysisPlan:
    """Collect the flags."""
    values: dict[str, list[str]] = {}
    for name, listed in arguments.values:
        values.setdefault(name, []).extend(listed)
    return AnalysisPlan(
        compare=arguments.compare,
        arms=tuple(arguments.arms),
        references=dict(arguments.reference),
        adjust=tuple(arguments.adjust),
        exposure=arguments.exposure,
        entry=arguments.entry,
        regression=arguments.regression,
        least_records=arguments.ask_least_records,
        values=values,
    )


def check_plan(arguments: argparse.Namespace) -> None:
    """Exit if the flags do not go together."""
    plan = plan_of(arguments)
    if plan.values and arguments.data is None:
        sys.exit("gossipd: --values needs --data; or list them in data.columns of job.toml")
    listed = {name.casefold() for name in plan.values}
    for name, kind in arguments.column:
        if name.casefold() in listed and kind not in CATEGORIES:
            sys.exit(f"gossipd: --values is for a category; leave it out for {name}, or --column")
    plan = replace(plan, values={})
    if plan.entry == NO_COLUMN:  # a draft without statistics asks for it too
        plan = replace(plan, entry="")
    if plan != AnalysisPlan() and (not arguments.statistics or arguments.epsilon):
        sys.exit(
            "gossipd: --compare, --reference, --adjust, --regression, --exposure, --entry and"
            " --ask-least-records need --statistics, and no --epsilon"
        )
    if plan.arms and not plan.compare:
        sys.exit("gossipd: --arms needs --compare")
    if plan.entry and not arguments.time:
        sys.exit("gossipd: --entry needs --time, the column with the end of each row's time")
    has_exposure = "exposure" in plan.at_risk
    has_classes = arguments.time or arguments.kind == "category" or arguments.classes
    if (has_exposure or plan.regression) and has_classes:
        sys.exit("gossipd: --exposure and --regression are for a number, without --time or classes")
    if has_exposure and plan.regression == "linear":
        sys.exit("gossipd: --exposure is for a Poisson regression; leave out --regression")


def _reference(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")  # the value may be >=65
    if not name or not value:
        raise argparse.ArgumentTypeError("write the column and its value, as in arm=placebo")
    return name, value


def _values(text: str) -> tuple[str, list[str]]:
    name, _, line = text.partition("=")  # a value may be >=65
    cells = next(csv.reader([" ".join(line.splitlines())], skipinitialspace=True))
    values = [cell.strip() for cell in cells]
    if not name or not values or not all(values):
        raise argparse.ArgumentTypeError("write the column and its values, as in stage=I,II,III")
    return name, values


def _threshold(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= MAX_ASKED_RECORDS:
        raise argparse.ArgumentTypeError(f"{text} is not a number of records from 1 up")
    return int(text)
