"""Measure how quickly a script's runs follow each other, and what many of them leave in a daemon.

    python -m benchmarks.many_runs [--runs N] [--peers N]

The leader's script trains N runs of a linear model with 5 rounds each, and the partners follow by
--train. "between" is the time from the end of a run to the first step of the next, at the leader.
The other figures are the leader's too, after the first runs and after the last. The exit code is 0
if no time between two runs is above 2 s.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from benchmarks.helpers.processes import rss_mb
from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer, wait_until
from gossipd.system import shell

SCRIPT = """
import sys, time, torch, gossipd
ended_at = time.monotonic()
for number in range(int(sys.argv[1])):
    model = torch.nn.Linear(100, 10)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    peer = gossipd.attach(model, optimizer, run=f"run{number}", steps=50)
    between_s = time.monotonic() - ended_at
    while not peer.finished:
        loss = model(torch.randn(32, 100)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        peer.step(loss=loss)
    if sys.argv[2:]:  # the leader waits while it is measured
        input(f"{between_s}\\n")
    ended_at = time.monotonic()
"""
COMPARED_RUNS = 10  # at the beginning, and at the end
MAX_BETWEEN_S = 2.0
LINK_S = 60.0

Figures = dict[str, float]


def main(argv: list[str] | None = None) -> int:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=200)
    parser.add_argument("--peers", type=int, default=3)
    arguments = parser.parse_args(argv)
    interrupt_on_sigterm()
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
        figures = measure(Path(folder), runs=arguments.runs, peers=arguments.peers)
    figures = figures[1:]  # the first run has waited for the learners to start
    times = [run["between, s"] for run in figures]
    print(f"between runs: median {median(times):.2f} s, longest {max(times):.2f} s")
    print(f"{'':12} {'first':>8} {'last':>8} {'ratio':>6}")
    for name in figures[0]:
        first = median(run[name] for run in figures[:COMPARED_RUNS])
        last = median(run[name] for run in figures[-COMPARED_RUNS:])
        print(f"{name:12} {first:8.2f} {last:8.2f} {last / first:6.2f}")
    return 0 if max(times) <= MAX_BETWEEN_S else 1


def measure(folder: Path, *, runs: int, peers: int) -> list[Figures]:
    """Train all runs, and return the leader's figures after each."""
    script = folder / "train.py"
    script.write_text(SCRIPT)
    command = [sys.executable, str(script), str(runs)]
    with ExitStack() as stack:
        leader = stack.enter_context(local_peer("leader", folder / "leader"))
        job = {"model": {"name": "script"}, "training": {"min_peers": peers}}
        leader.call("job.submit", job=job)
        for number in range(1, peers):
            flags = ["--join", leader.ticket, "--train", shell.join(command)]
            stack.enter_context(local_peer(f"p{number}", folder / f"p{number}", flags))
        wait_until(lambda: len(leader.call("overlay.members")) == peers, LINK_S, "the members")
        process = subprocess.Popen(
            [*command, "leader"],
            env=os.environ | {"GOSSIPD_DATA_DIR": str(leader.data_dir), "OMP_NUM_THREADS": "1"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stack.enter_context((folder / "script.log").open("wb")),
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        assert process.stdin is not None
        assert process.stdout is not None
        figures = []
        for line in process.stdout:
            figures.append({"between, s": float(line), **_costs(leader)})
            print(file=process.stdin, flush=True)
        if process.wait():
            raise RuntimeError(f"the script has failed: {(folder / 'script.log').read_text()}")
    return figures


def _costs(peer: LocalPeer) -> Figures:
    began = time.perf_counter()
    status = peer.call("train.status")
    return {
        "status, ms": 1000 * (time.perf_counter() - began),
        "daemon, MB": rss_mb(peer.process.pid),
        "learner, MB": rss_mb(status["learner_pid"]),
    }


if __name__ == "__main__":
    raise SystemExit(main())
