"""Start the processes of trials on loopback, kill one in each, and wait for the end."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from benchmarks.goodput.programs import MIN_SITES
from benchmarks.goodput.trial import LOCAL_STEPS, SITES, SUCCESSOR, Trial
from benchmarks.helpers.ports import reserved_port
from benchmarks.rounds.bare_tls import HOST, write_certificate
from benchmarks.rounds.flower import OFFLINE
from cli.local.daemons import PeerFailed, local_peer, wait_until

ROOT = Path(__file__).parents[2]
LIMIT_S = 600.0  # four times the longest trial


class Processes:
    """The programs of one trial. They end with the `stack`."""

    def __init__(self, trial: Trial, stack: ExitStack) -> None:
        self.trial = trial
        self.stack = stack
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, program: str, *arguments: str) -> None:
        """Start one of `programs`. It inherits no setting, such as a proxy."""
        folder = str(self.trial.folder)
        command = [sys.executable, "-m", "benchmarks.goodput.programs", program, folder, name]
        environment = OFFLINE | {"HOME": folder, "PATH": os.defpath, "OMP_NUM_THREADS": "1"}
        with self._log(name).open("ab") as log:
            process = subprocess.Popen(
                [*command, *arguments],
                cwd=ROOT,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,  # like the daemons: Linux shares the CPU by session
            )
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        self._running[name] = process

    def kill(self, name: str) -> None:
        """Send SIGKILL."""
        self._running.pop(name).kill()

    def are_ready(self) -> bool:
        """Check whether all wait for the beginning. Raises PeerFailed."""
        self._check()
        return len(self.trial.events()) == len(self._running)

    def have_ended(self) -> bool:
        """Check whether Flower's server has ended, or all scripts. Raises PeerFailed."""
        self._check()
        names = ["server"] if "server" in self._running else list(self._running)
        return all(self._running[name].poll() == 0 for name in names)

    def _check(self) -> None:
        for name, process in self._running.items():
            if process.poll():
                raise PeerFailed(f"{name} has failed: {self._log(name).read_text()[-1000:]}")

    def _log(self, name: str) -> Path:
        return self.trial.folder / f"{name}.log"


def start_gossipd(processes: Processes, *, script: str) -> None:
    """Start four daemons and their scripts. Raises PeerFailed, TimeoutError."""
    folder = processes.trial.folder
    plan = processes.trial.plan
    enter = processes.stack.enter_context
    founder = enter(local_peer(SITES[0], folder / SITES[0]))
    peers = [founder]
    for name in SITES[1:]:
        peers.append(enter(local_peer(name, folder / name, ["--join", founder.ticket])))
    job = {
        "algorithm": {"name": "dpsgd", "weighting": "samples"},
        "model": {"name": "script"},
        "plan": {"auto": False},
        "training": {
            "rounds": plan.rounds,
            "local_steps": LOCAL_STEPS,
            "round_s": plan.round_s,
            "min_peers": MIN_SITES,
        },
    }
    founder.call("job.submit", job=job)
    wait_until(
        lambda: all(peer.call("train.status")["state"] == "no script" for peer in peers),
        LIMIT_S,
        "the daemons wait for their scripts",
        poll_s=0.5,
    )
    for name in (*SITES, SUCCESSOR):
        processes.start(name, script)


def start_flower(processes: Processes) -> None:
    """Start Flower's server and four clients, with TLS."""
    write_certificate(processes.trial.folder)
    address = f"{HOST}:{processes.stack.enter_context(reserved_port())}"
    processes.start("server", "server", address)
    for name in (*SITES, SUCCESSOR):
        processes.start(name, "client", address)


def run_together(trials: Sequence[Trial], start: Callable[[Processes], None]) -> None:
    """Run trials that differ only in their seeds. Raises PeerFailed, TimeoutError."""
    plan = trials[0].plan
    with ExitStack() as stack:
        groups = [Processes(trial, stack) for trial in trials]
        for processes in groups:
            start(processes)
            wait_until(processes.are_ready, LIMIT_S, "all programs are ready")
        for trial in trials:
            for name in SITES:
                trial.begin(name)
        time.sleep(plan.kill_at_s)
        for processes in groups:
            processes.kill("killed")
        away_s = plan.return_at_s - plan.kill_at_s
        time.sleep(away_s)
        for processes in groups:
            processes.trial.record("killed", "fault", away_s)
            processes.trial.begin(SUCCESSOR)
        for processes in groups:
            wait_until(processes.have_ended, LIMIT_S, "the trial ends", poll_s=0.5)
