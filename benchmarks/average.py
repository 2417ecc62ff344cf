"""Measure `average` between daemons on this machine, beside a training round and gloo's all-reduce.

    python -m benchmarks.average [--parameters 1e7] [--peers 4] [--turns 3] [--hivemind PYTHON]

They take turns in one run, and each figure is the median of the turns. The time of `average` runs
from the callers' tensors to their results, and its CPU time includes the callers. The round has no
steps. gloo is not encrypted. PYTHON is the interpreter of an environment with hivemind.

Exit code 1 if a bound is missed. The bounds are for the default size.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from benchmarks.helpers.processes import machine, tree_cpu_s
from benchmarks.rounds import cpu, gloo
from benchmarks.rounds.network import PEERS, job_of, open_network
from benchmarks.rounds.table import Row, cell, judged
from cli.local.daemons import interrupt_on_sigterm
from cli.tables import table

TRIAL = Path(__file__).parent / "helpers" / "average_trial.py"
PARAMETERS = 10**7
REPEATS = 4  # in a turn
MAX_CPU_RATIO = 0.8
MAX_WALL_RATIO = 6.0

Times = dict[str, list[float]]  # by contender: the milliseconds of each turn


class Callers:
    """Processes that average on command. They end with `stack`."""

    def __init__(self, stack: ExitStack, command: Sequence[object]) -> None:
        self._stack = stack
        self._command = [str(word) for word in command]
        self._processes: list[subprocess.Popen[str]] = []

    def add(self, *where: str) -> str:
        """Start a caller, and return its address."""
        process = subprocess.Popen(
            [*self._command, *where],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._processes.append(self._stack.enter_context(process))
        self._stack.callback(os.killpg, process.pid, signal.SIGKILL)
        return _answer_of(process)

    def run(self, daemons: Sequence[int] = ()) -> tuple[float, float]:
        """Return the wall and CPU milliseconds of one average, with the CPU time of `daemons`."""
        pids = [*daemons, *(process.pid for process in self._processes)]
        cpu_before_s = tree_cpu_s(pids)
        began = time.monotonic()
        for process in self._processes:
            print(REPEATS, file=process.stdin, flush=True)
        if {int(_answer_of(process)) for process in self._processes} != {len(self._processes)}:
            sys.exit("average: a mean did not have all callers")
        wall_s = time.monotonic() - began
        return 1000 * wall_s / REPEATS, 1000 * (tree_cpu_s(pids) - cpu_before_s) / REPEATS


def _answer_of(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line: str = process.stdout.readline().strip()
    return line or sys.exit("average: a caller has failed; its error is above")


def measure(parameters: int, peers: int, turns: int, hivemind: str | None) -> tuple[Times, Times]:
    """Return the wall times and the CPU times."""
    wall_ms: Times = defaultdict(list)
    cpu_ms: Times = defaultdict(list)
    with ExitStack() as stack:
        all_reduce = stack.enter_context(gloo.rivals(parameters, peers))
        network = stack.enter_context(open_network(job_of(parameters, peers=peers)))
        network.pause()
        ours = Callers(stack, [sys.executable, "-P", TRIAL, "gossipd", parameters, peers])
        for peer in network.peers:
            ours.add(peer.call("node.info")["data_dir"])
        contenders = {"average": (ours, [peer.process.pid for peer in network.peers])}
        if hivemind:
            theirs = Callers(stack, [hivemind, "-P", TRIAL, "hivemind", parameters, peers])
            address = theirs.add()
            for _ in range(peers - 1):
                theirs.add(address)
            contenders["hivemind"] = theirs, []
        for callers, _ in contenders.values():
            callers.run()  # starts processes, and touches new memory

        for _ in range(turns):
            network.resume()
            turn = cpu.take_turn(network, REPEATS)
            network.pause()
            wall_ms["round"].append(turn.wall_ms)
            cpu_ms["round"].append(turn.cpu_ms)
            wall_ms["gloo"].append(1000 * all_reduce("gloo"))
            for name, (callers, daemons) in contenders.items():
                wall, used = callers.run(daemons)
                wall_ms[name].append(wall)
                cpu_ms[name].append(used)
    return wall_ms, cpu_ms


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.average",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--parameters", type=float, default=PARAMETERS)
    parser.add_argument("--peers", type=int, default=PEERS)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--hivemind", metavar="PYTHON")
    given = parser.parse_args(argv)
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)

    measured = measure(int(given.parameters), given.peers, given.turns, given.hivemind)
    wall_ms, cpu_ms = ({name: median(times[name]) for name in times} for times in measured)
    lines = [[name, cell(wall_ms[name]), cell(cpu_ms.get(name))] for name in wall_ms]
    has_bounds = (given.parameters, given.peers) == (PARAMETERS, PEERS)
    cpu_ratio = cpu_ms["average"] / cpu_ms["round"]
    wall_ratio = wall_ms["average"] / wall_ms["gloo"]
    rows = [
        Row("CPU time beside a round", cpu_ratio, MAX_CPU_RATIO if has_bounds else None),
        Row("wall time beside gloo", wall_ratio, MAX_WALL_RATIO if has_bounds else None),
    ]
    print(table(["", "wall ms", "CPU ms"], lines), judged(rows), sep="\n\n")
    return 1 if any(row.is_missed for row in rows) else 0


if __name__ == "__main__":
    sys.exit(main())
