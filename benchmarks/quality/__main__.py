"""Compare gossipd with FedAvg at equal steps, and with FedAvg and DiLoCo in equal time.

    python -m benchmarks.quality --data DIR [--exchanges NAME …] [--tasks NAME …] [--results FILE]

DIR has MNIST/raw and banking-questions. Fashion-MNIST is from Debian's dataset-fashion-mnist. The
laboratory runs a real script for each owner, without the guard. All methods get the same splits,
first weights and batches. Each task has a constant and a linearly falling rate. With --results, an
interrupted measurement goes on where it stopped.

At equal steps, `whole` exchanges whole models every 10 steps, and `planned` 3 bits a weight every
30. `pooled` is one script with all records and the batches of all owners. `undamped` is the default
with its damping held at 1. Exit code 1 if the default is behind FedAvg by more than 2 points (5 %
of an error) in more than four cases, or in one with IID data; if it collapses; or if it lacks a
lead that `report.MIN_LEADS` names.

With `--exchanges equal-time`, an exchange takes as long as 16 steps, or 24 in the deep tasks.
`streamed` trains meanwhile. `waiting`, `fedavg` and `diloco` wait, and so take about two thirds of
the steps. The last two send whole models, but wait no longer for them. Exit code 1 if `streamed` is
behind `waiting` in more than four cases, or if it collapses.

For tasks with BatchNorm, `own-statistics` is `streamed` with training.batch_norm = "local", and
`fedavg-groupnorm` has GroupNorm in its place. Each score is followed by its distance to `pooled`.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from itertools import product
from pathlib import Path

from benchmarks.helpers.processes import machine
from benchmarks.quality.fragile import FRAGILE
from benchmarks.quality.report import print_report
from benchmarks.quality.runs import (
    EQUAL_TIME,
    EXCHANGES,
    METHODS,
    ON_REQUEST,
    RATES,
    Run,
    read_results,
)
from benchmarks.quality.tasks import DEEP_TASKS, TASKS, steps_of
from cli.local.daemons import interrupt_on_sigterm

ROOT = Path(__file__).parents[2]
ALL_TASKS = (*TASKS, *FRAGILE)


def parse(argv: list[str] | None) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.quality",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    usual_methods = [method for method in METHODS if method not in ON_REQUEST]
    add("--data", type=Path, required=True, metavar="DIR")
    add(
        "--tasks",
        nargs="+",
        choices=ALL_TASKS,
        help="default: all, the deep ones only in equal time",
    )
    add("--rates", nargs="+", choices=RATES, default=RATES)
    add("--exchanges", nargs="+", choices=EXCHANGES, default=["whole", "planned"])
    add("--methods", nargs="+", choices=METHODS, default=usual_methods)
    add("--seeds", nargs="+", type=int, default=[1, 2, 3])
    add("--steps", type=int, help="a multiple of 30; default: each task's own")
    add("--results", type=Path, metavar="FILE", help="default: a temporary one")
    add("--report", action="store_true", help="run nothing, only print the tables")
    add("--processes", type=int, default=1)
    given = parser.parse_args(argv)
    if given.steps is not None and (given.steps <= 0 or given.steps % 30):
        parser.error(f"--steps must be a positive multiple of 30, not {given.steps}")
    if not runs_of(given):
        parser.error("these --methods do not go with these --exchanges; see --help")
    return given


def runs_of(given: argparse.Namespace) -> list[Run]:
    """List the runs that the command line asks for."""
    runs = []
    tasks = given.tasks or ALL_TASKS
    for task, rate, exchange in product(tasks, given.rates, given.exchanges):
        if task in DEEP_TASKS and exchange != EQUAL_TIME and not given.tasks:
            continue
        methods = [method for method in given.methods if method in EXCHANGES[exchange]]
        for method, seed in product(methods, given.seeds):
            runs.append(Run(task, rate, exchange, method, seed, given.steps or steps_of(task)))
    return runs


def measure(runs: list[Run], data: Path, results: Path, processes: int) -> None:
    """Simulate runs, and append their scores to `results`."""

    def work(share: list[Run]) -> None:
        subprocess.run(
            [sys.executable, "-m", "benchmarks.quality.worker", data.resolve(), results.resolve()],
            input="\n".join(json.dumps(asdict(run)) for run in share),
            cwd=ROOT,
            env=os.environ | {"PYTHONPATH": str(ROOT)},
            text=True,
            check=True,
        )

    with ThreadPoolExecutor(processes) as pool:
        list(pool.map(work, filter(None, (runs[first::processes] for first in range(processes)))))


def main(argv: list[str] | None = None) -> int:
    """Measure the missing runs, and print the report."""
    given = parse(argv)
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)
    runs = runs_of(given)
    with tempfile.TemporaryDirectory(prefix="gossipd-") as name:
        file = given.results or Path(name) / "results.jsonl"
        results = read_results(file)
        due = [run for run in runs if run not in results and not given.report]
        measure(due, given.data, file, given.processes)
        results = read_results(file)
    return 0 if print_report({run: results[run] for run in runs if run in results}) else 1


if __name__ == "__main__":
    sys.exit(main())
