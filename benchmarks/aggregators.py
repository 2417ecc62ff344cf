"""Compare the speed of our robust aggregators with byzfl's.

    python -m benchmarks.aggregators [--only RULE …] [--values N] [--repetitions N] [--json]

Every aggregator and pre-aggregator runs on 20 vectors of 431,080 values with f = 4, alternating
between our version and byzfl's, with cold caches. The result is the median time. byzfl's SMEA tries
all subsets, so it is measured on 10 vectors with f = 2.

byzfl's Clipping and ARC overwrite their input. For a fair comparison ours do so too
(`overwrite=True`), on copies that are made before the measurement. Two additional rows show our
versions that return a new [n, d] tensor; they do not count for the exit code.

Exit code 0 if none of ours is slower, 2 if byzfl is missing (`pip install byzfl`).
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import json
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import torch
from torch import Tensor

from learner.aggregation.byzfl import RULES

VECTORS, VALUES, F = 20, 431_080, 4
FEWER, FEWER_F = 10, 2  # for SMEA: 45 subsets of 13 MB
REPETITIONS, SLOW_S = 7, 4.0  # slower rules are measured once
QUICK_REPETITIONS, QUICK_S = 41, 0.03
BOUND = 1.0
ELSEWHERE = torch.zeros(1 << 25)  # 128 MiB, larger than any cache
OVERWRITING = ("Clipping", "ARC")
# All other rules get f = F.
PARAMETERS: dict[str, dict[str, Any]] = {
    **{name: {} for name in ("Average", "Median", "GeometricMedian", "CenteredClipping")},
    "Bucketing": {"s": 2},
    "Clipping": {"c": 2.0},
    "SMEA": {"f": FEWER_F},
}
MISSING = "byzfl is not installed, so there is nothing to compare with: pip install byzfl"


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.aggregators",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", choices=RULES, default=list(RULES), metavar="RULE")
    parser.add_argument("--values", type=int, default=VALUES, help="of a vector")
    parser.add_argument("--repetitions", type=int, default=0, help="default: more for quick rules")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    try:
        theirs = byzfl_rules()
    except ModuleNotFoundError as error:
        print(MISSING if error.name == "byzfl" else f"byzfl needs {error.name}", file=sys.stderr)
        return 2
    row_of = partial(measure, values=given.values, repetitions=given.repetitions)
    table = [row_of(name, theirs[name], overwrite=name in OVERWRITING) for name in given.only]
    beside = [row_of(n, theirs[n], overwrite=False) for n in OVERWRITING if n in given.only]
    worst = max(table, key=lambda row: row["ratio"])
    if given.json:
        found = {"worst_ratio_to_byzfl": worst["ratio"], "worst_rule": worst["rule"]}
        print(json.dumps({**found, "table": table, "into_new_tensors": beside}))
    else:
        show(table)
        print("into new tensors, beside byzfl's that overwrite:")
        for row in beside:
            print(line(row))
    return 0 if worst["ratio"] <= BOUND else 1


def show(table: list[dict[str, Any]]) -> None:
    """The results as a readable table."""
    print(f"{'rule':<18}{'n':>4}{'f':>4}{'ours ms':>10}{'byzfl ms':>11}{'ratio':>8}")
    for row in table:
        print(line(row))
    worst = max(table, key=lambda row: row["ratio"])
    print(f"d = {worst['d']:,}; slowest beside byzfl: {worst['rule']} (ratio at most {BOUND:g})")


def line(row: dict[str, Any]) -> str:
    times = f"{row['ours_ms']:>10.1f}{row['byzfl_ms']:>11.1f}{row['ratio']:>8.3f}"
    return f"{row['rule']:<18}{row['n']:>4}{row['f']:>4}{times}"


def measure(
    name: str, their_rule: type, *, overwrite: bool, values: int, repetitions: int
) -> dict[str, Any]:
    """One row of the table. `overwrite`: use our version that overwrites its input."""
    count = FEWER if name == "SMEA" else VECTORS
    vectors = torch.randn(count, values, generator=torch.Generator().manual_seed(1))
    parameters = PARAMETERS.get(name, {"f": F})

    def ours() -> float:
        rule = RULES[name](**parameters)
        if overwrite:
            return timed(partial(rule, overwrite=True), vectors.clone())
        return timed(rule, vectors)

    def byzfl() -> float:
        # A new object each time, because CenteredClipping continues from its last result.
        given = vectors.clone() if name in OVERWRITING else vectors
        return timed(their_rule(**parameters), given)

    our_s, their_s = alternately(ours, byzfl, repetitions)
    return {
        "rule": name,
        "n": count,
        "d": values,
        "f": parameters.get("f", 0),
        "ours_ms": round(1000 * our_s, 2),
        "byzfl_ms": round(1000 * their_s, 2),
        "ratio": round(our_s / their_s, 4),
    }


def alternately(
    one: Callable[[], float], other: Callable[[], float], repetitions: int
) -> tuple[float, float]:
    """Call the functions in turn, after one warm-up each. Returns the median seconds of each."""
    one()
    took = other()
    usual = QUICK_REPETITIONS if took < QUICK_S else REPETITIONS if took < SLOW_S else 1
    pairs = [(one(), other()) for _ in range(repetitions or usual)]
    first, second = zip(*pairs, strict=True)
    return statistics.median(first), statistics.median(second)


def timed(rule: Callable[[Tensor], Tensor], vectors: Tensor) -> float:
    """Seconds of one call, with the vectors removed from the processor's caches."""
    ELSEWHERE.add_(1)
    began = time.perf_counter()
    rule(vectors)
    return time.perf_counter() - began


def byzfl_rules() -> dict[str, type]:
    """byzfl's classes by name, and its RobustAggregator.

    Loads only the modules with the rules, because the whole package needs seaborn and torchvision.
    Removes them from `sys.modules` afterwards, so that a later import gets the complete package.
    """
    with bare_packages("byzfl", "byzfl.aggregators", "byzfl.fed_framework"):
        rules = importlib.import_module("byzfl.aggregators.aggregators")
        pre_rules = importlib.import_module("byzfl.aggregators.preaggregators")
        packages = sys.modules["byzfl.aggregators"]
        packages.aggregators = rules  # type: ignore[attr-defined]
        packages.preaggregators = pre_rules  # type: ignore[attr-defined]
        chain = importlib.import_module("byzfl.fed_framework.robust_aggregator")
    found = {name: getattr(rules, name, None) or getattr(pre_rules, name) for name in RULES}
    return {**found, "RobustAggregator": chain.RobustAggregator}


@contextmanager
def bare_packages(*names: str) -> Iterator[None]:
    spec = importlib.util.find_spec("byzfl")
    if spec is None or not spec.submodule_search_locations:
        raise ModuleNotFoundError(MISSING, name="byzfl")
    root = Path(next(iter(spec.submodule_search_locations)))
    before = {name: sys.modules.pop(name) for name in list(sys.modules) if _of_byzfl(name)}
    try:
        for name in names:
            package = ModuleType(name)
            package.__path__ = [str(root.joinpath(*name.split(".")[1:]))]
            sys.modules[name] = package
        yield
    finally:
        for name in [name for name in sys.modules if _of_byzfl(name)]:
            del sys.modules[name]
        sys.modules.update(before)


def _of_byzfl(name: str) -> bool:
    return name.split(".")[0] == "byzfl"


if __name__ == "__main__":
    sys.exit(main())
