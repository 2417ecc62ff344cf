"""Does it help to scale the learning rate with the number of peers (`optimizer.scaling`)?

    python -m benchmarks.rate_scaling --data DIR [--seeds N] [--rounds N] [--json]

In the laboratory, the default job (an MLP, qg-dsgdm on the expander) trains for 20 rounds on the
embedded digits and on MNIST, with non-IID parts (Dirichlet, alpha = 0.5). It starts from the
default rate, and from a tenth of it. The figure is the peers' mean held-out accuracy in percent,
with its standard deviation over the seeds. A run that diverges counts as 0.
"""

from __future__ import annotations

import argparse
import itertools
import json
import statistics
import sys
from pathlib import Path

from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.job.settings import Optimizer
from learner.lab import run

SOURCES, PEERS, ROUNDS = ("digits", "mnist"), (4, 16), 20
RATES = (Optimizer().lr, Optimizer().lr / 10)
SCALINGS = ("none", "sqrt", "linear")


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code: 0, or 2 if MNIST is missing."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.rate_scaling",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--data", type=Path, required=True, help="torchvision folder with MNIST")
    parser.add_argument("--seeds", type=int, default=2, metavar="N")
    parser.add_argument("--rounds", type=int, default=ROUNDS, metavar="N")
    parser.add_argument("--json", action="store_true", help="print one JSON object a line")
    given = parser.parse_args(arguments)
    seeds = range(1, given.seeds + 1)
    if not given.json:
        print(f"| data | peers | lr | {' | '.join(SCALINGS)} |\n|---|" + "---:|" * 5)
    for source, lr, peers in itertools.product(SOURCES, RATES, PEERS):
        try:
            found = {
                scaling: [
                    accuracy(source, peers, lr, scaling, seed, given.rounds, given.data)
                    for seed in seeds
                ]
                for scaling in SCALINGS
            }
        except LearnerError as error:
            print(error, file=sys.stderr)
            return 2
        cells = " | ".join(
            f"{statistics.mean(each):.1f} ± {statistics.pstdev(each):.1f}"
            for each in found.values()
        )
        row = {"data": source, "peers": peers, "lr": lr, **found}
        line = json.dumps(row) if given.json else f"| {source} | {peers} | {lr:g} | {cells} |"
        print(line, flush=True)
    return 0


def accuracy(
    source: str, peers: int, lr: float, scaling: str, seed: int, rounds: int, data: Path
) -> float:
    """The peers' mean accuracy after one run, in percent. Raises LearnerError without the data."""
    table = {
        "seed": seed,
        "data": {"source": source},
        "partition": {"kind": "dirichlet", "alpha": 0.5, "parts": peers},
        "optimizer": {"lr": lr, "scaling": scaling},
        "training": {"rounds": rounds, "evaluate_every": rounds},
    }
    outcome = run(job_from_table(table, source="benchmark"), data_dir=str(data))
    return 0.0 if outcome.error else 100 * outcome.accuracy


if __name__ == "__main__":
    sys.exit(main())
