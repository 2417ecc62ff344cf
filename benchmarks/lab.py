"""Measure the speed of the laboratory.

    python -m benchmarks.lab [--rounds N] [--json]

`mixing_share_cnn16`: the fraction of a round that is not gradients and optimizer, for 16 peers with
the CNN on the digits, one step with a batch of 32 each. `rounds_per_s_linear1000`: rounds per
second for 1,000 peers with a linear model on an expander, one step with a batch of 32 each, one
thread. Exit code 0 if both are within their bounds.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from typing import Any

import torch

from learner.job.reading import job_from_table
from learner.lab import build
from learner.lab.rounds import Lockstep

SHARE_BOUND, RATE_BOUND = 0.10, 20.0
WARM_UP, CNN_ROUNDS, LINEAR_ROUNDS = 3, 15, 60


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.lab",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--rounds",
        type=int,
        default=0,
        help=f"that are measured; default: {CNN_ROUNDS} and {LINEAR_ROUNDS}",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    share = mixing_share(given.rounds or CNN_ROUNDS)
    rate = linear_rate(given.rounds or LINEAR_ROUNDS)
    figures = {"mixing_share_cnn16": round(share, 4), "rounds_per_s_linear1000": round(rate, 1)}
    if given.json:
        print(json.dumps(figures))
    else:
        print(f"16 peers, cnn: {100 * share:.1f} % of a round is not training (at most 10)")
        print(f"1,000 peers, linear: {rate:.1f} rounds a second (at least 20)")
    return 0 if share <= SHARE_BOUND and rate >= RATE_BOUND else 1


def mixing_share(rounds: int) -> float:
    """The fraction of a round that is neither gradient nor optimizer step."""
    lab = _lab("cnn", 16, {"channels": [32, 64]})
    trained = 0.0
    for group in lab.peer_batches:
        trained_by = group.trainer.run

        def timed(steps: int, run: Any = trained_by) -> None:
            nonlocal trained
            began = time.perf_counter()
            run(steps)
            trained += time.perf_counter() - began

        group.trainer.run = timed  # type: ignore[method-assign]
    for _ in range(min(WARM_UP, rounds)):
        lab.step()
    trained, began = 0.0, time.perf_counter()
    for _ in range(rounds):
        lab.step()
    return 1 - trained / (time.perf_counter() - began)


def linear_rate(rounds: int) -> float:
    """Rounds per second with 1,000 peers."""
    torch.set_num_threads(1)
    lab = _lab("linear", 1000, {})
    for _ in range(min(WARM_UP, rounds)):
        lab.step()
    began = time.perf_counter()
    for _ in range(rounds):
        lab.step()
    return rounds / (time.perf_counter() - began)


def _lab(model: str, peers: int, options: dict[str, Any]) -> Lockstep:
    job = job_from_table(
        {
            "algorithm": "dpsgd",
            "model": {"name": model, "options": options},
            "partition": {"kind": "iid", "parts": peers},
            "training": {"local_steps": 1, "batch_size": 32},
        },
        source="benchmark",
    )
    lab = build(job)
    assert isinstance(lab, Lockstep)
    return lab


if __name__ == "__main__":
    sys.exit(main())
