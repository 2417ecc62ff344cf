"""How much do healthy training scripts get done beside a slow, a hung and a killed one?

    python -m benchmarks.goodput [--only pytorch numpy flower]

Four sites train a linear model on digits (Dirichlet 0.1), weighted by their records. A step sleeps
20 ms. One site is steady, one is ten times slower, one hangs from second 10 to 40, and one's script
is killed at second 45 and returns at 55, as a new process that has done its imports: their time
would depend on the machine's load. Daemons and Flower's processes are real, with TLS.
gossipd has two kinds of scripts: `pytorch` passes its optimizer to `attach`, and `numpy` has none.

    fixed steps    50 rounds of 10 steps, for which the slow site needs 2 s
    round_s        50 rounds of these 2 s
    no timeout     Flower's FedAvg (start_server) with the fixed steps
    long timeout   its round_timeout is 1.5 times what the slow site needs
    short timeout  1.5 times what the others need, with ten times the rounds

A run lasts from its first step to its final model, with the merge. Accuracies are those of the
steady script after each exchange, or of Flower's server, on 600 test records. The target is the
final accuracy of the same system and seed with fixed steps and no timeout, less one point.

    healthy  the share of the run that the three fast sites spend in steps. A site's own hang or
             absence is left out, its rejoining is not. The slow site would flatter the figure
    steady   the same for the steady site alone, which sits through all faults
    reaches  the seconds until the accuracy first reaches the target
    stays    the seconds from which it stays there
    ratio    `reaches`, divided by `reaches` of the fixed steps
    of run   `reaches`, divided by the whole run of the fixed steps

Exit code 0 if, with round_s, the medians of both shares are at least 80 %, and that of the ratio is
at most 0.7. The seeds run at the same time, mostly asleep. Takes about 20 minutes.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median

from benchmarks.goodput.figures import Figures, figures_of
from benchmarks.goodput.running import Processes, run_together, start_flower, start_gossipd
from benchmarks.goodput.trial import LOCAL_STEPS, SLOWDOWN, Plan, create_trial
from cli.local.daemons import PeerFailed, interrupt_on_sigterm
from gossipd.client import ControlError

SYSTEMS: dict[str, Callable[[Processes], None]] = {
    "pytorch": partial(start_gossipd, script="pytorch"),
    "numpy": partial(start_gossipd, script="numpy"),
    "flower": start_flower,
}
MIN_SHARE = 80.0
MAX_RATIO = 0.7
TIMEOUT_MARGIN = 1.5  # a guess at what an operator would add to a round's known length
COLUMNS = (
    "healthy %",
    "steady %",
    "accuracy",
    "target",
    "run s",
    "reaches s",
    "stays s",
    "ratio",
    "of run",
)


def main(arguments: list[str] | None = None) -> int:
    """Run the trials and print their figures. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="goodput", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    add("--seeds", type=int, default=3)
    add("--rounds", type=int, default=Plan.rounds)
    add("--step-s", type=float, default=Plan.step_s)
    add("--hang-s", type=float, default=Plan.hang_s, help="the times of all faults scale with it")
    add("--keep", type=Path, metavar="FOLDER", help="keep logs and events in this new folder")
    given = parser.parse_args(arguments)
    if min(given.seeds, given.rounds, given.step_s, given.hang_s) <= 0:
        parser.error("all numbers must be above 0")
    if "flower" in given.only and find_spec("flwr") is None:
        parser.error("Flower is not installed: `pip install flwr`, or give --only pytorch numpy")
    interrupt_on_sigterm()
    fixed = Plan(rounds=given.rounds, step_s=given.step_s, hang_s=given.hang_s)
    print(" " * 30 + "".join(f"{column:>10}" for column in COLUMNS))
    with tempfile.TemporaryDirectory(prefix="gossipd-") as temporary:
        folder = Path(given.keep or temporary).resolve()
        try:
            verdicts = [measure(system, fixed, given.seeds, folder) for system in given.only]
        except (PeerFailed, ControlError, OSError) as error:
            print(f"goodput: {error}", file=sys.stderr)
            return 2
    return 0 if all(verdicts) else 1


def plans_of(system: str, fixed: Plan) -> dict[str, Plan]:
    """Return a system's plans by name. The first one sets the target."""
    fast_s = LOCAL_STEPS * fixed.step_s
    slow_s = SLOWDOWN * fast_s
    if system != "flower":
        return {"fixed steps": fixed, "round_s": replace(fixed, round_s=slow_s)}
    return {
        "no timeout": fixed,
        "long timeout": replace(fixed, timeout_s=TIMEOUT_MARGIN * slow_s),
        "short timeout": replace(
            fixed, timeout_s=TIMEOUT_MARGIN * fast_s, rounds=SLOWDOWN * fixed.rounds
        ),
    }


def measure(system: str, fixed: Plan, seeds: int, folder: Path) -> bool:
    """Run and print all trials of a system. Returns whether they keep the bounds."""
    baselines: list[Figures] = []
    keeps_bounds = True
    for number, (name, plan) in enumerate(plans_of(system, fixed).items()):
        trials = []
        for seed in range(seeds):
            trial_folder = folder / f"{system}{number}-{seed}"
            trial_folder.mkdir(parents=True)
            trials.append(create_trial(trial_folder, replace(plan, seed=seed)))
        run_together(trials, SYSTEMS[system])
        results = [figures_of(trial.events()) for trial in trials]
        baselines = baselines or results
        rows = list(map(row_of, results, baselines))
        for seed, row in enumerate(rows):
            print_row(f"{system}, {name}, seed {seed}", row)
        medians = {column: median(row[column] for row in rows) for column in COLUMNS}
        print_row(f"{system}, {name}, median", medians)
        share = min(medians["healthy %"], medians["steady %"])
        if plan.round_s and (share < MIN_SHARE or medians["ratio"] > MAX_RATIO):
            print(f"MISSED: shares of at least {MIN_SHARE:g} %, and a ratio of at most {MAX_RATIO}")
            keeps_bounds = False
    return keeps_bounds


def row_of(figures: Figures, baseline: Figures) -> dict[str, float]:
    """Return a trial's value in each column."""
    target = baseline.accuracy - 1 - 1e-9  # exactly one point less counts, however it is rounded
    return {
        "healthy %": figures.healthy_share,
        "steady %": figures.steady_share,
        "accuracy": figures.accuracy,
        "target": target,
        "run s": figures.run_s,
        "reaches s": figures.reaches_s(target),
        "stays s": figures.stays_s(target),
        "ratio": figures.reaches_s(target) / baseline.reaches_s(target),
        "of run": figures.reaches_s(target) / baseline.run_s,
    }


def print_row(title: str, row: dict[str, float]) -> None:
    """Print a line of the table; inf means never."""
    print(f"{title:30}" + "".join(f"{row[column]:10.2f}" for column in COLUMNS), flush=True)


if __name__ == "__main__":
    sys.exit(main())
