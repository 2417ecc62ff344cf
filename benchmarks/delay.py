"""Measure what `training.delay` gives built-in learners, and what it costs.

    python -m benchmarks.delay [line] [lab] [--trip-ms N] [--steps N] [--rounds N] [--seeds N]
        [--delays N …]

line: two daemons on this machine, joined by a line with a round trip of `--trip-ms`, train an MLP
on the digits. Without a delay and with half of a round's steps: the median time of a round, of the
steps in it and of the exchange, and the accuracy of the merged model.

lab: the accuracy of the merged model of 8 peers with Dirichlet 0.3 in the laboratory, by delay.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from benchmarks.helpers.delaying_proxy import DelayingProxy
from benchmarks.helpers.processes import machine
from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer, wait_until
from learner.errors import LearnerError
from learner.job.fields import algorithms_with, averages_steps
from learner.job.reading import job_from_table
from overlay.addresses import split_address

LIMIT_S = 600.0
LAB_STEPS, LAB_DELAYS = 20, (0, 5, 10, 19)


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.delay",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("tables", nargs="*", help="line, lab; default: both")
    parser.add_argument("--trip-ms", type=float, default=50.0)
    parser.add_argument("--steps", type=int, default=400, help="of a round on the line")
    parser.add_argument(
        "--delays", type=int, nargs="+", help="on the line; default: 0 and half the steps"
    )
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seeds", type=int, default=3, help="in the laboratory")
    given = parser.parse_args(argv)
    tables = given.tables or ["line", "lab"]
    if unknown := {*tables} - {"line", "lab"}:
        parser.error(f"unknown table: {', '.join(sorted(unknown))}; known: line, lab")
    interrupt_on_sigterm()
    print(machine())
    if "line" in tables:
        delays = given.delays or [0, given.steps // 2]
        on_a_line(given.trip_ms / 1000, given.steps, given.rounds, delays)
    if "lab" in tables:
        in_the_lab(given.rounds, range(1, given.seeds + 1))
    return 0


def job_of(parts: int, **training: Any) -> dict[str, Any]:
    """An MLP on unequal parts of the digits."""
    return {
        "model": {"name": "mlp"},
        "partition": {"kind": "dirichlet", "alpha": 0.3, "parts": parts},
        "training": {"min_peers": parts, "merge": "end", "checkpoint_every": 1000, **training},
    }


def on_a_line(trip_s: float, steps: int, rounds: int, delays: list[int]) -> None:
    """Print a row for each delay. Raises PeerFailed, TimeoutError."""
    print("| delay | round, ms | steps, ms | exchange, ms | rounds mixed | accuracy |")
    for delay in delays:
        job = job_of(2, rounds=rounds, local_steps=steps, delay=delay, evaluate_every=rounds)
        rows, accuracy = _train(job, trip_s)
        times = [
            f"{1000 * statistics.median(row[key] for row in rows):.0f}"
            for key in ("round_s", "local_s", "wait_s")
        ]
        mixed = f"{sum(bool(row['mixed']) for row in rows)} of {len(rows)}"
        print(f"| {delay} | {' | '.join(times)} | {mixed} | {100 * accuracy:.1f} |", flush=True)


def _train(job: dict[str, Any], trip_s: float) -> tuple[list[dict[str, Any]], float]:
    """The rounds of one of two peers, and its last accuracy."""
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        peers: list[LocalPeer] = []
        for name in ("one", "other"):
            proxy = stack.enter_context(closing(DelayingProxy(trip_s / 2)))
            flags = ["--advertise", f"wss://{proxy.address}"]
            flags += ["--join", peers[0].ticket] if peers else []
            peers.append(stack.enter_context(local_peer(name, Path(folder) / name, flags)))
            proxy.forward_to(split_address(peers[-1].address)[1])
        first = peers[0]
        first.call("job.submit", job=job)
        wait_until(lambda: bool(first.events("train.finished")), LIMIT_S, "the end", poll_s=1.0)
        rows = first.call("metrics.get", limit=job["training"]["rounds"])["history"]
    return rows, rows[-1]["accuracy_after"]


def in_the_lab(rounds: int, seeds: range) -> None:
    """Print the mean accuracy of the seeds for each algorithm, topology and delay."""
    print(f"| algorithm, topology | {' | '.join(f'delay {d}' for d in LAB_DELAYS)} |")
    for algorithm in algorithms_with(averages_steps):
        for topology in ("complete", "ring"):
            other = {"algorithm": algorithm, "gossip": {"topology": topology}}
            cells = [
                _accuracy(job_of(8, rounds=rounds, local_steps=LAB_STEPS, delay=d) | other, seeds)
                for d in LAB_DELAYS
            ]
            print(f"| {algorithm}, {topology} | {' | '.join(cells)} |", flush=True)


def _accuracy(table: dict[str, Any], seeds: range) -> str:
    from learner.lab import run  # only the laboratory needs PyTorch in this process

    try:
        found = [run(job_from_table(table | {"seed": seed}, source="")).accuracy for seed in seeds]
    except LearnerError:
        return "diverges"
    return f"{100 * statistics.fmean(one or 0.0 for one in found):.1f}"


if __name__ == "__main__":
    sys.exit(main())
