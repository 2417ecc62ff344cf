"""Measure `average` between daemons on this machine, beside a training round and other libraries.

    python -m benchmarks.average [--only small|growth|large|line] [--turns 3] [--hivemind PYTHON]

    small    1,000 values: the CPU time beside a training round of that size
    growth   1,000 values: the CPU time with twice the members
    large    10 million values: the CPU time beside a round, and the wall time beside gloo
    line     1,000 values: the round trips that a call in a loop waits on a line with 100 ms

The contenders of a part take turns, and each figure is the median of the turns. The time of
`average` runs from the callers' tensors to their results, and its CPU time includes the callers.
The round has no steps. gloo's all-reduce is not encrypted. Bare TLS carries the bytes of `average`
over one connection. PYTHON is the interpreter of an environment with hivemind. The round trips
include the CPU time that passes meanwhile, so they need a quiet machine.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.helpers.delaying_proxy import DelayingProxy
from benchmarks.helpers.processes import machine, tree_cpu_s
from benchmarks.rounds import cpu, gloo
from benchmarks.rounds.bare_tls import open_bare_tls
from benchmarks.rounds.network import PEERS, job_of, open_daemons, open_network
from benchmarks.rounds.table import Row, cell
from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer
from cli.tables import table
from overlay.addresses import split_address

TRIAL = Path(__file__).parent / "helpers" / "average_trial.py"
SMALL = 1000
LARGE = 10**7
# The calls of a turn. Small ones are many, so that a garbage collection or a heartbeat is no noise.
SMALL_REPEATS = 80
LINE_REPEATS = 10
REPEATS = 4
TRIP_S = 0.1


@dataclass(frozen=True, slots=True)
class Options:
    """`parameters` is the size of the part `large`."""

    parameters: int
    peers: int
    turns: int
    hivemind: str | None


@dataclass(frozen=True, slots=True)
class Time:
    """Of one mean or round; 0 where it is not measured."""

    wall_ms: float = 0.0
    cpu_ms: float = 0.0


Contender = Callable[[], Time]  # takes a turn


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

    def run(self, repeats: int, daemons: Sequence[int] = ()) -> Time:
        """Return the time of one of several averages, with the CPU time of `daemons`."""
        pids = [*daemons, *(process.pid for process in self._processes)]
        cpu_before_s = tree_cpu_s(pids)
        began = time.monotonic()
        for process in self._processes:
            print(repeats, file=process.stdin, flush=True)
        if {int(_answer_of(process)) for process in self._processes} != {len(self._processes)}:
            sys.exit("average: a mean did not have all callers")
        wall_s = time.monotonic() - began
        return Time(1000 * wall_s / repeats, 1000 * (tree_cpu_s(pids) - cpu_before_s) / repeats)


def _answer_of(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line: str = process.stdout.readline().strip()
    return line or sys.exit("average: a caller has failed; its error is above")


# The contenders. Their processes end with `stack`.


def start_average(
    stack: ExitStack, peers: Sequence[LocalPeer], values: int, repeats: int
) -> Contender:
    """Start a caller for each daemon."""
    callers = Callers(stack, [sys.executable, "-P", TRIAL, "gossipd", values, len(peers)])
    for peer in peers:
        callers.add(str(peer.data_dir))
    callers.run(REPEATS)  # starts processes, and touches new memory
    return partial(callers.run, repeats, [peer.process.pid for peer in peers])


def start_hivemind(stack: ExitStack, python: str, values: int, peers: int) -> Contender:
    """Start hivemind's averagers."""
    callers = Callers(stack, [python, "-P", TRIAL, "hivemind", values, peers])
    address = callers.add()
    for _ in range(peers - 1):
        callers.add(address)
    callers.run(REPEATS)
    return partial(callers.run, REPEATS)


