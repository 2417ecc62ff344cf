"""The subcommands of `gossipd lab` that read stored results. Each returns the exit status."""

from __future__ import annotations

import argparse
import json
import sys
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

from gossipd.script.runs.credentials import without_credentials
from gossipd.system import shell
from gossipd.tasks.metrics import shown, title_of
from learner.errors import LearnerError
from learner.experiments.landscape import drawing
from learner.experiments.report.words import aligned, number, percent
from learner.experiments.store.export import write_csv, write_parquet
from learner.experiments.store.results import Results, StoredRun
from learner.experiments.store.revisions import algorithm_of
from learner.lab.experiment import Spec
from learner.lab.run import Outcome
from learner.schema import flat


def open_results(arguments: argparse.Namespace) -> Results:
    """Open the results store that `--out` names. Raises LearnerError if it has no results."""
    folder: Path = arguments.out
    if not (folder / "results.sqlite").exists():
        raise LearnerError("job", f"there are no results in {folder}: gossipd lab run FILE")
    return Results(folder)


def _named_runs(arguments: argparse.Namespace, results: Results) -> list[StoredRun]:
    """Return the runs that the command line names. A run that is named twice is listed once."""
    runs = [run for name in arguments.runs for run in results.find(name)]
    return list({run.run: run for run in runs}.values())


def list_runs(arguments: argparse.Namespace) -> int:
    """`gossipd lab list`: print a table of all runs."""
    results = open_results(arguments)
    rows = [
        [
            str(run.run), run.key, run.experiment, run.spec.label or run.spec.kind,
            str(run.spec.job.seed), "diverged" if run.error else percent(run.accuracy),
            str(run.spec.snapshots or ""), _moment(run.ended), algorithm_of(run),
        ]
        for run in results.runs()
    ]  # fmt: skip
    head = ["run", "key", "experiment", "what", "seed", "accuracy", "models", "ended", "algorithm"]
    print(aligned([head, *rows]))
    for run, why in results.unreadable().items():
        print(f"run {run} is not shown: {why}", file=sys.stderr)
    return 0


def _moment(unix_s: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(unix_s))


def show(arguments: argparse.Namespace) -> int:
    """`gossipd lab show`: print the settings and results of some runs."""
    results = open_results(arguments)
    for run in _named_runs(arguments, results):
        outcome = results.outcome(run.key) if run.key else None  # early releases stored no key
        print(f"run {run.run} of {run.experiment}: {run.spec.label or run.spec.kind}")
        print(f"computed by {run.code or 'an earlier version'} in {run.seconds:.1f} s")
        if run.algorithm:
            print(f"algorithm: {algorithm_of(run)}")
        print(f"job: {run.spec.job.to_json()}")
        if run.spec.script is not None:
            print(f"script: {json.dumps(without_credentials(asdict(run.spec.script)))}")
        if run.error:
            print(f"ended early: {run.error}")
        if outcome is not None and outcome.rounds:
            last = outcome.rounds[-1]
            accuracies = " ".join(percent(value) for value in last.accuracy)
            print(f"round {last.round}: accuracy of each peer in percent: {accuracies or '–'}")
            _show_metrics(outcome)
            if outcome.bytes_sent:
                what = "masked sums: " if run.spec.job.privacy.secure_aggregation else ""
                print(f"{what}a peer has sent at most {outcome.bytes_sent:,} bytes")
        for round, measures in results.measures(run.run).items():
            _show_measures(round, measures)
        print()
    return 0


def _show_metrics(outcome: Outcome) -> None:
    """Print the peers' mean figures beside those of the constant answer."""
    rows = [
        [title_of(name), shown(name, value), shown(name, outcome.constant[name])]
        for name, value in outcome.metrics.items()
        if name in outcome.constant
    ]
    if rows:
        print(aligned([["figure", "mean of the peers", "constant answer"], *rows]))
    if not outcome.constant:  # a training script's own metrics have no baseline
        for name, value in outcome.metrics.items():
            print(f"mean {name}: {number(value)}")
    if outcome.warning:
        print(outcome.warning)


