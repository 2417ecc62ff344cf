"""The command `gossipctl metrics`, which shows each round's metrics, draws them or exports them."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control import run_names
from cli.control.command import Arguments, Commands, present, watchable
from cli.control.run_table import TRAIN_LOSS
from cli.control.script_metrics import own_metrics, rounds_with_metrics
from cli.control.training import reported
from cli.printable import printable
from cli.tables import clock, number, percent, size, table
from cli.terminal import elapsed
from cli.without_daemon import also_without_daemon
from gossipd.client import USAGE, ControlError, Target, call
from gossipd.installing import install_command
from gossipd.run_words import is_id
from gossipd.script.runs.credentials import without_credentials
from gossipd.system import shell
from gossipd.tasks.metrics import METRICS

if TYPE_CHECKING:
    from cli.control.metric_export import History
    from gossipd.api.metrics import StoredRound
    from gossipd.api.runs import DescribedRun
    from gossipd.api.training import MetricsHistory

# How many of the last rounds are searched for a script's metrics. --watch fetches them all at each
# refresh.
SEARCHED_ROUNDS = 3000
OMITTED_ROUNDS = "Rounds between these are left out; --since 1 shows consecutive ones."


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "metrics", "show, draw or export the training metrics of runs", _metrics,
        "gossipctl metrics --limit 5 --watch", "gossipctl metrics --csv > rounds.csv",
        "gossipctl metrics 1 2 fold0 --plot curves.png",
        "gossipctl metrics --all --tensorboard runs/alice",
        "MLFLOW_TRACKING_URI=http://mlflow:5000 gossipctl metrics --mlflow digits",
    )  # fmt: skip
    command.add_argument(
        "runs", nargs="*", metavar="RUN", help=f"{run_names.HELP}; default: the current run"
    )
    command.add_argument("--all", action="store_true", help="all runs of 'gossipctl job runs'")
    command.add_argument("--since", type=int, default=0, help="first round to show")
    command.add_argument(
        "--limit", type=int, default=20, help="maximum number of rounds (default: 20)"
    )
    watchable(command)
    exports = command.add_mutually_exclusive_group()
    exports.add_argument(
        "--plot",
        type=Path,
        metavar="FILE",
        help="draw all rounds into a .png, .pdf or .svg (needs matplotlib)",
    )
    exports.add_argument("--csv", action="store_true", help="print all rounds as CSV")
    exports.add_argument(
        "--tensorboard", type=Path, metavar="DIR", help="write all rounds for TensorBoard"
    )
    exports.add_argument(
        "--mlflow", metavar="EXPERIMENT", help="write all rounds to MLflow ($MLFLOW_TRACKING_URI)"
    )
    command.add_argument(
        "--metric",
        action="append",
        default=[],
        metavar="NAME",
        help="with --plot: draw this metric; may be repeated (default: losses and scores)",
    )


def _metrics(target: Target, arguments: Arguments) -> None:
    if arguments.all and arguments.runs:
        raise ControlError(USAGE, "give either RUN or --all")
    if arguments.metric and not arguments.plot:
        raise ControlError(USAGE, "--metric chooses what --plot FILE draws; add that")
    if arguments.plot or arguments.csv or arguments.tensorboard or arguments.mlflow:
        also_without_daemon(_export)(target, arguments)
    elif arguments.watch:
        # Watching needs a daemon. Without one the metrics never change, and this command would keep
        # the data directory locked, so that no daemon could start.
        _show(target, arguments)
    else:
        also_without_daemon(_show)(target, arguments)


def _is_one_run(arguments: Arguments) -> bool:
    return len(arguments.runs) <= 1 and not arguments.all


def _run_parameter(run: str) -> dict[str, str]:
    """Return the API parameter `run`, or no parameter for the current run."""
    return {"run": run} if run else {}


def _chosen_runs(target: Target, arguments: Arguments) -> list[History]:
    """Find the runs that the user has named, without their rounds. Raises ControlError."""
    # Imported here: the table of one run does not need it.
    from cli.control.metric_export import History

    listed = run_names.listed_runs(target)
    # By id, with '' for the current run: the run's entry in `listed`, if it has one.
    chosen: dict[str, DescribedRun | None] = {}
    if arguments.all:
        # Leave out a script's run that has not begun: its `row` is None.
        chosen = {run["run"]: run for run in listed if run.get("row", True)}
    elif not arguments.runs:
        chosen[""] = next((run for run in listed if run["is_current"]), None)
    for word in arguments.runs:
        run = run_names.find_run(listed, word)
        # A run may span several versions of the job, each with its own id. So keep an id that the
        # user has typed, and translate only a number or a name.
        run_id = word if run is None or is_id(word) else run["run"]
        chosen[run_id] = run
    chosen = {key: run and _for_outsiders(run) for key, run in chosen.items()}
    described = {key: run for key, run in chosen.items() if run is not None}
    labels = dict(zip(described, run_names.labels(list(described.values())), strict=True))
    return [
        History(key, labels.get(key, f"run {key}" if key else "the current run"), run)
        for key, run in chosen.items()
    ]


def _for_outsiders(run: DescribedRun) -> DescribedRun:
    """Hide what might be a credential in a run's config, which goes into files and pictures."""
    hidden = run.copy()
    if "config" in run:
        hidden["config"] = without_credentials(run["config"], is_config=True)
    return hidden


