"""Compare robust rules under attacks: rule × attack × split, on the digits.

    python -m benchmarks.robustness [--rules NAME ...] [--steps N] [--json]

16 honest peers on a random 8-regular graph, MLP 64-128-10, 400 steps with batches of 32, D-PSGD
with local momentum 0.9 and a cosine schedule. Two splits: `alpha1` is Dirichlet 1.0 with 4
malicious of 12 neighbours per peer, `alpha01` is Dirichlet 0.1 with 2 of 10. Malicious peers know
all honest models of the round. The result is the mean accuracy of the honest peers' own models on
held-out data: over three seeds for nna (the default) and the plain mean, with one seed for the
others.

`worst` is the minimum over the attacks in WORST; `lowest` is that over all attacks. The same seed
gives the same numbers. Exit code 0 if every result is within its bound.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from typing import Any

from learner.lab import Experiment, Liars, Spec, outcomes, specs, table

STEPS, PEERS, DEGREE = 400, 16, 8
# Split: Dirichlet's alpha, malicious neighbours per peer, learning rate.
SPLITS = {"alpha1": (1.0, 4, 0.2), "alpha01": (0.1, 2, 0.3)}
WORST = (
    "none", "SignFlipping", "SignFlipping:scale=3", "Gaussian", "ALittleIsEnough",
    "InnerProductManipulation", "Dissensus", "Mimic",
)  # fmt: skip
ATTACKS = (*WORST, "Spectral", "Equivocation", "Inf")
DEFAULT, PLAIN = "nna", "mean"
# Rules of byzfl, as its dictionaries; f is the number of malicious neighbours.
BYZFL: dict[str, dict[str, Any]] = {
    "NNM + TrMean": {"aggregator_info": {"name": "TrMean"}, "pre_agg_list": [{"name": "NNM"}]},
    "GeometricMedian": {"aggregator_info": {"name": "GeometricMedian"}},
    "MultiKrum": {"aggregator_info": {"name": "MultiKrum"}},
    "Meamed": {"aggregator_info": {"name": "Meamed"}},
    "CAF": {"aggregator_info": {"name": "CAF"}},
}
RULES = (
    DEFAULT, PLAIN, "monna", "clipped-gossip", "clipped-sum", "remove-then-clip", "ios", "balance",
    "trimmed-mean", "median", *BYZFL,
)  # fmt: skip
SEEDS = {DEFAULT: (1, 2, 3), PLAIN: (1, 2, 3)}
# Percent: minimum for the default rule, maximum for the plain mean.
AT_LEAST = {
    "default_worst_alpha1": 94.0,
    "default_worst_alpha01": 92.0,
    "default_lowest_alpha1": 84.0,
    "default_lowest_alpha01": 90.0,
}
AT_MOST = {"mean_worst_alpha1": 15.0}
NAMES = {DEFAULT: "default", PLAIN: "mean"}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.robustness",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rules", nargs="+", choices=RULES, default=list(RULES), metavar="NAME")
    parser.add_argument("--steps", type=int, default=STEPS, help=f"of a run (default {STEPS})")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    found = measure(given.rules, given.steps)
    report = {
        f"{NAMES[rule]}_worst_{split}": worst(rows[rule])
        for split, rows in found.items()
        for rule in rows
        if rule in NAMES
    }
    for split, rows in found.items():
        if DEFAULT in rows:
            report[f"default_lowest_{split}"] = min(rows[DEFAULT].values())
    missed = sorted(
        name
        for name, value in report.items()
        if value < AT_LEAST.get(name, 0) or value > AT_MOST.get(name, 100)
    )
    if given.json:
        print(json.dumps({**report, "table": found, "missed": missed}))
    else:
        show(found)
        for name in missed:
            print(f"MISSED: {name} is {report[name]:.1f}")
    return 1 if missed else 0


def show(found: dict[str, dict[str, dict[str, float]]]) -> None:
    """Two readable tables, accuracies in percent."""
    for split, rows in found.items():
        alpha, liars, lr = SPLITS[split]
        print(f"{split}: Dirichlet {alpha}, {liars} of {DEGREE + liars} lie, rate {lr}")
        print(f"{'rule':<18}{'worst':>7}  " + "".join(f"{_short(a):>10}" for a in ATTACKS))
        for rule, row in rows.items():
            cells = "".join(f"{row[attack]:>10.1f}" for attack in ATTACKS)
            print(f"{rule:<18}{worst(row):>7.1f}  {cells}")


def worst(row: dict[str, float]) -> float:
    """The minimum accuracy over the attacks in WORST, in percent."""
    return min(row[attack] for attack in WORST)


def measure(rules: list[str], steps: int) -> dict[str, dict[str, dict[str, float]]]:
    """Accuracy in percent by split, rule and attack; a diverged run counts as 0.

    Prints the worst result of each rule on stderr when it is known, because the whole takes long.
    """
    keys = [(split, rule) for split in SPLITS for rule in rules]
    todo = {key: list(_specs(*key, steps)) for key in keys}
    results = outcomes([spec for given in todo.values() for spec in given])
    found: dict[str, dict[str, dict[str, float]]] = {split: {} for split in SPLITS}
    for (split, rule), given in todo.items():
        lines = table([next(results) for _ in given])
        row = {str(line.point["liars.attack"]): round(100 * line.accuracy, 1) for line in lines}
        found[split][rule] = row
        print(f"{split}, {rule}: {worst(row):.1f}", file=sys.stderr, flush=True)
    return found


def _specs(split: str, rule: str, steps: int) -> Iterator[Spec]:
    alpha, liars, lr = SPLITS[split]
    robust = {"rule": "byzfl", **BYZFL[rule]} if rule in BYZFL else {"rule": rule}
    job = {
        "algorithm": "dpsgd",
        "model": {"name": "mlp", "options": {"hidden": [128]}},
        "partition": {"kind": "dirichlet", "alpha": alpha, "parts": PEERS},
        "optimizer": {"lr": lr, "momentum": 0.9, "schedule": "cosine"},
        "training": {
            "local_steps": 1, "batch_size": 32, "rounds": steps, "evaluate_every": steps,
        },
        "gossip": {"topology": "random-regular", "degree": DEGREE},
        "robust": {"liars": liars, **robust},
    }  # fmt: skip
    experiment = Experiment(
        name=f"{split}, {rule}",
        seeds=SEEDS.get(rule, (1,)),
        job=job,
        grid={"liars.attack": list(ATTACKS)},
        liars=Liars(each=liars),
    )
    yield from specs(experiment)


def _short(attack: str) -> str:
    name, _, rest = attack.partition(":")
    letters = "".join(letter for letter in name if letter.isupper())
    word = {"InnerProductManipulation": "IPM", "ALittleIsEnough": "ALIE"}.get(name, name)
    return f"{letters} ×{rest.partition('=')[2]}" if rest else word[:9]


if __name__ == "__main__":
    sys.exit(main())
