"""The accuracy of algorithms with shorter messages and with robust rules, beside plain ones.

    python -m benchmarks.combinations [--seeds N] [--rounds N] [--alpha A] [--only ALGORITHM …]

The laboratory trains 12 peers on the digits (Dirichlet 1.0, an expander of degree 6, 5 steps a
round), with every combination that docs/reference/combinations.md allows. Two of the
peers lie where a robust rule is on (SignFlipping). The mean accuracy of the honest peers, in per
cent. Takes ten minutes on two cores.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from typing import Any

import torch

from learner.job.algorithms import ALGORITHMS, TRAITS
from learner.job.combinations import FEATURES
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import Liars, run
from learner.schema import SchemaError

BASE: dict[str, Any] = {
    "partition": {"kind": "dirichlet", "parts": 12},
    "gossip": {"topology": "expander", "degree": 6},
    "training": {"local_steps": 5},
    "optimizer": {"lr": 0.05},
}
LEFT_OUT = ("own scripts", "`round_s`", "secure aggregation")
COLUMNS = {
    "plain": {},
    **{k: v for k, v in FEATURES.items() if k not in LEFT_OUT},
}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.combinations", description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--alpha", type=float, default=1.0, help="of the Dirichlet split")
    parser.add_argument("--only", nargs="+", choices=ALGORITHMS, default=ALGORITHMS)
    given = parser.parse_args(arguments)
    split = {"partition": {"alpha": given.alpha}}
    torch.set_num_threads(1)
    print(f"| algorithm | {' | '.join(COLUMNS)} |\n|---|{'---:|' * len(COLUMNS)}")
    for name in given.only:
        if TRAITS[name].sync:
            cells = [
                _cell(name, feature | split, given.seeds, given.rounds)
                for feature in COLUMNS.values()
            ]
            print(f"| `{name}` | {' | '.join(cells)} |", flush=True)
    return 0


def _cell(name: str, feature: dict[str, Any], seeds: int, rounds: int) -> str:
    """The accuracy, '' for a combination that is refused."""
    found = []
    for seed in range(1, seeds + 1):
        try:
            job = _job(name, feature, seed, rounds)
        except SchemaError:
            return ""
        liars = Liars("SignFlipping", peers=(0, 1)) if job.robust.active else Liars()
        accuracy = run(job, liars=liars).accuracy
        found.append(100 * (accuracy or 0.0))
    return f"{statistics.fmean(found):.1f}"


def _job(name: str, feature: dict[str, Any], seed: int, rounds: int) -> Job:
    table: dict[str, Any] = {"algorithm": {"name": name}, "seed": seed, **BASE}
    for key, value in feature.items():
        table[key] = {**table.get(key, {}), **value}
    if "robust" in feature:
        table["robust"] = {"liars": 2}
    table["training"] = {**table["training"], "rounds": rounds, "evaluate_every": rounds}
    return job_from_table(table, source="benchmark")


if __name__ == "__main__":
    sys.exit(main())
