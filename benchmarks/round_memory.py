"""Measure a peer's memory in rounds without steps, in models above an idle learner.

    python -m benchmarks.round_memory [--parameters N] [--peers N] [--runs N] [--rounds N]

The daemons run on this machine, and each exchanges float32 values with all others. A peer is a
daemon with its learner. Memory that they share counts once (PSS). The baseline is a paused peer
with a tiny model. A run's figure is the highest sample of any peer.

Exit code 1 if the median of the runs misses the bound, which holds for the default sizes.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from benchmarks.helpers.processes import descendants, machine
from benchmarks.rounds.network import LIMIT_S, PEERS, SAMPLE_S, Network, job_of, open_network
from cli.local.daemons import LocalPeer, interrupt_on_sigterm

PARAMETERS = 10**7
MAX_MODELS = 8.0
TINY_PARAMETERS = 100
VALUE_BYTES = 4


@dataclass(frozen=True, slots=True)
class Memory:
    """The bytes of one peer. Mapped files, such as libraries, are left out."""

    daemon: int
    learner: int
    shared: int

    @property
    def total(self) -> int:
        """All of them."""
        return self.daemon + self.learner + self.shared


def memory_of(peer: LocalPeer) -> Memory:
    """Read a peer's present memory."""
    daemon = _rollup(peer.process.pid)
    learners = [_rollup(pid) for pid in descendants(peer.process.pid)]
    return Memory(
        daemon=daemon["Pss_Anon:"],
        learner=sum(learner["Pss_Anon:"] for learner in learners),
        shared=sum(process["Pss_Shmem:"] for process in (daemon, *learners)),
    )


def _rollup(pid: int) -> dict[str, int]:
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]
    return {name: int(kib) * 1024 for name, kib, _ in map(str.split, lines)}


def peak_of(network: Network, rounds: int) -> Memory:
    """Watch the peers for some rounds, and return the largest sample. Raises TimeoutError."""
    last_round = network.round() + rounds
    deadline = time.monotonic() + LIMIT_S
    samples: list[Memory] = []
    while not samples or network.round() < last_round:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{rounds} rounds took more than {LIMIT_S:g} s")
        samples.extend(map(memory_of, network.peers))
        time.sleep(SAMPLE_S)
    return max(samples, key=lambda sample: sample.total)


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--parameters", type=float, default=PARAMETERS)
    parser.add_argument("--peers", type=int, default=PEERS)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=20)
    given = parser.parse_args(argv)
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)

    with open_network(job_of(TINY_PARAMETERS, peers=given.peers)) as network:
        network.pause()
        idle = memory_of(network.peers[0])
    print(f"idle: daemon {idle.daemon / 1e6:.0f} MB, learner {idle.learner / 1e6:.0f} MB")

    model_bytes = given.parameters * VALUE_BYTES
    totals = []
    for _ in range(given.runs):
        with open_network(job_of(int(given.parameters), peers=given.peers)) as network:
            peak = peak_of(network, given.rounds)
        totals.append((peak.total - idle.total) / model_bytes)
        print(
            f"daemon {(peak.daemon - idle.daemon) / model_bytes:.1f},"
            f" learner {(peak.learner - idle.learner) / model_bytes:.1f},"
            f" shared {(peak.shared - idle.shared) / model_bytes:.1f}",
            flush=True,
        )
    median = statistics.median(totals)
    print(f"median: {median:.2f} models above an idle learner (bound {MAX_MODELS:g})")
    is_bounded = given.parameters == PARAMETERS and given.peers == PEERS
    return 1 if is_bounded and median > MAX_MODELS else 0


if __name__ == "__main__":
    sys.exit(main())
