"""Runs some owners with the automatic plan, and measures their processes from outside."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from statistics import fmean, median
from typing import Any

import numpy

from benchmarks.helpers.round_costs import LIMIT_S, SAMPLE_S, Owner
from benchmarks.real_lines.lines import open_lines
from cli.local.daemons import LocalPeer, PeerFailed, end_process, local_peer, wait_until

SCRIPT = Path(__file__).with_name("script.py")
ROUNDS = 1000
ASK_EVERY = 20  # samples
WARM_UP = 3  # the exchanges in which the plan settles, and memory is first touched


@dataclass(frozen=True, slots=True)
class Exchange:
    """One owner's mean turn, with the checkpoints that fell into the measured time."""

    cpu_s: dict[str, float]  # by process
    # Of all processes. The median leaves out a rare checkpoint, whose CPU time is mostly the
    # kernel's for fresh pages, and varies severalfold in a virtual machine.
    median_cpu_s: float
    steps_s: float  # of its turn
    wait_s: float
    bits: float
    fragments: float
    checkpoints: int
    memory_mb: float  # the peak of the whole run, beyond the script's own


def measure(weights: int, *, owners: int, mbit: float, exchanges: int) -> Exchange:
    """Return the figures of the owner that needs most CPU time. Raises NoNamespaces, PeerFailed,
    TimeoutError."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-")))
        hosts, _ = stack.enter_context(open_lines([mbit] * owners))
        peers: list[LocalPeer] = []
        for number, host in enumerate(hosts):
            name = f"owner{number}"
            flags = ["--listen", f"{host.address}:0"]
            if peers:
                flags += ["--join", peers[0].ticket]
            # Each owner has one thread.
            prefix = [*host.prefix, "env", "GOSSIPD_LEARNER_THREADS=1"]
            peers.append(stack.enter_context(local_peer(name, folder / name, flags, prefix=prefix)))
        training = {"min_peers": owners, "rounds": ROUNDS}
        peers[0].call("job.submit", job={"model": {"name": "script"}, "training": training})
        started = []
        for number, peer in enumerate(peers):
            peer.approve()
            result = peer.data_dir.with_suffix(".jsonl")
            command = ["env", f"GOSSIPD_DATA_DIR={peer.data_dir}", sys.executable, "-P"]
            command += map(str, (SCRIPT, weights, number, result))
            with result.with_suffix(".log").open("w") as log:
                script = subprocess.Popen(command, stdout=log, stderr=log)
            stack.callback(end_process, script)
            started.append(Owner(peer, script, result))

        checkpoints: dict[Path, float] = {}  # when the first owner's were first seen
        polls = count()

        def have_results() -> bool:
            for owner in started:
                if owner.script.poll() is not None:
                    raise PeerFailed(owner.result.with_suffix(".log").read_text()[-2000:])
                owner.sample()
            for file in peers[0].data_dir.glob("checkpoints/*/*.safetensors"):
                checkpoints.setdefault(file, time.monotonic())
            # Asking costs the daemon CPU time, which would count.
            is_due = next(polls) % ASK_EVERY == 0
            return is_due and len(_turns_of(started[0])) > WARM_UP + exchanges

        wait_until(have_results, LIMIT_S, "the exchanges", poll_s=SAMPLE_S * owners)
        results = [_exchange_of(owner, exchanges, checkpoints.values()) for owner in started]
        return max(results, key=lambda exchange: sum(exchange.cpu_s.values()))


def _turns_of(owner: Owner) -> list[dict[str, Any]]:
    """Return the last row of each turn."""
    history = owner.peer.call("metrics.get", limit=1000)["history"]
    return [row for row in history if "exchange_round" not in row]


def _exchange_of(owner: Owner, exchanges: int, seen_at: Iterable[float]) -> Exchange:
    status, *lines = map(json.loads, owner.result.read_text().split("\n")[:-1])
    owner.subtract_script(status)
    by_round = {round: totals for round, *totals in lines}
    last_warm_up, *rows = _turns_of(owner)[WARM_UP - 1 :][: exchanges + 1]
    totals = numpy.array([by_round[row["round"]] for row in (last_warm_up, *rows)])
    wall_s, script_s, steps_s = numpy.diff(totals, axis=0).T  # of each exchange
    cpu_s = {"script": script_s}
    for name in ("learner", "daemon"):
        samples = [sample[name] for sample in owner.cpu_s]
        cpu_s[name] = numpy.diff(numpy.interp(totals[:, 0], owner.clock_s, samples))
    if not all(row["mixed"] and row.get("plan", {}).get("bits") for row in rows):
        raise PeerFailed("an exchange was not compressed, or not mixed")
    bits = fmean(row["plan"]["bits"] for row in rows)
    checkpoints = sum(totals[0, 0] < at <= totals[-1, 0] for at in seen_at)
    return Exchange(
        cpu_s={name: fmean(seconds) for name, seconds in cpu_s.items()},
        median_cpu_s=median(map(sum, zip(*cpu_s.values(), strict=True))),
        steps_s=fmean(steps_s),
        wait_s=fmean(wall_s - steps_s),
        bits=bits,
        fragments=fmean(row["plan"].get("fragments", 1) for row in rows),
        checkpoints=checkpoints,
        memory_mb=sum(owner.peak_mb.values()),
    )
