"""What has happened: metrics of past rounds, and events."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

from cli.control.command import (
    SHORT,
    Arguments,
    Commands,
    chosen_run,
    present,
    short,
    shows,
    takes_run,
    text,
    watchable,
)
from cli.control.training import reported
from cli.tables import clock, number, percent, size, table
from cli.terminal import elapsed
from gossipd.client import USAGE, ControlError, Target, call
from gossipd.installing import install_command
from gossipd.tasks.metrics import METRICS

if TYPE_CHECKING:
    from gossipd.api.events import Event
    from gossipd.api.metrics import StoredRound
    from gossipd.api.node import EventList
    from gossipd.api.training import MetricsHistory


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    metrics = commands.add(
        "metrics", "show the training metrics of the last rounds", _metrics,
        "gossipctl metrics --limit 5 --watch", "gossipctl metrics --csv > rounds.csv",
        "gossipctl metrics 3-0123456789abcdef",
        "gossipctl metrics --tensorboard runs/alice",
        "MLFLOW_TRACKING_URI=http://mlflow:5000 gossipctl metrics --mlflow digits",
    )  # fmt: skip
    takes_run(metrics)
    metrics.add_argument("--since", type=int, default=0, help="first round to show")
    metrics.add_argument(
        "--limit", type=int, default=20, help="maximum number of rounds (default: 20)"
    )
    watchable(metrics)
    exports = metrics.add_mutually_exclusive_group()
    exports.add_argument("--csv", action="store_true", help="print all rounds as CSV")
    exports.add_argument(
        "--tensorboard", type=Path, metavar="DIR", help="write all rounds for TensorBoard"
    )
    exports.add_argument(
        "--mlflow", metavar="EXPERIMENT", help="write all rounds to MLflow ($MLFLOW_TRACKING_URI)"
    )
    events = commands.add(
        "events", "show past events", _events,
        "gossipctl events --prefix member.", "gossipctl events --follow",
    )  # fmt: skip
    events.add_argument("--follow", action="store_true", help="also show new events as they happen")
    events.add_argument("--since", type=int, help="only events with a higher number")
    events.add_argument(
        "--prefix", default="", help="only kinds that start with this, for example member."
    )


def _metrics(target: Target, arguments: Arguments) -> None:
    if arguments.csv or arguments.tensorboard or arguments.mlflow:
        with elapsed("writing"):
            _export(target, arguments)
        return
    shows("metrics.get", metrics, "since", "limit")(target, arguments)


def _export(target: Target, arguments: Arguments) -> None:
    from cli.control import metric_export

    rows = metric_export.all_rounds(target, arguments.since, **chosen_run(arguments))
    if not rows:
        print("gossipctl: no rounds yet", file=sys.stderr)
        return
    try:
        if arguments.csv:
            metric_export.write_csv(rows, sys.stdout)
        elif arguments.tensorboard:
            metric_export.to_tensorboard(rows, arguments.tensorboard)
            print(f"{len(rows)} rounds; to see them: tensorboard --logdir {arguments.tensorboard}")
        else:
            job = call(target, "job.show", chosen_run(arguments))["job"] or {}
            name = call(target, "node.status")["name"]
            run = metric_export.to_mlflow(rows, arguments.mlflow, name, job)
            print(f"{len(rows)} rounds as run {run} of {arguments.mlflow!r}")
    except metric_export.MissingLibrary as missing:
        raise ControlError(USAGE, f"needs {missing}: {install_command('export')}") from None
    except BrokenPipeError:  # the reader of --csv has read enough
        raise
    except OSError as error:
        raise ControlError(USAGE, f"cannot write the metrics: {error}") from None


def metrics(answer: MetricsHistory) -> str:
    """`gossipctl metrics`: the last rounds."""
    rows = [
        (
            row["round"],
            clock(row["at"]),
            number(row.get("loss")),
            percent(row["accuracy_before"]),
            percent(row["accuracy_after"]),
            number(row["consensus_distance"], 3),
            _mixed(row),
            _seconds(row["round_s"]),
            size(row["bytes_sent"]),
            _reported(row),
        )
        for row in answer["history"]
    ]
    head = (
        "ROUND", "TIME", "LOSS", "BEFORE", "AFTER", "DISTANCE", "MIXED", "TOOK", "SENT",
        "REPORTED" if any(row[-1] for row in rows) else "",
    )  # fmt: skip
    steps = [row.get("steps") for row in answer["history"]]
    if any(steps):  # rounds by the clock
        cells = [(*row[:2], count, *row[2:]) for row, count in zip(rows, steps, strict=True)]
        return table((*head[:2], "STEPS", *head[2:]), cells)
    return table(head, rows) if rows else "no rounds yet"


def _seconds(seconds: float | None) -> str | None:
    return None if seconds is None else f"{seconds:.{2 if seconds < 100 else 0}f} s"


def _reported(row: StoredRound) -> str:
    """A script's figures and the main metrics: a line has no room for all."""
    found = row.get("reported") or {}
    if "log_loss" in found:
        found = {name: v for name, v in found.items() if name == "auroc" or name not in METRICS}
    return reported({"reported": found})


def _mixed(row: StoredRound) -> str:
    """The models that were averaged, of how many neighbours."""
    mixed = row.get("mixed")  # missing in rounds that an older version stored
    return f"{'?' if mixed is None else mixed} of {row.get('neighbours', '?')}"


def _events(target: Target, arguments: Arguments) -> None:
    if not arguments.follow:
        params = {"since": arguments.since or 0, "prefix": arguments.prefix}
        present(lambda: call(target, "events.list", params), events, arguments)
        return
    from gossipd.events import follow  # imported here: it takes 50 ms

    for found in follow(target, prefix=arguments.prefix, since=arguments.since):
        print(text(found, event, arguments), flush=True)


def events(answer: EventList) -> str:
    """`gossipctl events`."""
    return "\n".join(event(item) for item in answer["events"]) or "no events"


def event(item: Event) -> str:
    """One line of `gossipctl events`."""
    words = []
    for key, value in item["data"].items():
        if value is None:
            continue
        if key == "peer":
            value = str(value)[:SHORT]
        words.append(f"{key}={short(value)}")
    return f"{clock(item['at'])}  {item['seq']:>5}  {item['kind']:<18} {' '.join(words)}".rstrip()
