"""Check the requirements for the overlay in simulations with several seeds.

    python -m benchmarks.overlay [--only NAME ...] [--seeds N] [--peers N] [--json]

Prints each case when it is done (with `--json`, on standard error). On a core of 2 GHz, a seed of
`cut` takes 20 minutes, of `slow` an hour, and `half` several hours; `--only crash silence cost`
takes a few minutes.
Exit code 0 if every result is within its bounds.
"""

from __future__ import annotations

import argparse
import gc
import json
import multiprocessing
import statistics
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from typing import Any

from gossipd.cores import usable_cores
from overlay.simulator.report import Settings, simulate
from overlay.simulator.scenarios import Options

Reports = Sequence[dict[str, Any]]


@dataclass(frozen=True, slots=True)
class Bound:
    """A result over all seeds and its maximum (`at_least`: its minimum)."""

    name: str
    figure: Callable[[Reports], float]
    limit: float
    at_least: bool = False

    def holds(self, value: float) -> bool:
        """Whether a value is within the bound."""
        return value >= self.limit if self.at_least else value <= self.limit


@dataclass(frozen=True, slots=True)
class Case:
    """Some simulations and their bounds."""

    settings: Settings
    seeds: int
    bounds: tuple[Bound, ...]


def worst(key: str) -> Callable[[Reports], float]:
    """The largest value over the seeds; infinity if an event did not happen."""
    return lambda reports: max(_number(report[key]) for report in reports)


def median(key: str) -> Callable[[Reports], float]:
    """The median over the seeds."""
    return lambda reports: statistics.median(_number(report[key]) for report in reports)


def least(key: str) -> Callable[[Reports], float]:
    """The smallest value over the seeds."""
    return lambda reports: min(float(report[key]) for report in reports)


NO_FALSE_DEATHS = Bound("false deaths", worst("false_deaths"), 0)
ONE = Options(fraction=0.001)
CASES = {
    "crash": Case(
        Settings(1000, 1, "kill", ONE),
        10,
        (
            Bound("last survivor knows, median, s", median("known_last_s"), 1.5),
            Bound("spectral gap", least("spectral_gap"), 0.20, at_least=True),
            Bound("bytes a peer and second, quiet", worst("bytes_per_peer_s"), 2000),
            NO_FALSE_DEATHS,
        ),
    ),
    "silence": Case(
        Settings(1000, 1, "kill", replace(ONE, how="blackhole")),
        10,
        (Bound("last survivor knows, s", worst("known_last_s"), 8), NO_FALSE_DEATHS),
    ),
    "cost": Case(  # with the 2 KB/s of `crash`: at most logarithmic growth from 100 to 10,000
        Settings(10_000, 1, "kill", Options(fraction=0.0001)),
        1,
        (Bound("bytes a peer and second, quiet", worst("bytes_per_peer_s"), 2000),),
    ),
    "cut": Case(
        Settings(1000, 1, "partition", Options(duration_s=600)),
        10,
        (Bound("one network after the cut, s", worst("healed_s"), 35), NO_FALSE_DEATHS),
    ),
    "slow": Case(
        Settings(1000, 1, "slow", Options(fraction=0.03, duration_s=600), loss=0.05),
        5,
        (NO_FALSE_DEATHS,),
    ),
    "half": Case(
        Settings(10_000, 1, "kill", Options(fraction=0.5)),
        1,
        (
            Bound("one component, s", worst("one_component_s"), 10),
            Bound("full degree, s", worst("full_degree_s"), 10),
            NO_FALSE_DEATHS,
        ),
    ),
}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.overlay",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES), metavar="NAME",
                        help=", ".join(CASES))  # fmt: skip
    parser.add_argument("--seeds", type=int, help="number of seeds; default: depends on the case")
    parser.add_argument("--peers", type=int, help="default: depends on the case")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    results = {}
    for name in given.only:
        case = CASES[name]
        settings = replace(case.settings, peers=given.peers or case.settings.peers)
        results[name] = _run(replace(case, settings=settings), given.seeds or case.seeds)
        for figure in results[name]:
            word = "ok" if figure["holds"] else "MISSED"
            line = f"{name:<8} {figure['name']:<34} {figure['value']:>10.3f} {word}"
            print(line, file=sys.stderr if given.json else sys.stdout, flush=True)
    if given.json:
        print(json.dumps(results))
    return 0 if all(figure["holds"] for figures in results.values() for figure in figures) else 1


def _run(case: Case, seeds: int) -> list[dict[str, Any]]:
    """Simulate all seeds, one per core at a time."""
    todo = [replace(case.settings, seed=seed) for seed in range(1, seeds + 1)]
    # Without garbage collection, like the command line of the simulator.
    context, cores = multiprocessing.get_context("spawn"), usable_cores()
    with ProcessPoolExecutor(min(cores, seeds), context, initializer=gc.disable) as pool:
        reports = list(pool.map(simulate, todo))
    values = [(bound, bound.figure(reports)) for bound in case.bounds]
    return [
        {"name": b.name, "value": v, "limit": b.limit, "holds": b.holds(v), "seeds": seeds}
        for b, v in values
    ]


def _number(value: float | None) -> float:
    return float("inf") if value is None else float(value)


if __name__ == "__main__":
    sys.exit(main())
