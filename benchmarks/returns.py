"""What it costs the others that peers return which were cut off.

    python -m benchmarks.returns [--seeds N] [--rounds N …] [--away N …] [--json]

8 peers train on the digits in the laboratory: Dirichlet 0.5, MLP 64-128-10, the default algorithm
and graph. Some of them are cut off for a while and train on. Afterwards all mix again as on the
network, where each keeps its own model (docs/reference/training.md).

`before`, `next` and `later`: the mean accuracy of those who were not cut off, in the last round
without the others, in the next one, and 5 rounds later. `worst`: the largest loss of one of them in
these rounds, in points. `returned`: the accuracy of those who return, in the last round alone and
in the next one.

Exit code 0 if the mean falls by at most 2 points. Takes two minutes on two cores.
"""

from __future__ import annotations

import argparse
import json
import sys
from statistics import fmean

import torch

from learner.job.settings import Job, Partition, Training
from learner.lab import run
from learner.lab.conditions import Conditions

PEERS, CUT_AT, LATER = 8, 20, 5
BOUND = 0.02


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.returns",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds (default 3)")
    parser.add_argument("--rounds", type=int, nargs="+", default=[5, 20, 60], help="of the cut")
    parser.add_argument(
        "--away", type=int, nargs="+", default=[1, 3, 4], help="peers that are cut off"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    torch.set_num_threads(1)
    found = [
        measure(rounds, tuple(range(away)), given.seeds)
        for rounds in given.rounds
        for away in given.away
    ]
    if given.json:
        print(json.dumps(found))
    else:
        print(f"{'rounds':>6}{'away':>6}{'before':>9}{'next':>8}{'later':>8}{'worst':>8}  returned")
        for row in found:
            print(f"{row['rounds']:6}{row['away']:6}{row['before']:8.1%}{row['next']:8.1%}"
                  f"{row['later']:8.1%}{100 * row['worst']:8.1f}"
                  f"  {row['alone']:.1%} to {row['returned']:.1%}")  # fmt: skip
    missed = [row for row in found if min(row["next"], row["later"]) < row["before"] - BOUND]
    for row in missed:
        print(f"MISSED: {row['away']} peers after {row['rounds']} rounds", file=sys.stderr)
    return 1 if missed else 0


def measure(rounds: int, away: tuple[int, ...], seeds: int) -> dict[str, float]:
    """The accuracies around the return of the peers `away` after `rounds` rounds."""
    last = CUT_AT + rounds
    stayed = [peer for peer in range(PEERS) if peer not in away]
    rows: dict[str, list[float]] = {}
    for seed in range(1, seeds + 1):
        job = Job(
            seed=seed,
            partition=Partition("dirichlet", PEERS, 0.5),
            training=Training(rounds=last + LATER),
        )
        outcome = run(job, conditions=Conditions(cuts=((CUT_AT + 1, last, *away),)))
        accuracy = [figures.accuracy for figures in outcome.rounds]
        before, after = accuracy[last - 1], accuracy[last:]
        rows.setdefault("before", []).append(fmean(before[peer] for peer in stayed))
        rows.setdefault("next", []).append(fmean(after[0][peer] for peer in stayed))
        rows.setdefault("later", []).append(fmean(after[-1][peer] for peer in stayed))
        drops = [before[peer] - seen[peer] for seen in after for peer in stayed]
        rows.setdefault("worst", []).append(max(drops))
        rows.setdefault("alone", []).append(fmean(before[peer] for peer in away))
        rows.setdefault("returned", []).append(fmean(after[0][peer] for peer in away))
    return {"rounds": rounds, "away": len(away), **{key: fmean(v) for key, v in rows.items()}}


if __name__ == "__main__":
    sys.exit(main())
