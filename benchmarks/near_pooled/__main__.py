"""Measure how near ordinary scripts get to the model of the pooled records.

    python -m benchmarks.near_pooled --data DIR [PART …] [--tasks NAME …] [--owners N …]
        [--seeds N …] [--methods NAME …] [--results FILE] [--processes N]

DIR has MNIST/raw and banking-questions. The task `lora` downloads all-MiniLM-L6-v2, and takes
longer than all others together. The parts:

    gap      simulated owners, with an exchange every 10 steps
    stress   the same with 30, 50 and 200 steps a round, ten times the rate, both, or a quarter of
             the owners gone after a fifth of the steps; and scaffold with the compression and
             overlap of two plans, beside dpsgd without them
    harm     the fragile scripts at four simulated owners, with 1.5 times the steps: in rounds of 10
             and 30, of 30 with ten times the rate, and with the two plans
    daemons  each script once through four real daemons; a fragile one in rounds of 10 and 30, with
             and without a reported loss
    costs    bytes, time of a step and memory of dpsgd and scaffold, which run at the same time with
             two real daemons each; once for each seed

All methods take equal steps:

    pooled          one model; a step has as many records as those of all owners together
    fedavg          the exact mean of the models, weighted by records
    dpsgd           gossip with equal weights on the default graph, and the merge at the end
    scaffold        the same with corrected gradients, weighted by records
    scaffold-equal  with equal weights, as for a script that passes no `samples`; only on request

Each finished run is appended to the results FILE, and is not run again. The tables show all its
runs of the chosen tasks, owners and seeds. Exit code 1 if they miss a bound: scaffold closes 70 %
of the gap between dpsgd and pooled; it is never more than 0.5 points or 1 % of the loss behind
dpsgd, or with a fragile script the spread of dpsgd's seeds; and it needs at most 1.3 times the
bytes of a round, and 1.1 times the time of a step.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from itertools import product
from pathlib import Path

from benchmarks.helpers.processes import machine
from benchmarks.near_pooled.daemons import LARGE
from benchmarks.near_pooled.fragile import FRAGILE
from benchmarks.near_pooled.measuring import measure_all
from benchmarks.near_pooled.report import NEW, OLD, print_report
from benchmarks.near_pooled.runs import (
    DEFAULT,
    LOCAL_STEPS,
    METHODS,
    STEPS,
    STRESSES,
    Run,
    forget,
    read_results,
)
from benchmarks.near_pooled.tasks import TASKS
from cli.local.daemons import interrupt_on_sigterm

PARTS = ("gap", "stress", "harm", "daemons", "costs")
HARM_STRESSES = ("", "30-steps", "30-steps-10x-rate", "plan", "thin-plan")
OWNERS = (4, 8, 16)
COST_STEPS = {"cnn": 400, "lora": 100, LARGE: 40}  # at most


def parse(argv: list[str] | None) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.near_pooled",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    tasks = [*TASKS, *FRAGILE, LARGE]
    methods = [method for method in METHODS if method != DEFAULT]
    add("parts", nargs="*", metavar="PART", help="default: all")
    add("--data", type=Path, required=True, metavar="DIR")
    add("--tasks", nargs="+", choices=tasks, default=tasks, help=f"{LARGE} is only for memory")
    add("--without", nargs="+", choices=tasks, default=[], metavar="TASK", help="leave these out")
    add("--owners", nargs="+", type=int, choices=(*OWNERS, 32), default=OWNERS)
    add("--stress-owners", nargs="+", type=int, choices=(*OWNERS, 32), default=OWNERS[:1])
    add("--stresses", nargs="+", choices=STRESSES, default=list(STRESSES))
    add("--seeds", nargs="+", type=int, default=[1, 2, 3])
    add("--methods", nargs="+", choices=methods, default=["pooled", "fedavg", OLD, NEW])
    add("--algorithm", choices=methods[1:], help="of the part daemons; default: the job names none")
    add("--steps", type=int, default=STEPS)
    add("--results", type=Path, metavar="FILE", help="default: a temporary one")
    add("--forget", nargs="+", choices=METHODS, default=[], help="drop all their runs in FILE")
    add("--report", action="store_true", help="run nothing, only print the tables")
    add("--processes", type=int, default=1, help="for the simulated runs")
    given = parser.parse_args(argv)
    if unknown := set(given.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)}; choose from {', '.join(PARTS)}")
    if given.steps < 2 * LOCAL_STEPS or given.steps % LOCAL_STEPS:
        parser.error(f"--steps must be a multiple of {LOCAL_STEPS}, and at least {2 * LOCAL_STEPS}")
    given.parts = given.parts or PARTS
    given.tasks = [task for task in given.tasks if task not in given.without]
    return given


def plan(given: argparse.Namespace, methods: list[str], daemon_methods: list[str]) -> list[Run]:
    """The runs of these methods that the command asks for; those with few owners come first."""
    tasks = [task for task in given.tasks if task in TASKS]
    stressed = [method for method in methods if method not in ("pooled", "fedavg")]
    runs = [
        Run("gap", task, method, owners, seed, given.steps)
        for owners, seed, task, method in product(given.owners, given.seeds, tasks, methods)
    ]
    runs += [
        Run("stress", task, method, owners, seed, given.steps, stress)
        for owners, seed, task, stress, method in product(
            given.stress_owners, given.seeds, tasks, given.stresses, stressed
        )
    ]
    fragile = [task for task in given.tasks if task in FRAGILE]
    harm_steps = given.steps * 3 // 2
    runs += [
        Run("harm", task, method, OWNERS[0], seed, harm_steps, stress)
        for seed, task, stress in product(given.seeds, fragile, HARM_STRESSES)
        for method in (stressed if stress else methods)
    ]
    runs.sort(key=lambda run: run.owners)
    runs += [
        Run("daemons", task, method, OWNERS[0], given.seeds[0], given.steps)
        for task, method in product(tasks, daemon_methods)
    ]
    runs += [
        Run("daemons", task, method, OWNERS[0], given.seeds[0], harm_steps, stress, reports_loss)
        for task, stress, reports_loss, method in product(
            fragile, HARM_STRESSES[:2], (False, True), daemon_methods
        )
    ]
    runs += [
        Run("costs", task, method, 2, seed, min(given.steps, COST_STEPS[task]))
        for task, seed, method in product(given.tasks, given.seeds, (OLD, NEW))
        if task in COST_STEPS and NEW in methods
    ]
    return [run for run in runs if run.part in given.parts]


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    given = parse(argv)
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
        file = given.results or Path(folder) / "results.jsonl"
        for method in given.forget:
            forget(file, method)
        if not given.report:
            runs = plan(given, given.methods, [given.algorithm or DEFAULT])
            measure_all(runs, given.data.resolve(), file, given.processes)
        results = read_results(file)
    shown = plan(given, list(METHODS), list(METHODS))
    return 0 if print_report({run: results[run] for run in shown if run in results}) else 1


if __name__ == "__main__":
    sys.exit(main())