def start_bare_tls(stack: ExitStack, values: int, peers: int, repeats: int) -> Contender:
    """Carry a share and a slice from each member to each other one."""
    carry = stack.enter_context(open_bare_tls(values // peers, peers))
    return lambda: Time(cpu_ms=1000 * carry(2 * repeats) / repeats)


def start_beside_round(
    stack: ExitStack, options: Options, values: int, repeats: int
) -> dict[str, Contender]:
    """Start daemons that train and average in turns, and the rivals of that size."""
    network = stack.enter_context(open_network(job_of(values, peers=options.peers)))
    network.pause()

    def train() -> Time:
        network.resume()
        turn = cpu.take_turn(network, repeats)
        network.pause()
        return Time(turn.wall_ms, turn.cpu_ms)

    contenders = {
        "round": train,
        "average": start_average(stack, network.peers, values, repeats),
        "bare TLS": start_bare_tls(stack, values, options.peers, repeats),
    }
    if options.hivemind:
        contenders["hivemind"] = start_hivemind(stack, options.hivemind, values, options.peers)
    return contenders


def take_turns(title: str, contenders: Mapping[str, Contender], turns: int) -> dict[str, Time]:
    """Print and return the medians."""
    taken = [{name: run() for name, run in contenders.items()} for _ in range(turns)]
    medians = {}
    lines = []
    for name in contenders:
        wall_ms = median(turn[name].wall_ms for turn in taken)
        cpu_ms = median(turn[name].cpu_ms for turn in taken)
        medians[name] = Time(wall_ms, cpu_ms)
        lines.append([name, cell(wall_ms or None), cell(cpu_ms or None)])
    print(table([title, "wall ms", "CPU ms"], lines), end="\n\n", flush=True)
    return medians


# The parts.


def measure_small(stack: ExitStack, options: Options) -> list[Row]:
    """Measure the fixed cost of a call."""
    contenders = start_beside_round(stack, options, SMALL, SMALL_REPEATS)
    title = f"{SMALL:,} values"
    times = take_turns(title, contenders, options.turns)
    ratio = times["average"].cpu_ms / times["round"].cpu_ms
    return [Row(f"{title}: CPU time beside a round", ratio)]


def measure_growth(stack: ExitStack, options: Options) -> list[Row]:
    """Measure how that cost grows with the group."""
    contenders = {}
    for count in (options.peers, 2 * options.peers):
        peers = stack.enter_context(open_daemons(count, flags=lambda _: ["--no-learner"]))
        contenders[f"{count} members"] = start_average(stack, peers, SMALL, SMALL_REPEATS)
    title = f"{SMALL:,} values"
    fewer, more = take_turns(title, contenders, options.turns).values()
    what = f"{title}: CPU time of {2 * options.peers} members beside {options.peers}"
    return [Row(what, more.cpu_ms / fewer.cpu_ms)]


def measure_large(stack: ExitStack, options: Options) -> list[Row]:
    """Measure the cost of the bytes."""
    all_reduce = stack.enter_context(gloo.rivals(options.parameters, options.peers))
    contenders = start_beside_round(stack, options, options.parameters, REPEATS)
    contenders["gloo"] = lambda: Time(wall_ms=1000 * all_reduce("gloo"))
    title = f"{options.parameters:,} values"
    times = take_turns(title, contenders, options.turns)
    cpu_ratio = times["average"].cpu_ms / times["round"].cpu_ms
    wall_ratio = times["average"].wall_ms / times["gloo"].wall_ms
    return [
        Row(f"{title}: CPU time beside a round", cpu_ratio),
        Row(f"{title}: wall time beside gloo", wall_ratio),
    ]


def measure_line(stack: ExitStack, options: Options) -> list[Row]:
    """Measure the waiting, with a delaying proxy in front of each daemon."""
    folder = Path(stack.enter_context(TemporaryDirectory(prefix="gossipd-")))
    prefix = ["env", "GOSSIPD_OVERLAY_MAP_PORT=false"]
    peers: list[LocalPeer] = []
    for number in range(options.peers):
        proxy = stack.enter_context(closing(DelayingProxy(TRIP_S / 2)))
        flags = ["--no-learner", "--advertise", f"wss://{proxy.address}"]
        if peers:
            flags += ["--join", peers[0].ticket]
        peer = local_peer(f"peer{number}", folder / str(number), flags, prefix=prefix)
        peers.append(stack.enter_context(peer))
        proxy.forward_to(split_address(peers[-1].address)[1])
    contenders = {"average": start_average(stack, peers, SMALL, LINE_REPEATS)}
    title = f"a line with {1000 * TRIP_S:g} ms"
    times = take_turns(title, contenders, options.turns)
    return [Row(f"{title}: round trips of a call", times["average"].wall_ms / (1000 * TRIP_S))]


PARTS = {
    "small": measure_small,
    "growth": measure_growth,
    "large": measure_large,
    "line": measure_line,
}


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.average",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", choices=PARTS)
    parser.add_argument("--parameters", type=float, default=LARGE, help="of the part large")
    parser.add_argument("--peers", type=int, default=PEERS)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--hivemind", metavar="PYTHON")
    given = parser.parse_args(argv)
    options = Options(int(given.parameters), given.peers, given.turns, given.hivemind)
    interrupt_on_sigterm()
    print(machine(), file=sys.stderr)

    rows: list[Row] = []
    for name in [given.only] if given.only else PARTS:
        with ExitStack() as stack:
            rows += PARTS[name](stack, options)
    for row in rows:
        print(f"{row.what}: {row.value:.2f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
