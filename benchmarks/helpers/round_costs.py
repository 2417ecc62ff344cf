"""Run one case of `benchmarks.large_model`, and measure its owners' processes from outside."""

from __future__ import annotations

import bisect
import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from statistics import mean, median
from typing import Any

from benchmarks.helpers.processes import children, cpu_s_total
from cli.local.daemons import (
    LocalPeer,
    PeerFailed,
    end_process,
    is_finished,
    local_peer,
    wait_until,
)

TRIAL = Path(__file__).with_name("dense_trial.py")
STEPS = 3  # a round. The one in the middle neither begins nor ends it, and shows what a step costs.
SAMPLE_S = 0.025  # for each owner, because the samples take CPU time from them
LIMIT_S = 1800.0


@dataclass(frozen=True, slots=True)
class Costs:
    """The memory of the owner that needs most, and the times of a round as means of all owners."""

    algorithm: str
    memory_mb: dict[str, float]  # at the peak, by process; the script's own is subtracted
    peak_round: int  # how many rounds were complete then
    cpu_s: dict[str, float]  # by process, without the steps
    standstill_s: float
    disk_last_mb: float  # while the run is the last one, which can be continued
    disk_mb: float  # after the next run
    mixed: float  # messages a round


@dataclass(slots=True)
class Owner:
    """A daemon and its script, with the samples of their processes."""

    peer: LocalPeer
    script: subprocess.Popen[bytes]
    result: Path
    clock_s: list[float] = field(default_factory=list)
    cpu_s: list[dict[str, float]] = field(default_factory=list)
    peak_mb: dict[str, float] = field(default_factory=dict)
    peak_at: float = 0.0

    def sample(self) -> None:
        """Note the CPU times and the memory. Raises OSError if a process has ended."""
        daemon = self.peer.process.pid
        learners = children(daemon)
        self.cpu_s.append({"daemon": cpu_s_total([daemon]), "learner": cpu_s_total(learners)})
        self.clock_s.append(time.monotonic())
        memory = memory_mb(daemon, learners, self.script.pid)
        if sum(memory.values()) > sum(self.peak_mb.values()):
            self.peak_mb = memory
            self.peak_at = time.monotonic()

    def subtract_script(self, status: str) -> None:
        """Take the script's own memory from the peak. `status` is its /proc/PID/status before
        `attach`."""
        self.peak_mb["script"] -= field_mb(status, "RssAnon")
        self.peak_mb["files"] -= field_mb(status, "RssFile")

    def round_s(self, times: list[list[float]], rounds: int) -> dict[str, float]:
        """Return a round's CPU time by process, and its standstill. `times` are the script's. The
        first round fills new memory, and the last one has the merge, so neither counts."""
        middles = range(STEPS + 1, STEPS * rounds, STEPS)
        count = len(middles) - 1
        first = times[middles[0]]
        last = times[middles[-1]]
        seconds = {}
        for column, name in enumerate(("standstill", "script")):
            step_s = median(times[step][column] - times[step - 1][column] for step in middles)
            seconds[name] = (last[column] - first[column]) / count - STEPS * step_s
        before = self.cpu_s[bisect.bisect(self.clock_s, first[0]) - 1]
        after = self.cpu_s[bisect.bisect(self.clock_s, last[0]) - 1]
        return seconds | {name: (after[name] - before[name]) / count for name in after}


def with_program(source: Path) -> list[str]:
    """Return the words before a command that let it use the gossipd in the folder `source`."""
    return ["env", f"PYTHONPATH={source}", "GOSSIPD_OVERLAY_MAP_PORT=false"]


