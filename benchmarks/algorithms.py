"""Compare the accuracy of all algorithms on the digits, with 16 peers and label skew.

    python -m benchmarks.algorithms [--only NAME …] [--seeds N] [--steps N] [--json]

MLP 64-128-10, Dirichlet 0.1, 400 steps with batches of 32. The result is the mean accuracy of the
peers' own models on held-out data, with the best of three learning rates. The same seed gives the
same numbers. Exit code 0 if every result is within its bound.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import asdict
from typing import Any

from learner.lab import Experiment, Line, outcomes, specs, table

STEPS, PEERS = 400, 16
JOB = {
    "model": {"name": "mlp", "options": {"hidden": [128]}},
    "partition": {"kind": "dirichlet", "alpha": 0.1, "parts": PEERS},
    "training": {
        "local_steps": 1, "batch_size": 32, "rounds": STEPS, "evaluate_every": STEPS,
    },
}  # fmt: skip
FAST, MIDDLE, SLOW = (0.1, 0.2, 0.4), (0.05, 0.1, 0.2), (0.01, 0.02, 0.03)
CLIPPED = {"optimizer.clip_norm": 1.0}  # better for GTAdam; all others use the default, 5
# Key: (graph, algorithm, learning rates, other job settings).
CASES: dict[str, tuple[str, str, tuple[float, ...], dict[str, Any]]] = {
    "ring_dpsgd": ("ring", "dpsgd", FAST, {}),
    "ring_dgd": ("ring", "dgd", FAST, {}),
    "ring_dgd_classic": ("ring", "dgd-classic", FAST, {}),
    "ring_qg_dsgdm": ("ring", "qg-dsgdm", FAST, {}),
    "ring_d2": ("ring", "d2", FAST, {}),
    "ring_gt": ("ring", "gt", FAST, {}),
    "ring_gt_atc": ("ring", "gt-atc", FAST, {}),
    "ring_gtadam": ("ring", "gtadam", SLOW, CLIPPED),
    "ring_gt_nsgdm": ("ring", "gt-nsgdm", FAST, {}),
    "ring_sgp": ("ring", "sgp", FAST, {}),
    "ring_gossip_learning": ("ring", "gossip-learning", FAST, {}),
    "ring_adam": ("ring", "dpsgd", (0.001, 0.003, 0.01), {"optimizer.name": "adam"}),
    "expander_dpsgd": ("expander", "dpsgd", FAST, {}),
    "expander_qg_dsgdm": ("expander", "qg-dsgdm", FAST, {}),
    "expander_gtadam": ("expander", "gtadam", SLOW, CLIPPED),
    "matching_dpsgd": ("random-matching", "dpsgd", FAST, {}),
    "matching_qg_dsgdm": ("random-matching", "qg-dsgdm", FAST, {}),
    "matching_gtadam": ("random-matching", "gtadam", SLOW, CLIPPED),
    "complete_gradient_gossip": ("complete", "gradient-gossip", MIDDLE, {}),
    "h20_dpsgd": ("expander", "dpsgd", FAST, {"training.local_steps": 20}),
    "h20_gossip_nesterov": ("expander", "gossip-nesterov", FAST, {"training.local_steps": 20}),
    "h20_noloco": ("random-matching", "noloco", FAST, {"training.local_steps": 20}),
}  # fmt: skip
LONGER = {"ring_gt_nsgdm": 2}  # times the rounds of the others
# Minimum accuracy in percent.
BOUNDS = {
    "ring_gtadam": 97.5,
    "ring_qg_dsgdm": 96.5,
    "matching_qg_dsgdm": 97.0,
    "ring_dpsgd": 94.8,
    "h20_gossip_nesterov": 91.5,
}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.algorithms",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds (default 3)")
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES), metavar="NAME")
    parser.add_argument("--steps", type=int, default=STEPS, help=f"of a run (default {STEPS})")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    lines = measure(given.only, given.seeds, given.steps)
    report: dict[str, Any] = {name: round(100 * line.accuracy, 2) for name, line in lines.items()}
    missed = sorted(name for name in report if report[name] < BOUNDS.get(name, 0))
    if given.json:
        rows = {name: asdict(line) for name, line in lines.items()}
        print(json.dumps({**report, "table": rows, "missed": missed}))
    else:
        for name, line in lines.items():
            spread = "" if line.spread is None else f" ± {100 * line.spread:.1f}"
            print(
                f"{name:<26} {report[name]:5.1f}{spread:<6}  worst peer {100 * line.worst:5.1f}"
                f"  lr {line.point['optimizer.lr']:<5g}  models sent {line.models_sent}"
            )
        for name in missed:
            print(f"MISSED: {name} reaches {report[name]:.1f} of {BOUNDS[name]} percent")
    return 1 if missed else 0


def measure(names: list[str], seeds: int, steps: int) -> dict[str, Line]:
    """The best row for each case."""
    todo = {name: specs(_experiment(name, seeds, steps)) for name in names}
    every = [spec for found in todo.values() for spec in found]
    results = iter(list(outcomes(every)))
    lines = {}
    for name, found in todo.items():
        (lines[name],) = table([next(results) for _ in found], best_of=("optimizer.lr",))
    return lines


def _experiment(name: str, seeds: int, steps: int) -> Experiment:
    graph, algorithm, rates, more = CASES[name]
    # The same total number of steps, however many a round has.
    rounds = max(1, steps // more.get("training.local_steps", 1)) * LONGER.get(name, 1)
    length = {"training.rounds": rounds, "training.evaluate_every": rounds}
    fixed = {"gossip.topology": graph, "algorithm.name": algorithm, **length, **more}
    grid = {key: [value] for key, value in fixed.items()} | {"optimizer.lr": list(rates)}
    return Experiment(
        name=name, seeds=tuple(range(1, seeds + 1)), job=JOB, grid=grid, best_of=("optimizer.lr",)
    )


if __name__ == "__main__":
    sys.exit(main())
