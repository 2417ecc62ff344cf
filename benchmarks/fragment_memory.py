"""Measure the memory of peers that train a large model by fragments, while one of them crashes.

    python -m benchmarks.fragment_memory [--parameters N] [--fragments N] [--rounds N] [--json]

Three daemons on this machine run a training script each, which has random weights in bfloat16 and
does little but wait. Halfway one daemon is killed (SIGKILL), and three rounds later it is started
again. A peer's memory is that of its daemon, learner and script together, where shared pages count
once. Exit code 0 if it stays below 5 GB, all three peers finish, and no other peer was ever
declared dead.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import statistics
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.helpers.processes import descendants, machine, pss_mb
from cli.local.daemons import LocalPeer, interrupt_on_sigterm, is_finished, local_peer, wait_until

BOUND_GB = 5.0
PEERS = ("a", "b", "c")
KILLED, AWAY_ROUNDS = "c", 3
LIMIT_S = 1800.0
SAMPLE_S = 0.5


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.fragment_memory",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--parameters", type=float, default=500e6)
    parser.add_argument("--fragments", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=16)
    parser.add_argument("--step-s", type=float, default=1.0, help="duration of a step")
    parser.add_argument("--steps", type=int, default=10, help="steps per round")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args(argv)
    interrupt_on_sigterm()
    result = {"machine": machine(), **measure(arguments)}
    print(json.dumps(result, indent=None if arguments.json else 2))
    is_small = max(result["peak_gb"].values()) < BOUND_GB
    return 0 if is_small and not result["false_deaths"] and result["finished"] else 1


def measure(arguments: argparse.Namespace) -> dict[str, Any]:
    """All results. Raises PeerFailed, TimeoutError."""
    job = {
        "model": {"name": "script"},
        "training": {"rounds": arguments.rounds, "local_steps": arguments.steps, "min_peers": 2},
        "gossip": {"fragments": arguments.fragments, "wire": "bf16"},
    }
    trial = f"-m benchmarks.helpers.waiting_trial {arguments.parameters:.0f} {arguments.step_s}"
    flags = ["--train", f"{sys.executable} {trial}"]
    with tempfile.TemporaryDirectory(prefix="gossipd-") as name, ExitStack() as stack:
        peers: dict[str, LocalPeer] = {}
        memory = Memory(peers)
        stack.enter_context(memory.watched())

        def start(peer: str) -> None:
            peers[peer] = stack.enter_context(local_peer(peer, Path(name) / peer, flags))

        start(PEERS[0])
        peers[PEERS[0]].call("job.submit", job=job)
        flags += ["--join", peers[PEERS[0]].ticket]
        for peer in PEERS[1:]:
            start(peer)
        half = arguments.rounds // 2
        _wait_for(peers, half)
        killed = peers.pop(KILLED)
        killed.kill()
        _wait_for(peers, half + AWAY_ROUNDS)
        states = {peer: _states(daemon) for peer, daemon in peers.items()}
        start(KILLED)
        wait_until(
            lambda: all(is_finished(_status(peer)) for peer in peers.values()), LIMIT_S, "the end"
        )
        deaths = [
            event["data"]["name"]
            for daemon in peers.values()
            for event in daemon.events("member.dead")
        ]
        history = peers[PEERS[0]].call("metrics.get", limit=1000)["history"]
        return {
            "parameters": int(arguments.parameters),
            "fragments": arguments.fragments,
            "rounds": {peer: _status(daemon)["round"] for peer, daemon in peers.items()},
            "round_s": round(statistics.median(row["round_s"] for row in history), 2),
            "local_s": round(statistics.median(row["local_s"] for row in history), 2),
            "wait_s": round(statistics.median(row["wait_s"] for row in history), 2),
            "mix_s": round(statistics.median(row["mix_s"] for row in history), 2),
            "mixed": [row["mixed"] for row in history],
            "peak_gb": {peer: round(peak, 2) for peer, peak in memory.peaks.items()},
            "at_peak_mb": memory.parts,
            "states_after_kill": states,
            "false_deaths": [peer for peer in deaths if peer != KILLED],
            "finished": all(_status(peer)["state"] == "finished" for peer in peers.values()),
        }


class Memory:
    """The highest memory of each peer in GB, and that of its processes at this time in MB."""

    def __init__(self, peers: dict[str, LocalPeer]) -> None:
        self.peaks: dict[str, float] = {}
        self.parts: dict[str, list[int]] = {}
        self._peers, self._is_over = peers, threading.Event()

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Measure until the `with` block ends."""
        thread = threading.Thread(target=self._watch)
        thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            thread.join()

    def _watch(self) -> None:
        while not self._is_over.wait(SAMPLE_S):
            for name, peer in list(self._peers.items()):
                with contextlib.suppress(OSError):  # a process has ended
                    pids = [peer.process.pid, *descendants(peer.process.pid)]
                    parts = [round(pss_mb(pid)) for pid in pids]
                    if sum(parts) / 1000 > self.peaks.get(name, 0.0):
                        self.peaks[name], self.parts[name] = sum(parts) / 1000, parts


def _wait_for(peers: dict[str, LocalPeer], number: int) -> None:
    """Wait until all peers have completed a round."""
    wait_until(
        lambda: all((_status(peer).get("round") or 0) >= number for peer in peers.values()),
        LIMIT_S,
        f"round {number}",
        poll_s=0.5,
    )


def _status(peer: LocalPeer) -> dict[str, Any]:
    return peer.ask("train.status") or {}


def _states(peer: LocalPeer) -> dict[str, str]:
    return {member["name"]: member["state"] for member in peer.call("overlay.members")}


if __name__ == "__main__":
    sys.exit(main())
