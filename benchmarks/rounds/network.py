"""Four real daemons that exchange a model of a chosen size, each with all others, encrypted.

The daemons are those that are installed for this interpreter, so the Python of another environment
measures another version of gossipd.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.helpers.processes import children, descendants, resident_mb, tree_cpu_s
from cli.local.daemons import LocalPeer, PeerFailed, local_peer, wait_until

PEERS = 4
FOR_EVER = 100_000  # rounds
WARM_ROUNDS = 3
LIMIT_S, LOOK_S = 600.0, 0.5
IDLE_CORES = 0.1
SAMPLE_S = 0.01


def job_of(
    parameters: int, settings: Mapping[str, Any] | None = None, peers: int = PEERS
) -> dict[str, Any]:
    """A job that only exchanges and mixes. `settings` replace its values or add to its sections."""
    # Two hidden layers of h units have about h² + (64 features + 10 classes) h parameters.
    hidden = max(1, round((parameters + 37**2) ** 0.5) - 37)
    job: dict[str, Any] = {
        "algorithm": "consensus",
        "model": {"name": "mlp", "options": {"hidden": [hidden, hidden]}},
        "gossip": {"topology": "complete", "wire": "fp32"},
        "partition": {"parts": peers},
        "training": {
            "rounds": FOR_EVER,
            "local_steps": 1,
            "batch_size": 8,
            "min_peers": peers,
            "evaluate_every": FOR_EVER,
            "checkpoint_every": FOR_EVER,
        },
    }
    for key, value in (settings or {}).items():
        job[key] = {**job.get(key, {}), **value} if isinstance(value, Mapping) else value
    return job


def program() -> str:
    """The folder from which the daemons import gossipd."""
    code = "import gossipd; print(gossipd.__file__)"
    found = subprocess.check_output([sys.executable, "-P", "-c", code], text=True)
    return str(Path(found.strip()).parents[1])


@dataclass(frozen=True, slots=True)
class Network:
    """Daemons that run one job. All methods raise ControlError and TimeoutError."""

    peers: list[LocalPeer]

    def round(self) -> int:
        """The round of the first peer."""
        return int(self.peers[0].call("train.status")["round"] or 0)

    def await_round(self, number: int, poll_s: float = LOOK_S) -> None:
        """Wait until all peers have reached a round. Raises PeerFailed if one cannot train."""

        def has_reached(peer: LocalPeer) -> bool:
            status = peer.call("train.status")
            if status["state"] == "failed":
                raise PeerFailed(f"{peer.name} cannot train: {status['reason']}")
            return bool((status["round"] or 0) >= number)

        what = f"all daemons reach round {number}"
        wait_until(lambda: all(map(has_reached, self.peers)), LIMIT_S, what, poll_s=poll_s)

    def results(self, rounds: range) -> list[dict[str, Any]]:
        """The metrics of all peers for recent rounds. Waits until the last one is stored."""

        def newest(peer: LocalPeer, limit: int) -> list[dict[str, Any]]:
            return list(peer.call("metrics.get", limit=limit)["history"])

        wait_until(
            lambda: all(any(r["round"] >= rounds[-1] for r in newest(p, 1)) for p in self.peers),
            LIMIT_S,
            f"all daemons have stored round {rounds[-1]}",
            poll_s=LOOK_S,
        )
        limit = 2 * (self.round() - rounds[0] + 2)  # the rounds may go on meanwhile
        return [row for p in self.peers for row in newest(p, limit) if row["round"] in rounds]

    def pause(self) -> None:
        """Pause the job, and wait until all processes are idle."""

        def is_idle() -> bool:
            before = sum(self.cpu_s())
            time.sleep(LOOK_S)
            return sum(self.cpu_s()) - before < LOOK_S * IDLE_CORES

        for peer in self.peers:
            peer.call("train.pause")
        wait_until(is_idle, LIMIT_S, "the daemons are idle")

    def resume(self) -> None:
        """Go on after a pause."""
        for peer in self.peers:
            peer.call("train.resume")

    def cpu_s(self) -> tuple[float, float]:
        """The CPU time so far of all daemons, and of all processes that they have started."""
        pids = [peer.process.pid for peer in self.peers]
        learners = tree_cpu_s(child for pid in pids for child in children(pid))
        return tree_cpu_s(pids) - learners, learners

    def peak_mb(self, seconds: float) -> float:
        """Watch the peers for a while. Returns the most memory that one of them had, with all its
        processes. The kernel's own peaks would count their shared memory twice."""
        peers = [(p.process.pid, *descendants(p.process.pid)) for p in self.peers]
        most, end = 0.0, time.monotonic() + seconds
        while time.monotonic() < end:
            most = max(most, *(sum(map(resident_mb, pids)) for pids in peers))
            time.sleep(SAMPLE_S)
        return most


def skipped(results: Sequence[Mapping[str, Any]], rounds: range, peers: int = PEERS) -> int:
    """How many of the models that all peers should have mixed in these rounds were not mixed."""
    return len(rounds) * peers * (peers - 1) - sum(int(row["mixed"] or 0) for row in results)


@contextmanager
def open_network(
    job: Mapping[str, Any],
    *,
    flags: Callable[[int], Sequence[str]] = lambda _: (),
    prefix: Sequence[str] = (),
) -> Iterator[Network]:
    """Start the daemons that the job needs and let them run their first rounds. `flags` and
    `prefix` as in `open_daemons`. Raises PeerFailed, ControlError, TimeoutError."""
    with open_daemons(job["training"]["min_peers"], flags=flags, prefix=prefix) as peers:
        peers[0].call("job.submit", job=job)
        network = Network(peers)
        network.await_round(WARM_ROUNDS)
        yield network


@contextmanager
def open_daemons(
    count: int,
    *,
    flags: Callable[[int], Sequence[str]] = lambda _: (),
    prefix: Sequence[str] = (),
) -> Iterator[list[LocalPeer]]:
    """The members of a new network, without a job. `flags` gives those of a peer by its number;
    `prefix` stands before each command. Raises PeerFailed, ControlError, TimeoutError."""
    prefix = [*prefix, "env", "GOSSIPD_OVERLAY_MAP_PORT=false", "OMP_NUM_THREADS=1"]
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        peers: list[LocalPeer] = []
        for number in range(count):
            own = [*flags(number), *(["--join", peers[0].ticket] if peers else [])]
            peer = local_peer(f"peer{number}", Path(folder) / str(number), own, prefix=prefix)
            peers.append(stack.enter_context(peer))
        yield peers
