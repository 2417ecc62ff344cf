"""What it costs in accuracy to exchange one fragment of a model in each round.

    python -m benchmarks.fragments

The laboratory trains 16 peers on the digits (Dirichlet 0.1) for 480 steps. The mean accuracy of the
peers and of three seeds, in per cent.
"""

from __future__ import annotations

from learner.lab import Experiment, outcomes, specs, table

STEPS = 480
CASES = (1, 16), (8, 2), (8, 4)  # fragments, and steps in a round


def main() -> None:
    """Print a line for each case and algorithm."""
    for fragments, steps in CASES:
        for algorithm in ("qg-dsgdm", "dpsgd"):
            rounds = STEPS // steps
            job = {
                "algorithm": algorithm,
                "partition": {"kind": "dirichlet", "alpha": 0.1, "parts": 16},
                "gossip": {"fragments": fragments},
                "training": {"rounds": rounds, "local_steps": steps, "evaluate_every": rounds},
            }
            (line,) = table(list(outcomes(specs(Experiment("fragments", (1, 2, 3), job=job)))))
            print(f"1/{fragments} every {steps} steps, {algorithm}: {100 * line.accuracy:.1f}")


if __name__ == "__main__":
    main()