def measure(source: Path, *, algorithm: str, weights: int, neighbours: int, rounds: int) -> Costs:
    """Train with the gossipd in `source`. Without an `algorithm`, the job names none. Raises
    PeerFailed, TimeoutError."""
    training = {"rounds": rounds, "local_steps": STEPS, "min_peers": neighbours + 1}
    job: dict[str, Any] = {"model": {"name": "script"}, "training": training}
    job["gossip"] = {"wire": "fp32"}  # every release then sends whole models, without a plan
    if neighbours > 1:
        job["gossip"]["topology"] = "complete"
    if algorithm:
        job["algorithm"] = {"name": algorithm}
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder, contextlib.ExitStack() as stack:
        peers: list[LocalPeer] = []
        for name in (f"owner{number}" for number in range(neighbours + 1)):
            flags = ["--join", peers[0].ticket] if peers else []
            started = local_peer(name, Path(folder, name), flags, prefix=with_program(source))
            peers.append(stack.enter_context(started))
        founder = peers[0]
        owners = _train(peers, job, source, weights)
        results = [json.loads(owner.result.read_text()) for owner in owners]
        shown = founder.call("job.show")
        history = founder.call("metrics.get", limit=rounds)["history"]
        run_folder = founder.data_dir / "checkpoints" / shown["run"]
        disk_last_mb = _disk_mb(run_folder)
        next_job = job | {"training": training | {"rounds": 1, "start": "fresh"}}
        _train(peers, next_job, source, weights)
        disk_mb = _disk_mb(run_folder)
    pairs = list(zip(owners, results, strict=True))
    for owner, result in pairs:
        owner.subtract_script(result["status"])
    largest, its_result = max(pairs, key=lambda pair: sum(pair[0].peak_mb.values()))
    seconds = [owner.round_s(result["times"], rounds) for owner, result in pairs]
    return Costs(
        algorithm=shown["job"]["algorithm"]["name"],
        memory_mb=largest.peak_mb,
        peak_round=sum(clock < largest.peak_at for clock, _ in its_result["times"]) // STEPS,
        cpu_s={name: mean(s[name] for s in seconds) for name in ("script", "learner", "daemon")},
        standstill_s=mean(s["standstill"] for s in seconds),
        disk_last_mb=disk_last_mb,
        disk_mb=disk_mb,
        mixed=mean(row["mixed"] for row in history),
    )


def _train(peers: list[LocalPeer], job: dict[str, Any], source: Path, weights: int) -> list[Owner]:
    """Submit a job, and sample all processes until its scripts have ended."""
    peers[0].call("job.submit", job=job)
    run = peers[0].call("job.show")["run"]
    wait_until(
        lambda: all(peer.call("job.show").get("run") == run for peer in peers), 60, "the job"
    )
    for peer in peers:
        peer.approve()
    owners: list[Owner] = []

    def have_ended() -> bool:
        for owner in owners:
            if owner.script.poll():
                raise PeerFailed(owner.result.with_suffix(".log").read_text()[-2000:])
            with contextlib.suppress(OSError):
                owner.sample()
        return all(owner.script.returncode == 0 for owner in owners)

    with contextlib.ExitStack() as stack:
        for number, peer in enumerate(peers):
            result = peer.data_dir.with_suffix(".json")
            command = [*with_program(source), f"GOSSIPD_DATA_DIR={peer.data_dir}", sys.executable]
            command += ["-P", str(TRIAL), str(weights), str(number), str(result)]
            with result.with_suffix(".log").open("w") as log:
                script = subprocess.Popen(command, stdout=log, stderr=log)
            stack.callback(end_process, script)
            owners.append(Owner(peer, script, result))
        wait_until(have_ended, LIMIT_S, "the scripts' end", poll_s=SAMPLE_S * len(owners))
    wait_until(lambda: is_finished(peers[0].call("train.status")), LIMIT_S, "the end")
    return owners


def memory_mb(daemon: int, learners: list[int], script: int) -> dict[str, float]:
    """Return each process's private memory, their shared memory, and their mapped files. Script and
    learner map the same libraries, so the larger amount counts."""
    status = {pid: Path(f"/proc/{pid}/status").read_text() for pid in (daemon, *learners, script)}
    files = {pid: field_mb(text, "RssFile") for pid, text in status.items()}
    segments = {}  # by inode. This also counts pages that were written, and are not mapped yet.
    for pid in status:
        for descriptor in list(os.scandir(f"/proc/{pid}/fd")):
            with contextlib.suppress(FileNotFoundError):
                if os.readlink(descriptor).startswith("/memfd:"):
                    segment = descriptor.stat()
                    segments[segment.st_ino] = segment.st_blocks * 512 / 1e6
    return {
        "script": field_mb(status[script], "RssAnon"),
        "learner": sum(field_mb(status[pid], "RssAnon") for pid in learners),
        "daemon": field_mb(status[daemon], "RssAnon"),
        "shared": sum(segments.values()),
        "files": files.pop(daemon) + max(files.values()),
    }


def field_mb(status: str, name: str) -> float:
    """Read a line of /proc/PID/status. A process that is ending has none."""
    match = re.search(rf"^{name}:\s+(\d+) kB", status, re.MULTILINE)
    return int(match[1]) * 1024 / 1e6 if match else 0.0


def _disk_mb(folder: Path) -> float:
    return sum(path.stat().st_size for path in folder.iterdir()) / 1e6
