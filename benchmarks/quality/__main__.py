"""Compare the default algorithm with FedAvg and release 0.7.0, at equal steps and turns.

    python -m benchmarks.quality --data DIR [--tasks NAME …] [--methods NAME …] [--results FILE]

DIR has MNIST/raw and banking-questions. Fashion-MNIST is from Debian's dataset-fashion-mnist, and
0.7.0 from the git history. The laboratory runs a real script for each owner, without the guard. All
methods get the same splits, first weights and batches. Each task has a constant and a linearly
falling rate, and two exchanges: whole models every 10 steps, and 3 bits a weight every 30.

`pooled` is one script with all records and the batches of all owners. `undamped` is the default
with its damping held at 1. With --results, an interrupted measurement goes on where it stopped.

The exchange `overlap` has whole models every 30 steps, 20 of which are taken during the exchange.

Exit code 1 if the default is behind FedAvg by more than 2 points (5 % of an error) in more than
four cases, or in one with IID data; if it collapses; if it lacks a lead that `report.MIN_LEADS`
names; or if its mean accuracy is below 0.7.0's.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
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
from benchmarks.quality.runs import EXCHANGES, METHODS, POOLED, RATES, RELEASE, Run, read_results
from benchmarks.quality.tasks import TASKS, steps_of
from cli.local.daemons import interrupt_on_sigterm

ROOT = Path(__file__).parents[2]
RELEASE_COMMIT = "b7cd5bc0"


def parse(argv: list[str] | None) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.quality",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    tasks = [*TASKS, *FRAGILE]
    add("--data", type=Path, required=True, metavar="DIR")
    add("--tasks", nargs="+", choices=tasks, default=tasks)
    add("--rates", nargs="+", choices=RATES, default=RATES)
    add("--exchanges", nargs="+", choices=EXCHANGES, default=["whole", "planned"])
    add("--methods", nargs="+", choices=METHODS, default=METHODS[:4])
    add("--seeds", nargs="+", type=int, default=[1, 2, 3])
    add("--steps", type=int, help="a multiple of 30; default: each task's own")
    add("--results", type=Path, metavar="FILE", help="default: a temporary one")
    add("--report", action="store_true", help="run nothing, only print the tables")
    add("--processes", type=int, default=1)
    given = parser.parse_args(argv)
    if given.steps is not None and (given.steps <= 0 or given.steps % 30):
        parser.error(f"--steps must be a positive multiple of 30, not {given.steps}")
    return given


def measure(runs: list[Run], source: Path, data: Path, results: Path, processes: int) -> None:
    """Simulate runs with the gossipd in the folder `source`."""

    def work(share: list[Run]) -> None:
        subprocess.run(
            [sys.executable, "-m", "benchmarks.quality.worker", data.resolve(), results.resolve()],
            input="\n".join(json.dumps(asdict(run)) for run in share),
            cwd=source,
            env=os.environ | {"PYTHONPATH": str(source)},
            text=True,
            check=True,
        )

    with ThreadPoolExecutor(processes) as pool:
        list(pool.map(work, filter(None, (runs[first::processes] for first in range(processes)))))


def unpack_release(folder: Path) -> Path:
    """Put the release into a folder, with today's tasks."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASE_COMMIT])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    shutil.copytree(Path(__file__).parent, folder / "benchmarks" / "quality", dirs_exist_ok=True)
    return folder


def main(argv: list[str] | None = None) -> int:
    """Measure the missing runs, and print the report."""
    given = parse(argv)
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)
    cases = product(given.tasks, given.rates, given.exchanges, given.methods, given.seeds)
    runs = [
        Run(task, rate, exchange, method, seed, given.steps or steps_of(task))
        for task, rate, exchange, method, seed in cases
        if method != POOLED or exchange == "whole"
    ]
    with tempfile.TemporaryDirectory(prefix="gossipd-") as name:
        file = given.results or Path(name) / "results.jsonl"
        results = read_results(file)
        due = [run for run in runs if run not in results and not given.report]
        measure(
            [run for run in due if run.method != RELEASE], ROOT, given.data, file, given.processes
        )
        if of_release := [run for run in due if run.method == RELEASE]:
            measure(of_release, unpack_release(Path(name)), given.data, file, given.processes)
        results = read_results(file)
    return 0 if print_report({run: results[run] for run in runs if run in results}) else 1


if __name__ == "__main__":
    sys.exit(main())
