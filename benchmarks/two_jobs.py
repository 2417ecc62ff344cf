"""Train two jobs in one network, and each in a network of its own, and compare the results.

    python -m benchmarks.two_jobs [--rounds N] [--peers N] [--shared N] [--only-beside] [--json]

Six daemons on this machine. Four train a classifier of pictures, whose code the job brings along;
four train a language model with a script of their own (`examples/language_model`); two train both.
Halfway, the picture learner of one of these two is killed. Results, for each job:

- `alone`, `beside`: the mean accuracy of the classifiers, and the mean loss of the language models
  in bits per byte, in a network of its own and beside the other job;
- `lost`: rounds in which a peer of both jobs mixed the language model with fewer than all partners.

Takes four minutes on two cores. Exit code 0 if both results differ by at most 10 %, and no
round was lost.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import signal
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.helpers.processes import machine
from cli.local.daemons import LocalPeer, interrupt_on_sigterm, is_finished, local_peer, wait_until
from cli.tables import table

LIMIT_S = 900.0
NAMES = "abcdefg"
PICTURES, LANGUAGE = "pictures", "language"
SCRIPT = f"{sys.executable} {Path(__file__).parents[1] / 'examples/language_model/train.py'}"
NET = """
from torch import nn


def build(shape, classes):
    return nn.Sequential(
        nn.Conv2d(shape[0], 16, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2),
        nn.Flatten(), nn.LazyLinear(64), nn.ReLU(), nn.Linear(64, classes),
    )
"""
CONFIG = """
[learner]
jobs_at_once = 2
"""


def job(name: str, rounds: int, peers: int) -> dict[str, Any]:
    """One of the two jobs."""
    found: dict[str, Any] = {
        "name": name, "partition": {"parts": peers}, "gossip": {"topology": "complete"},
        "training": {"rounds": rounds, "local_steps": 10, "min_peers": peers},
    }  # fmt: skip
    if name == PICTURES:
        return found | {"model": {"name": "net.py:build", "code": NET}, "seed": 2}
    return found | {"model": {"name": "script"}, "algorithm": "dpsgd"}


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(prog="benchmarks.two_jobs")
    parser.add_argument("--rounds", type=int, default=6, help="of the language model")
    parser.add_argument("--peers", type=int, default=4, choices=range(1, 5), help="of each job")
    parser.add_argument(
        "--shared", type=int, default=2, choices=range(1, 5), help="peers of both jobs"
    )
    parser.add_argument(
        "--only-beside", action="store_true", help="leave out the separate networks"
    )
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args(argv)
    if given.shared > given.peers:
        parser.error("--shared is at most --peers")
    interrupt_on_sigterm()
    rounds = {PICTURES: 5 * given.rounds, LANGUAGE: given.rounds}
    results = {
        name: {"alone": math.nan if given.only_beside else alone(name, rounds[name], given.peers)}
        for name in rounds
    }
    beside, lost = both(rounds, given.peers, given.shared)
    for name, result in results.items():
        result |= {"beside": beside[name], "lost": lost if name == LANGUAGE else 0}
    if given.json:
        print(json.dumps({"machine": machine(), **results}))
    else:
        rows = [
            (name, *(round(value, 3) for value in row.values())) for name, row in results.items()
        ]
        print(table(("JOB", "ALONE", "BESIDE", "LOST"), rows))
    differs = any(abs(row["beside"] / row["alone"] - 1) > 0.1 for row in results.values())
    return 1 if differs or lost else 0


def alone(name: str, rounds: int, count: int) -> float:
    """The result of one job in a network of its own."""
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        flags = [] if name == PICTURES else ["--train", SCRIPT]
        peers = start(Path(folder), stack, NAMES[:count], flags)
        peers[0].call("job.submit", job=job(name, rounds, count))
        for peer in peers[1:]:
            peer.approve()
        return result(name, [(peer, "") for peer in peers])


def both(rounds: dict[str, int], count: int, shared: int) -> tuple[dict[str, float], int]:
    """The results of both jobs in one network, and the lost rounds. Each job has `count` peers,
    of which `shared` train both."""
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        peers = start(Path(folder), stack, NAMES[: 2 * count - shared], [])
        of_pictures, of_language = peers[:count], peers[-count:]
        peers[0].call("job.submit", job=job(PICTURES, rounds[PICTURES], count))
        added = peers[0].call("job.add", job=job(LANGUAGE, rounds[LANGUAGE], count), script=SCRIPT)[
            "job"
        ]
        peers[0].call("job.leave", name=LANGUAGE)
        wait_until(lambda: all(len(jobs(peer)) == 2 for peer in peers), LIMIT_S, "both jobs")
        for peer in peers[count:]:
            peer.call("job.leave", name=PICTURES)
        for peer in of_pictures[1:]:
            peer.approve()
        for peer in of_language:
            peer.call("job.join", name=LANGUAGE, script=SCRIPT)
        busy = of_language[0]
        wait_until(lambda: status(busy)["round"] > rounds[PICTURES] // 2, LIMIT_S, "half of it")
        os.kill(status(busy)["learner_pid"], signal.SIGKILL)
        found = {
            LANGUAGE: result(LANGUAGE, [(peer, added) for peer in of_language]),
            PICTURES: result(PICTURES, [(peer, "") for peer in of_pictures]),
        }
        history = busy.call_about(added, "metrics.get", limit=10_000)["history"]
        return found, sum(row["mixed"] < count - 1 for row in history)


def start(folder: Path, stack: ExitStack, names: str, flags: list[str]) -> list[LocalPeer]:
    """Daemons of one network that can train two jobs."""
    (folder / "gossipd.toml").write_text(CONFIG)
    peers: list[LocalPeer] = []
    for name in names:
        join = ["--join", peers[0].ticket] if peers else []
        flags_of_it = ["--config", str(folder / "gossipd.toml"), *flags, *join]
        peers.append(stack.enter_context(local_peer(name, folder / name, flags_of_it)))
    return peers


def jobs(peer: LocalPeer) -> list[dict[str, Any]]:
    """The jobs that a peer knows."""
    found: list[dict[str, Any]] = peer.call("job.list")["jobs"]
    return found


def status(peer: LocalPeer, about: str = "") -> dict[str, Any]:
    """How one job goes at a peer."""
    found: dict[str, Any] = peer.call_about(about, "train.status")
    return found


def result(name: str, peers: list[tuple[LocalPeer, str]]) -> float:
    """Wait until a job has ended; its mean result."""
    wait_until(
        lambda: all(is_finished(status(peer, about)) for peer, about in peers), LIMIT_S, name
    )
    ends = [status(peer, about) for peer, about in peers]
    if name == PICTURES:
        return statistics.mean(float(end["accuracy_after"]) for end in ends)
    return statistics.mean(float(end["reported"]["bits_per_byte"]) for end in ends)


if __name__ == "__main__":
    sys.exit(main())
