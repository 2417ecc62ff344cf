"""Measure which quality the default job reaches in which time, on ordinary lines.

    python -m benchmarks.real_lines --data DIR [--cases NAME …] [--tasks NAME …] [--ways NAME …]
        [--steps N] [--results FILE] [--keep FOLDER]

DIR has MNIST/raw and banking-questions. Needs root, `ip` and `tc`. Each owner has a network
namespace, a real daemon and a script. The job says only `min_peers`. The tasks are the non-IID ones
of `benchmarks.quality`, with models of about 100,000 weights. Sleep stands in for the GPU: it
pads each step to 100 ms. One float32 model takes 32 steps to upload and 8 to download, so a line
has 1 Mbit/s up. With four owners, control messages take about 30 kbit/s without their headers. That
is 3 % of a line. The table has this figure for each run.

    case                                             bounds
    two         two owners, with half of the records
    four        four owners                          2 points, or 3 % of the loss, behind loopback;
                                                     92 % in steps; 7 bits a weight and exchange
    eight       eight owners                         3 points, or 4 %, behind loopback;
                                                     85 % in steps; 7 bits a weight and exchange
    sixteen     sixteen owners                       85 % in steps; 7 bits a weight and exchange
    thirty-two  in the laboratory, computed times    5 points behind `four`, when that has ended
    secure      four, with secure aggregation        35 % in steps
    drops       four; one link drops nine times      2 points behind `four`, when that has ended;
                for 2.5 s (needs `iptables`)         each owner takes part in 90 % of the rounds
    one-slow    four, one line five times slower     4 points behind loopback
    all-slow    four, all lines five times slower    4 points behind loopback

The 7 bits are for a plan of 3, and grow with it.

In no case may a daemon suspect a member. Each case but `drops` must also be ahead of `fedavg`:
FedAvg with computed times, which gets the time of gossipd's run, once for each round length.

Time counts from the first step of any owner to the final model. The scripts measure it themselves,
and gossipd's work in the optimizer's hooks is not part of a step. Shares and scores are those of
the worst owner.

The case `four` also runs in two other ways:

    0.8.0    from the git history. gossipd may need a tenth more than its steps' time, and may end
             at most 0.5 points, or 0.5 % of the loss, behind that release
    flower   FedAvg, once for each round length, without TLS. The server's line is unlimited, and
             the time ends when the server has the final model

Flower's best round length is the quickest of those within 0.5 points, or 0.5 % of the loss, of its
best final score. Each owner of gossipd must reach that run's score in half of that run's time,
and with `cnn` in 0.15 of it.

Each finished run is appended to the results FILE, and is not run again. Several commands can run at
the same time, also with one FILE. Exit code 1 if a bound is missed, if a run on loopback had a
plan, or if the machine was so busy that steps took a tenth longer than they should.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from dataclasses import replace
from importlib.util import find_spec
from itertools import product
from pathlib import Path

from benchmarks.helpers.processes import machine
from benchmarks.real_lines.lines import MIN_MBIT, upload_mbit
from benchmarks.real_lines.report import print_report
from benchmarks.real_lines.runs import (
    CASES,
    FEDAVG,
    FLOWER,
    GOSSIPD,
    RELEASE,
    ROUND_STEPS,
    WAYS,
    Figures,
    Run,
    read_results,
    record,
)
from benchmarks.real_lines.simulated import fedavg_rounds, simulate_fedavg, simulate_gossipd
from benchmarks.real_lines.tasks import MODELS
from benchmarks.real_lines.trial import measure
from cli.local.daemons import interrupt_on_sigterm


def parse(argv: list[str] | None) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.real_lines",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--data", type=Path, required=True, metavar="DIR")
    add("--cases", nargs="+", choices=CASES, default=list(CASES))
    add("--tasks", nargs="+", choices=MODELS, default=["words", "cnn"])
    add("--ways", nargs="+", choices=WAYS, default=WAYS)
    add("--beside", nargs="+", choices=CASES, default=["four"], help="cases of the other ways")
    add("--no-loopback", action="store_true", help="leave out the reference, and its bounds")
    add("--steps", type=int, default=1000)
    add("--release-steps", type=int, metavar="STEPS", help=f"fewer steps for {RELEASE}")
    add("--flower-rounds", nargs="+", type=int, default=[10, 20, 50, 100], metavar="STEPS")
    add("--fedavg-rounds", nargs="+", type=int, default=[20, 50, 100, 200], metavar="STEPS")
    add("--step-ms", type=float, default=100.0)
    add("--seed", type=int, default=1)
    add("--results", type=Path, metavar="FILE", help="default: a temporary one")
    add("--again", action="store_true", help="repeat gossipd's runs on lines, although in FILE")
    add("--report", action="store_true", help="run nothing, only print the tables")
    add("--keep", type=Path, metavar="FOLDER", help="keep each run's logs and metrics there")
    given = parser.parse_args(argv)
    if given.release_steps is None:
        given.release_steps = given.steps
    for steps in (given.steps, given.release_steps):
        if steps <= 0 or steps % ROUND_STEPS:
            parser.error(f"steps must be a positive multiple of {ROUND_STEPS}, not {steps}")
    if given.step_ms <= 0 or min(*given.flower_rounds, *given.fedavg_rounds) <= 0:
        parser.error("--step-ms, --flower-rounds and --fedavg-rounds must be positive")
    if simulated := [case for case in given.beside if CASES[case].is_simulated]:
        parser.error(f"--beside needs real daemons, which {simulated[0]} lacks")
    for task in given.tasks:
        mbit = max(upload_mbit(Run(GOSSIPD, "four", task, given.steps, given.step_ms, given.seed)))
        if mbit < MIN_MBIT:
            parser.error(f"the lines of {task} would have {mbit:.2f} Mbit/s; lower --step-ms")
    needs_flower = not given.report and any(run.way == FLOWER for run in plan(given))
    if needs_flower and find_spec("flwr") is None:
        parser.error("Flower is not installed: `pip install flwr`, or leave it out of --ways")
    return given


def plan(given: argparse.Namespace) -> list[Run]:
    """The runs that the command asks for, each once."""
    runs = []
    for task, case in product(given.tasks, given.cases):
        run = Run(GOSSIPD, case, task, given.steps, given.step_ms, given.seed)
        if CASES[case].max_points is not None and not given.no_loopback:
            runs.append(run.reference)
        runs.append(run)
        runs += [replace(run, way=FEDAVG, round_steps=steps) for steps in given.fedavg_rounds]
        if case in given.beside:
            runs.append(replace(run, way=RELEASE, steps=given.release_steps))
            runs += [replace(run, way=FLOWER, round_steps=steps) for steps in given.flower_rounds]
    return [run for run in dict.fromkeys(runs) if run.way in given.ways]


def is_due(run: Run, file: Path, *, again: bool) -> bool:
    """Check whether a run must be done. A run on loopback that had a plan is no reference.
    FedAvg needs gossipd's time, and is repeated if that allows another number of rounds."""
    results = read_results(file)
    figures = results.get(run)
    if run.way == FEDAVG:
        if (own := results.get(run.of_gossipd)) is None:
            return False
        return figures is None or figures.steps != fedavg_rounds(run, own.total_s) * run.round_steps
    if figures is None:
        return True
    return figures.has_plan if run.is_reference else again and run.way == GOSSIPD


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    given = parse(argv)
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)
    runs = plan(given)
    if given.keep:
        given.keep.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="gossipd-") as name:
        file = given.results or Path(name) / "results.jsonl"
        for run in runs:
            if not given.report and is_due(run, file, again=given.again):
                _measure_and_record(run, given, file)
        results = read_results(file)
    return 0 if print_report({run: results[run] for run in runs if run in results}) else 1


def _measure_and_record(run: Run, given: argparse.Namespace, file: Path) -> None:
    title = f"{run.task}, {run.label}"
    data = given.data.resolve()
    has_curves = run.case in given.beside or CASES[run.case].max_behind_four is not None

    def measure_in(folder: Path) -> Figures:
        if CASES[run.case].is_simulated:
            return simulate_gossipd(run, data, folder)
        return measure(run, data, folder, has_curves=has_curves)

    if run.way == FEDAVG:
        figures = simulate_fedavg(run, data, within_s=read_results(file)[run.of_gossipd].total_s)
    elif given.keep:
        folder = Path(tempfile.mkdtemp(prefix=f"{run.task}-{run.case}-", dir=given.keep)).resolve()
        print(f"{title}: in {folder}", file=sys.stderr, flush=True)
        figures = measure_in(folder)
    else:
        with tempfile.TemporaryDirectory(prefix="gossipd-") as name:
            figures = measure_in(Path(name))
    record(file, run, figures)
    summary = f"{figures.total_s:.0f} s, {figures.share:.1%} in steps, score {figures.score}"
    print(f"{title}: {summary}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