# Tables.


def _show(target: Target, arguments: Arguments) -> None:
    params = {"since": arguments.since, "limit": arguments.limit}
    # A script may report its metrics in only a few rounds. So for a script's run ("has_run_table"),
    # fetch more rounds than the limit, and select those with metrics.
    selects_rounds = not arguments.json and not arguments.since and arguments.limit > 0

    def fetch(run: str) -> MetricsHistory:
        wanted = params | _run_parameter(run)
        answer: MetricsHistory = call(target, "metrics.get", wanted)
        if selects_rounds and answer.get("has_run_table"):
            wanted["limit"] = max(arguments.limit, SEARCHED_ROUNDS)
            answer = call(target, "metrics.get", wanted)
        return answer

    def one_table(answer: MetricsHistory) -> str:
        history = answer["history"]
        if not answer.get("has_run_table") or not history:
            return metrics(answer)
        shown = rounds_with_metrics(history, arguments.limit) if selects_rounds else history
        text = _script_table(shown)
        return text if shown == history[-len(shown) :] else f"{text}\n\n{OMITTED_ROUNDS}"

    if _is_one_run(arguments):
        run = run_names.run_id(target, arguments.runs[0]) if arguments.runs else ""
        present(lambda: fetch(run), one_table, arguments)
        return
    chosen = _chosen_runs(target, arguments)

    def ask() -> dict[str, Any]:
        runs = []
        for history in chosen:
            answer = fetch(history.run)
            rounds = answer["history"]
            about: dict[str, Any] = dict(history.described or {})
            about["has_run_table"] = answer.get("has_run_table", False)
            runs.append(about | {"run": history.run, "label": history.label, "history": rounds})
        return {"runs": runs}

    def all_tables(answer: dict[str, Any]) -> str:
        tables = [f"{run['label']}\n{one_table(run)}" for run in answer["runs"]]
        return "\n\n".join(tables) or "no runs yet"

    present(ask, all_tables, arguments)


def _script_table(rows: list[StoredRound]) -> str:
    own = [own_metrics(row) for row in rows]
    columns: list[tuple[str, list[Any]]] = [
        ("ROUND", [row["round"] for row in rows]),
        ("TIME", [clock(row["at"]) for row in rows]),
        ("STEPS", [row.get("steps") for row in rows]),
    ]
    for name in dict.fromkeys(name for values in own for name in values):
        # A cell is empty if the round lacks the metric, and "nan" if its value is None.
        cells = [number(values[name]) or "nan" if name in values else None for values in own]
        # Many Lightning modules log a train_loss, which is not the mean of a round.
        columns.append((f"reported.{name}" if name == TRAIN_LOSS else name, cells))
    columns += [
        (TRAIN_LOSS, [number(row.get("loss")) for row in rows]),
        ("DISTANCE", [number(row["consensus_distance"], 3) for row in rows]),
        ("MIXED", [_mixed(row) if row.get("merged") is None else "merge" for row in rows]),
        ("TOOK", [_seconds(row["round_s"]) for row in rows]),
        ("SENT", [size(row["bytes_sent"]) for row in rows]),
    ]
    filled = [(title, cells) for title, cells in columns if set(cells) != {None}]
    lines = list(zip(*(cells for _, cells in filled), strict=True))
    return table([title for title, _ in filled], lines)


