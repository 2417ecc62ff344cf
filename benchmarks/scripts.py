"""Measure what an exchange costs two training scripts, with and without `training.delay`.

    python -m benchmarks.scripts [--peers N] [--mb N] [--step-ms N] [--steps N] [--rounds N]
        [--delays N …] [--calls N]

Two or more daemons on this machine run a script each, whose steps sleep in place of a GPU. `speed`
is the number of steps per second relative to a script that trains alone. `call_us` is the median
time that the optimizer's hook and `peer.step` take together between exchanges, measured without
sleeping: after a sleep, the processor's caches are cold, and one addition takes 40 µs. Exit code 0
if it is at most 20 µs.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.helpers.processes import machine
from cli.local.daemons import interrupt_on_sigterm, local_peer, wait_until

BOUND_US = 20.0
LIMIT_S = 600.0


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(prog="benchmarks.scripts")
    parser.add_argument("--peers", type=int, default=2)
    parser.add_argument("--mb", type=int, default=100, help="size of the model")
    parser.add_argument("--step-ms", type=float, default=50.0, help="duration of a step")
    parser.add_argument("--steps", type=int, default=100, help="steps per round")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument(
        "--delays", type=int, nargs="*", help="default: 0, and a round's steps less one"
    )
    parser.add_argument("--calls", type=int, default=20_000, help="in a round for call_us; 0: none")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    interrupt_on_sigterm()
    delays = [0, arguments.steps - 1] if arguments.delays is None else arguments.delays
    step_s = arguments.step_ms / 1000
    result: dict[str, Any] = {"machine": machine()}
    for delay in delays:
        calls, seconds, history = train(
            arguments.peers,
            arguments.mb,
            arguments.step_ms,
            arguments.steps,
            arguments.rounds,
            delay,
        )
        result[f"delay {delay}"] = {
            "speed": round(len(calls) * step_s / seconds, 3),
            "longest_call_s": round(calls[-1], 2),
            "round_s": [round(row["round_s"], 2) for row in history],
            "mixed": [row["mixed"] for row in history],
        }
    if arguments.calls:
        calls, _, _ = train(min(2, arguments.peers), 1, 0, arguments.calls, 2, 0)
        result["call_us"] = round(calls[len(calls) // 2] * 1e6, 1)
    print(json.dumps(result, indent=None if arguments.json else 2))
    return 0 if result.get("call_us", 0) <= BOUND_US else 1


def train(
    peers: int, size_mb: int, step_ms: float, steps: int, rounds: int, delay: int
) -> tuple[list[float], float, list[dict[str, Any]]]:
    """Train with some peers. Returns the sorted times of their calls of `step`, the sum of their
    training times, and the metrics of one. Raises PeerFailed, TimeoutError."""
    training = {
        "rounds": rounds, "local_steps": steps, "delay": delay, "min_peers": peers,
        "checkpoint_every": 1000,
    }  # fmt: skip
    job = {"model": {"name": "script"}, "training": training}
    with tempfile.TemporaryDirectory(prefix="gossipd-") as name, ExitStack() as stack:
        names = [f"peer{number}" for number in range(peers)]
        results = [Path(name) / f"{peer}.json" for peer in names]
        join: list[str] = []
        for peer, file in zip(names, results, strict=True):
            command = (
                f"{sys.executable} -m benchmarks.helpers.script_trial {size_mb} {step_ms} {file}"
            )
            flags = ["--train", command, *join]
            daemon = stack.enter_context(local_peer(peer, Path(name) / peer, flags))
            if not join:
                daemon.call("job.submit", job=job)
                join = ["--join", daemon.ticket]
        wait_until(lambda: all(file.exists() for file in results), LIMIT_S, "the scripts end")
        found = [json.loads(file.read_text()) for file in results]
        history = daemon.call("metrics.get", limit=100)["history"]
    calls = sorted(call for one in found for call in one["calls_s"])
    return calls, sum(one["seconds"] for one in found), history


if __name__ == "__main__":
    sys.exit(main())
