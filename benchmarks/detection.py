"""Measure how fast thirty daemons detect a crash, and what failure detection costs.

    python -m benchmarks.detection [--peers 30] [--kills 5] [--profile lan] [--json]

Uses real `gossipd start --no-learner` daemons on loopback. Times in seconds:

- `converged_s`: until every daemon sees all others alive and has all required links, after the last
  daemon was ready (`converged_from_launch_s`: after it was launched);
- `kill_known_first_s`, `_median_s`, `_last_s`: until the first, the median and the last remaining
  daemon knows of a kill -9; each is the median over all kills (`kills` has the single values);
- `silence_known_last_s`: until the last daemon knows that one was stopped with SIGSTOP;
- `silence_returned_s`: after SIGCONT, until the last daemon knows that it is alive again.

`idle_cpu_percent_total` is the CPU time of all idle daemons together, in percent of one core.
`rss_mb_max` is the memory of the largest daemon. `busy_false_deaths` counts members wrongly
declared dead while other processes use all cores.

Exit code 0 if gossipd stays within all `BOUNDS`, 1 if not or if an event did not happen in time.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import tempfile
from pathlib import Path
from typing import Any

from benchmarks.helpers.daemons import daemons
from benchmarks.helpers.failure_trials import Plan, run_course
from benchmarks.helpers.processes import machine
from cli.local.daemons import PeerFailed, interrupt_on_sigterm
from cli.tables import number, table
from gossipd.client import ControlError

# The maximum of each result.
BOUNDS: dict[str, float] = {
    "converged_s": 3.0,
    "kill_known_last_s": 1.0,
    "silence_known_last_s": 5.0,
    "idle_cpu_percent_total": 45.0,
    "rss_mb_max": 85.0,
    "busy_false_deaths": 0,
}


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    arguments = _parser().parse_args(argv)
    if arguments.peers < 2 or not 1 <= arguments.kills <= arguments.peers:
        print("detection: --peers is 2 or more, --kills between 1 and --peers", file=sys.stderr)
        return 2
    interrupt_on_sigterm()
    try:
        result = measure(arguments)
    except (TimeoutError, PeerFailed, ControlError) as error:
        print(f"detection: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("detection: interrupted; every process was ended", file=sys.stderr)
        return 130
    print(json.dumps(result) if arguments.json else report(result))
    return 1 if result["failed"] else 0


def measure(arguments: argparse.Namespace) -> dict[str, Any]:
    """All results, the bounds, and which of them are exceeded."""
    names = [f"p{index:02}" for index in range(arguments.peers)]
    plan = make_plan(
        names, arguments.kills, arguments.seed, idle_s=arguments.idle_s, busy_s=arguments.busy_s
    )
    if arguments.no_pauses:
        plan = plan.without_pauses()
    facts = machine()
    figures = _run_daemons(names, plan, arguments.profile)
    return {
        **figures,
        "peers": arguments.peers,
        "profile": arguments.profile,
        "seed": arguments.seed,
        "machine": facts,
        "bounds": BOUNDS,
        "failed": failed(figures),
    }


def make_plan(names: list[str], kills: int, seed: int, *, idle_s: float, busy_s: float) -> Plan:
    """Choose which daemons to strike: `kills` different ones to kill, and one to stop."""
    rng = random.Random(seed)
    victims = tuple(rng.sample(names, kills))
    return Plan(victims, rng.choice(names), idle_s, busy_s)


def failed(figures: dict[str, Any]) -> list[str]:
    """The results that exceed their bounds."""
    return [name for name, bound in BOUNDS.items() if figures[name] > bound]


def report(result: dict[str, Any]) -> str:
    """The results as a table, with the bounds."""
    figures = [name for name, value in result.items() if type(value) in (int, float)]
    rows = [
        (
            name,
            number(result[name], 3),
            number(BOUNDS.get(name), 3),
            "FAILED" if name in result["failed"] else "",
        )
        for name in figures
        if name not in ("peers", "seed")
    ]
    facts = ", ".join(f"{name} {value}" for name, value in result["machine"].items())
    kills = ", ".join(f"{kill['victim']} {kill['last_s']:.3f}" for kill in result["kills"])
    return "\n".join(
        [
            f"{result['peers']} peers, profile {result['profile']}, seed {result['seed']}; {facts}",
            table(("FIGURE", "MEASURED", "AT MOST", ""), rows),
            f"last survivor knew, kill by kill (s): {kills}",
        ]
    )


def _run_daemons(names: list[str], plan: Plan, profile: str) -> dict[str, Any]:
    with (
        tempfile.TemporaryDirectory(prefix="gossipd-detection-") as folder,
        # The first killed daemon restarts before memory is measured.
        daemons(names, Path(folder), profile=profile) as group,
    ):
        return run_course(group, plan, _say)


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="benchmarks.detection",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--peers", type=int, default=30, help="number of daemons (default 30)")
    add(
        "--kills",
        type=int,
        default=5,
        help="number of daemons to kill, one after another (default 5)",
    )
    add(
        "--profile",
        choices=("lan", "local", "wan"),
        default="lan",
        help="time limits of failure detection (default lan)",
    )
    add("--seed", type=int, default=1, help="seed for the choice of daemons to kill (default 1)")
    add("--idle-s", type=float, default=20.0, help="seconds to measure idle CPU time (default 20)")
    add("--busy-s", type=float, default=60.0, help="seconds with all cores busy (default 60)")
    add("--no-pauses", action="store_true", help="ask the daemons at once, which disturbs them")
    add("--json", action="store_true", help="print one JSON object")
    return parser


if __name__ == "__main__":
    sys.exit(main())
