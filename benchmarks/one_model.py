"""Compare peers that end with one model with peers that do not, and with a server.

    python -m benchmarks.one_model [--seeds N] [--mnist DIR] [--only NAME …] [--steps N] [--json]

Each setting is very unequal: most owners have two to four of ten classes. Peers and server do the
same number of steps. "before" is the mean accuracy of the peers before the merge, "sent" how many
models a peer sends to one other, the merge included. --mnist also runs the settings on MNIST, which
take minutes each; DIR is where torchvision finds it. The same seed gives the same numbers. The exit
code is 0 if every result is within its bound.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import dataclass, field, replace
from statistics import fmean
from typing import Any

from learner.job.reading import job_from_table
from learner.lab import Conditions, Outcome, run

MLP = {"name": "mlp", "options": {"hidden": [64]}}
CNN = {"name": "cnn", "options": {"channels": [8, 16], "hidden": 32}}
SHARDS = {"kind": "shards", "parts": 8}
RING, PAIRS = {"topology": "ring"}, {"topology": "base-k", "degree": 1}
FALLING = {"optimizer": {"schedule": "linear"}}
DECAY = {**FALLING, "algorithm": {"name": "qg-dsgdm", "mu": 0.3}}
HALVES = {
    "kind": "classes", "parts": 10, "classes": ["0,1,2,3,4"] * 5 + ["5,6,7,8,9"] * 5,
}  # fmt: skip
GROUPS = [
    f"p{a} p{b}" for start in (0, 5) for b in range(start, start + 5) for a in range(start, b)
]


@dataclass(frozen=True, slots=True)
class Case:
    """A job, the kinds of runs, and the least accuracy in percent."""

    job: dict[str, Any]
    rounds: int = 21
    steps: int = 14
    kind: str = "gossip"
    merge: str = "end"
    neighbours: int = 1  # to which a round's model is sent
    conditions: Conditions = field(default_factory=Conditions)
    bound: float = 0.0


PLAIN = {"model": MLP, "partition": SHARDS}
DIRICHLET = {"model": MLP, "partition": {"kind": "dirichlet", "alpha": 0.1, "parts": 16}}
TWO_GROUPS = {"model": MLP, "partition": HALVES}
MNIST = {"model": CNN, "partition": SHARDS, "data": {"source": "mnist"}}
ONE_WAY_HOME = Conditions(absent=(7,), joins=((11, 7),), leaves=((11, 0),))
CASES = {
    "ring": Case(PLAIN | {"gossip": RING}, 12, 25, merge="never", neighbours=2),
    "ring, merge": Case(PLAIN | {"gossip": RING}, 12, 25, neighbours=2, bound=80),
    "pairs": Case(PLAIN | {"gossip": PAIRS}, bound=91),
    "pairs, decay": Case(PLAIN | {"gossip": PAIRS} | DECAY, bound=92),
    "pairs, 10 % lost": Case(
        PLAIN | {"gossip": PAIRS} | DECAY, conditions=Conditions(loss=0.1), bound=90
    ),
    "pairs, one leaves, one joins": Case(
        PLAIN | {"gossip": PAIRS} | DECAY, conditions=ONE_WAY_HOME, bound=80
    ),
    "server": Case(PLAIN, kind="federated"),
    "server, decay": Case(PLAIN | FALLING, kind="federated"),
    "16 peers, Dirichlet 0.1": Case(DIRICHLET | {"gossip": PAIRS} | DECAY, bound=90),
    "16 peers, server": Case(DIRICHLET, kind="federated"),
    "16 peers, server, decay": Case(DIRICHLET | FALLING, kind="federated"),
    "two groups, one edge": Case(
        TWO_GROUPS | {"gossip": {"topology": "static", "edges": [*GROUPS, "p4 p5"]}}, bound=84
    ),
    "two groups, pairs": Case(TWO_GROUPS | {"gossip": PAIRS}, bound=88),
    "two groups, server": Case(TWO_GROUPS, kind="federated"),
}
ON_MNIST = {
    "MNIST, ring": Case(MNIST | {"gossip": RING}, 12, 25, merge="never", neighbours=2),
    "MNIST, pairs": Case(MNIST | {"gossip": PAIRS} | DECAY, bound=94),
    "MNIST, server": Case(MNIST, kind="federated"),
    "MNIST, server, decay": Case(MNIST | FALLING, kind="federated"),
}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.one_model",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds (default 3)")
    parser.add_argument("--mnist", default="", metavar="DIR", help="the folder with MNIST")
    parser.add_argument("--only", nargs="+", choices=[*CASES, *ON_MNIST], metavar="NAME")
    parser.add_argument("--steps", type=int, help="of a round; default: depends on the case")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    every = CASES | ON_MNIST
    report, missed = {}, []
    for name in given.only or (every if given.mnist else CASES):
        case = replace(every[name], steps=given.steps or every[name].steps)
        report[name] = row = _row(
            case, [_run(case, s + 1, given.mnist) for s in range(given.seeds)]
        )
        missed += [name] if (row["mean"] or 0) < case.bound else []
        if not given.json:
            print(f"{name:<30}" + "".join(f"{key} {value!s:<8}" for key, value in row.items()))
    if given.json:
        print(json.dumps({**report, "missed": missed}))
    for name in missed:
        print(f"MISSED: {name} reaches less than {every[name].bound} percent", file=sys.stderr)
    return 1 if missed else 0


def _run(case: Case, seed: int, data_dir: str) -> Outcome:
    training = {
        "rounds": case.rounds, "local_steps": case.steps, "merge": case.merge,
        "evaluate_every": case.rounds,
    }  # fmt: skip
    job = job_from_table({**case.job, "seed": seed, "training": training}, source="benchmark")
    if case.kind == "federated":
        job = replace(job, algorithm=replace(job.algorithm, name="dpsgd"))
    return run(job, kind=case.kind, conditions=case.conditions, data_dir=data_dir)


def _row(case: Case, outcomes: list[Outcome]) -> dict[str, float | int | None]:
    """Accuracies in percent, over all seeds."""
    has_merged = any(len(outcome.rounds) > 1 for outcome in outcomes)
    before = fmean(fmean(outcome.rounds[0].accuracy) for outcome in outcomes)
    merging = max(outcome.models_sent for outcome in outcomes) - case.rounds
    return {
        "mean": round(100 * fmean(outcome.accuracy for outcome in outcomes), 1),
        "worst": round(100 * min(min(outcome.rounds[-1].accuracy) for outcome in outcomes), 1),
        "before": round(100 * before, 1) if has_merged else None,
        "sent": None if case.kind == "federated" else case.rounds * case.neighbours + merging,
    }


if __name__ == "__main__":
    sys.exit(main())
