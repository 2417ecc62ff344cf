"""What it costs in accuracy to exchange one fragment of a model in each round.

    python -m benchmarks.fragments [--seeds N] [--steps N]

The laboratory trains 16 peers on the digits (Dirichlet 0.1) for 480 steps. The mean accuracy of the
peers and of three seeds, in per cent.
"""

from __future__ import annotations

import argparse
import sys

from learner.lab import Experiment, outcomes, specs, table

STEPS = 480
CASES = (1, 16), (8, 2), (8, 4)  # fragments, and steps in a round


def main(arguments: list[str] | None = None) -> int:
    """Print a line for each case and algorithm. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.fragments",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds (default 3)")
    parser.add_argument("--steps", type=int, default=STEPS, help=f"of a run (default {STEPS})")
    given = parser.parse_args(arguments)
    seeds = tuple(range(1, given.seeds + 1))
    for fragments, steps in CASES:
        for algorithm in ("qg-dsgdm", "dpsgd"):
            rounds = given.steps // steps
            job = {
                "algorithm": algorithm,
                "partition": {"kind": "dirichlet", "alpha": 0.1, "parts": 16},
                "gossip": {"fragments": fragments},
                "training": {"rounds": rounds, "local_steps": steps, "evaluate_every": rounds},
            }
            (line,) = table(list(outcomes(specs(Experiment("fragments", seeds, job=job)))))
            print(f"1/{fragments} every {steps} steps, {algorithm}: {100 * line.accuracy:.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