def _show_measures(round: int, measures: dict[str, list[float]]) -> None:
    """Print a table of the peers' measures, and then a line for each measure of the whole run."""
    # A measure has a value for each peer, or a single value for the whole run.
    rows = [[name, *map(number, values)] for name, values in measures.items() if len(values) > 1]
    if rows:
        peers = [f"peer {k}" for k in range(max(len(row) for row in rows) - 1)]
        print(aligned([[f"in round {round}", *peers], *rows]))
    for name, values in measures.items():
        if len(values) == 1:
            print(f"{name}: {number(values[0])}")


def compare(arguments: argparse.Namespace) -> int:
    """`gossipd lab compare`: print the settings in which runs differ, and their figures."""
    runs = _named_runs(arguments, open_results(arguments))
    settings = [_flat_settings(run.spec) for run in runs]
    names = list(dict.fromkeys(name for of_run in settings for name in of_run))
    different = [name for name in names if len({str(of_run.get(name)) for of_run in settings}) > 1]
    rows = [[name, *(str(of_run.get(name, "")) for of_run in settings)] for name in different]
    algorithms = [algorithm_of(run) for run in runs]
    if len(set(algorithms)) > 1:
        rows.append(["revision", *algorithms])
    rows.append(["accuracy", *(percent(run.accuracy) for run in runs)])
    rows.append(["seconds", *(f"{run.seconds:.1f}" for run in runs)])
    print(aligned([["", *(f"run {run.run}" for run in runs)], *rows]))
    return 0


def _flat_settings(spec: Spec) -> dict[str, Any]:
    """Return a run's settings by their dotted keys, such as "optimizer.lr"."""
    script = {} if spec.script is None else {"script": without_credentials(asdict(spec.script))}
    return flat({"kind": spec.kind, **json.loads(spec.job.to_json()), **script})


def delete(arguments: argparse.Namespace) -> int:
    """`gossipd lab delete`: delete runs with their models."""
    results = open_results(arguments)
    runs = _named_runs(arguments, results)
    results.delete(runs)
    print(f"deleted {len(runs)} runs")
    return 0


def export(arguments: argparse.Namespace) -> int:
    """`gossipd lab export`: write all tables as CSV or Parquet files."""
    results = open_results(arguments)
    for path in write_csv(results) if arguments.format == "csv" else write_parquet(results):
        print(path)
    return 0


def landscape(arguments: argparse.Namespace) -> int:
    """`gossipd lab landscape`: draw the loss landscape around a run's models."""
    from learner.experiments.report.contours import draw

    results = open_results(arguments)
    run = results.find(arguments.run)[-1]  # the newest, if the name matches several
    began = time.perf_counter()
    computed = drawing.compute(
        results,
        run,
        arguments.kind,
        on=arguments.on,
        size=arguments.size,
        samples=arguments.samples,
    )
    path = arguments.png or arguments.out / f"landscape-{run.run}-{arguments.kind}.png"
    draw(path, f"{run.experiment}: {run.spec.label or run.spec.kind}", computed)
    seconds = time.perf_counter() - began
    print(f"{path}: {computed.evaluated} of {arguments.size**2} points evaluated, {seconds:.0f} s")
    return 0


def report(arguments: argparse.Namespace) -> int:
    """`gossipd lab report`: write an HTML report on experiments."""
    from learner.experiments.report.page import write

    results = open_results(arguments)
    names = arguments.experiment or list(dict.fromkeys(run.experiment for run in results.runs()))
    command = shell.join(
        ["gossipd", "lab", "report", *arguments.experiment, "--out", str(arguments.out)]
    )
    write(arguments.html, results, names, command)
    print(arguments.html)
    return 0