def metrics(answer: MetricsHistory) -> str:
    """Format the last rounds of a built-in job's run as a table. BEFORE and AFTER are the accuracy
    before and after mixing.
    """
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
    # Only rounds by the clock store their number of steps. Insert that column after TIME.
    if any(steps):
        cells = [(*row[:2], count, *row[2:]) for row, count in zip(rows, steps, strict=True)]
        return table((*head[:2], "STEPS", *head[2:]), cells)
    return table(head, rows) if rows else "no rounds yet"


def _seconds(seconds: float | None) -> str | None:
    return None if seconds is None else f"{seconds:.{2 if seconds < 100 else 0}f} s"


def _reported(row: StoredRound) -> str:
    """Format a round's further metrics. If they include gossipd's standard set (METRICS), only
    AUROC is shown of that set, because a line has no room for all.
    """
    figures = row.get("reported") or {}
    has_full_set = "log_loss" in figures  # this metric stands for the whole set
    if has_full_set:
        figures = {name: v for name, v in figures.items() if name == "auroc" or name not in METRICS}
    return reported({"reported": figures})


def _mixed(row: StoredRound) -> str:
    """Format how many partners' models were mixed in a round, as in "3 of 4". A round without an
    exchange gets "in 8" if its steps were exchanged in round 8.
    """
    if later := row.get("exchange_round"):
        return f"in {later}"
    mixed = row.get("mixed")  # missing in rounds that an older version stored
    return f"{'?' if mixed is None else mixed} of {row.get('neighbours', '?')}"


# Pictures and exports.


def _export(target: Target, arguments: Arguments) -> None:
    from cli.control import metric_export

    with elapsed("writing"):
        # The CSV of one run has no label, so the list of runs need not be fetched.
        if arguments.csv and _is_one_run(arguments):
            run = run_names.run_id(target, arguments.runs[0]) if arguments.runs else ""
            chosen = [metric_export.History(run, label="", described=None)]
        else:
            chosen = _chosen_runs(target, arguments)
        for history in chosen:
            history.rounds = metric_export.all_rounds(target, arguments.since, history.run)
    histories = [history for history in chosen if history.rounds]
    if not histories:
        print("gossipctl: no rounds yet", file=sys.stderr)
        return
    for history in chosen:
        if not history.rounds:
            print(
                f"gossipctl: left out, without rounds: {printable(history.label)}", file=sys.stderr
            )
    try:
        _write(target, arguments, histories)
    except metric_export.MissingLibrary as missing:
        raise ControlError(USAGE, f"needs {missing}: {install_command('export')}") from None
    except BrokenPipeError:  # a reader of --csv, such as `head`, has closed the pipe
        raise
    except OSError as error:
        raise ControlError(USAGE, f"cannot write the metrics: {error}") from None


def _write(target: Target, arguments: Arguments, histories: list[History]) -> None:
    from cli.control import metric_export, metric_plot

    is_one = _is_one_run(arguments)
    rounds = f"{sum(len(history.rounds) for history in histories)} rounds"
    if len(histories) > 1:
        rounds += f" of {len(histories)} runs"
    if arguments.csv:
        metric_export.write_csv(histories, sys.stdout, names_runs=not is_one)
    elif arguments.plot:
        metric_plot.write_picture(histories, arguments.plot, arguments.metric)
        print(f"{rounds}: {arguments.plot}")
    elif folder := arguments.tensorboard:
        for history in histories:
            metric_export.to_tensorboard(history, folder if is_one else folder / history.folder)
        print(f"{rounds}; to see them: tensorboard --logdir {shell.quote(str(folder))}")
    else:
        peer = call(target, "node.status")["name"]
        for history in histories:
            job = call(target, "job.show", _run_parameter(history.run))["job"] or {}
            job = without_credentials(job)
            name = history.name or (peer if is_one else f"{peer}, {history.label}")
            run = metric_export.to_mlflow(history, arguments.mlflow, name=name, peer=peer, job=job)
            print(f"{len(history.rounds)} rounds as run {run} of {arguments.mlflow!r}")
