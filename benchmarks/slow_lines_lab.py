"""Simulate peers on slow connections that exchange their models over several rounds.

    python -m benchmarks.slow_lines_lab [--seeds N] [--rounds N] [--json]

Digits over 16 peers, Dirichlet 0.1, MLP 64-128-10, an expander of degree 6, 200 rounds of 5 steps
at learning rate 0.1. Four peers have slow connections, which need k rounds to serve six neighbours
once. The results depend on the data of the slow peers, so there are four runs per seed, and each
peer is slow in one of them. The accuracy of a peer is its mean over the last ten rounds, because it
falls between two exchanges.

Exit code 0 if the slow peers reach the bound with qg-dsgdm at k = 30. Takes four minutes on two
cores.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from statistics import mean
from typing import Any

from learner.lab import Conditions, Experiment, Outcome, Spec, outcomes, specs

PEERS, DEGREE, ROUNDS, LAST = 16, 6, 200, 10
BOUND = 88.0  # percent
JOB = {
    "partition": {"kind": "dirichlet", "alpha": 0.1, "parts": PEERS},
    "optimizer": {"lr": 0.1},
    "gossip": {"topology": "expander", "degree": DEGREE},
}
SLOW = [tuple(range(first, PEERS, 4)) for first in range(4)]
NEVER = DEGREE * ROUNDS  # so long that no transfer ends during the job
# Key: (algorithm, k).
CASES = {
    "qg_dsgdm_never": ("qg-dsgdm", NEVER),
    "qg_dsgdm_k10": ("qg-dsgdm", 10),
    "qg_dsgdm_k30": ("qg-dsgdm", 30),
    "dpsgd_never": ("dpsgd", NEVER),
    "dpsgd_k10": ("dpsgd", 10),
    "dpsgd_k30": ("dpsgd", 30),
}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.slow_lines_lab",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds (default 3)")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help=f"at most {ROUNDS}, the default")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    found = measure(range(1, given.seeds + 1), min(given.rounds, ROUNDS))
    if given.json:
        print(json.dumps(found))
    else:
        for name, row in found.items():
            print(f"{name:<16} slow {row['slow']:5.1f}  fast {row['fast']:5.1f}"
                  f"  worst {row['worst']:5.1f}")  # fmt: skip
    reached = found["qg_dsgdm_k30"]["slow"]
    if reached < BOUND:
        print(f"MISSED: slow peers reach {reached} of {BOUND} percent", file=sys.stderr)
    return 0 if reached >= BOUND else 1


def measure(seeds: Sequence[int], rounds: int) -> dict[str, dict[str, float]]:
    """For each case, the mean accuracy of the `slow` and the `fast` peers, and that of the `worst`
    peer of any run, in percent."""
    todo = [(name, spec) for name in CASES for spec in _specs(name, seeds, rounds)]
    results = outcomes([spec for _, spec in todo])
    peers: dict[str, dict[str, list[float]]] = {name: {"slow": [], "fast": []} for name in CASES}
    for (name, _), (spec, outcome) in zip(todo, results, strict=True):
        for peer, accuracy in enumerate(_accuracies(outcome)):
            peers[name]["slow" if peer in spec.conditions.slow else "fast"].append(accuracy)
    return {
        name: {
            "slow": round(mean(row["slow"]), 1),
            "fast": round(mean(row["fast"]), 1),
            "worst": round(min(row["slow"] + row["fast"]), 1),
        }
        for name, row in peers.items()
    }


def _specs(name: str, seeds: Sequence[int], rounds: int) -> Iterator[Spec]:
    algorithm, k = CASES[name]
    training = {"rounds": rounds, "local_steps": 5, "evaluate_every": 1}
    job: dict[str, Any] = {**JOB, "algorithm": algorithm, "training": training}
    for slow in SLOW:
        conditions = Conditions(slow=slow, slow_rounds=k / DEGREE)
        yield from specs(Experiment(name, tuple(seeds), job=job, conditions=conditions))


def _accuracies(outcome: Outcome) -> list[float]:
    """The accuracy of each peer in percent; 0 if training diverged."""
    if outcome.error:
        return [0.0] * PEERS
    rounds = [figures.accuracy for figures in outcome.rounds[-LAST:]]
    return [100 * mean(accuracies) for accuracies in zip(*rounds, strict=True)]


if __name__ == "__main__":
    sys.exit(main())
