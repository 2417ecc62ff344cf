"""Takes two owners through a whole run, and measures their memory in each of its phases.

The run has a fixed plan that streams. The owners begin with different weights, choose a best model,
and export the model while they train. Then one owner's daemon and script are killed, and come back.

Memory counts if the system cannot drop it: the private memory of each process, and their shared
segments. Cached files do not count, even while they are mapped. A script on the simulated
GPU counts with its peak so far, without the device's memory (`benchmarks.real_size.host_peak`).
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benchmarks.helpers.processes import children
from benchmarks.helpers.round_costs import LIMIT_S, field_mb, memory_mb, with_program
from benchmarks.real_size import host_peak
from cli.local.daemons import PeerFailed, end_process, local_peer, wait_until
from gossipd.client import call

SCRIPT = Path(__file__).resolve().with_name("life_script.py")
SOURCE = SCRIPT.parents[2]
ROUNDS = 20
CHECKPOINT_EVERY = 6
SAMPLE_S = 0.05
POLL_S = 0.5
PLAN = {"bits": 3, "rounds": 2, "fragments": 8}

Parts = dict[str, float]  # MB, by process and for the shared segments


@dataclass(frozen=True, slots=True)
class Life:
    """What one run has shown."""

    peaks: dict[str, Parts]  # by phase, of the owner that needs most; without the script's own
    disk_mb: float  # the peak of one owner's checkpoints, candidates and best model
    has_one_model: bool


class _Owner:
    """A daemon and its script, which end with `stack`."""

    def __init__(self, stack: ExitStack, folder: Path, number: int, *, ticket: str = "") -> None:
        flags = ["--join", ticket] if ticket else []
        prefix = ["env", "GOSSIPD_OVERLAY_MAP_PORT=false"]
        name = f"owner{number}"
        self.peer = stack.enter_context(local_peer(name, folder / name, flags, prefix=prefix))
        self.script: subprocess.Popen[bytes] | None = None
        self._stack = stack
        self._device = "cpu"
        self._number = number
        self._status = folder / f"{name}.status"
        self._log = folder / f"{name}.log"

    def start_script(self, weights: int, device: str) -> None:
        self._status.unlink(missing_ok=True)
        command = [*with_program(SOURCE), f"GOSSIPD_DATA_DIR={self.peer.data_dir}", sys.executable]
        if device != "cpu":
            command[1:1] = host_peak.ENVIRONMENT
        self._device = device
        command += map(str, ("-P", SCRIPT, weights, self._number, self._status, device))
        with self._log.open("a") as log:
            self.script = subprocess.Popen(command, stdout=log, stderr=log)
        self._stack.callback(end_process, self.script)

    def kill(self) -> None:
        assert self.script is not None
        self.script.kill()
        self.script.wait()
        self.peer.kill()

    def round(self) -> int:
        """Raises PeerFailed if the script has failed."""
        if self.script is not None and self.script.poll():
            raise PeerFailed(self._log.read_text()[-2000:])
        return int(self.peer.call("train.status")["round"])

    def memory(self) -> Parts:
        """Raises OSError while a process starts or ends."""
        if self.script is None or not (status := self._status.read_text()):
            raise ProcessLookupError
        daemon = self.peer.process.pid
        parts = memory_mb(daemon, children(daemon), self.script.pid)
        if self._device == "cpu":
            parts["script"] = max(0.0, parts["script"] - field_mb(status, "RssAnon"))
        else:
            parts["script"] = int(status) / 1e6
        del parts["files"]
        return parts

    def disk_mb(self) -> float:
        """Raises OSError if a file is deleted meanwhile."""
        files = (self.peer.data_dir / "checkpoints").rglob("*")
        return sum(file.stat().st_blocks * 512 for file in files) / 1e6


class _Peaks:
    """Samples the `owners` in a thread, because some phases are one long call."""

    def __init__(self, owners: list[_Owner]) -> None:
        self.phase = "start"
        self.by_phase: dict[str, Parts] = {}
        self.disk_mb = 0.0
        self._owners = owners

    @contextlib.contextmanager
    def sampling(self) -> Iterator[None]:
        has_ended = threading.Event()

        def sample_until_end() -> None:
            while not has_ended.wait(SAMPLE_S):
                for owner in self._owners:
                    with contextlib.suppress(OSError):
                        self._sample(owner)

        thread = threading.Thread(target=sample_until_end)
        thread.start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join()

    def _sample(self, owner: _Owner) -> None:
        phase = self.phase
        parts = owner.memory()
        if sum(parts.values()) > sum(self.by_phase.get(phase, {}).values()):
            self.by_phase[phase] = parts
        self.disk_mb = max(self.disk_mb, owner.disk_mb())


def measure(weights: int, *, device: str) -> Life:
    """`device` has the scripts' weights. Raises PeerFailed, TimeoutError."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-")))
        first = _Owner(stack, folder, 0)
        owners = [first, _Owner(stack, folder, 1, ticket=first.peer.ticket)]
        training = {"min_peers": 2, "rounds": ROUNDS, "checkpoint_every": CHECKPOINT_EVERY}
        job = {"model": {"name": "script"}, "algorithm": "scaffold", "plan": PLAN}
        first.peer.call("job.submit", job=job | {"training": training})
        peaks = _Peaks(owners)

        def run_phase(name: str, is_over: Callable[[], bool]) -> None:
            peaks.phase = name
            wait_until(is_over, LIMIT_S, f"the phase {name!r}", poll_s=POLL_S)

        def has_reached(round: int) -> bool:
            return min(owner.round() for owner in owners) >= round

        def export(**which: bool) -> bool:
            target = first.peer.target._replace(timeout_s=LIMIT_S)
            path = folder / "export.safetensors"
            call(target, "model.export", {"path": str(path), **which})
            path.unlink()
            return True

        def has_ended() -> bool:
            scripts = [owner.script for owner in owners if owner.script is not None]
            return has_reached(ROUNDS) and all(script.poll() == 0 for script in scripts)

        stack.enter_context(peaks.sampling())
        for owner in owners:
            owner.peer.approve()
            owner.start_script(weights, device)
        run_phase("start", lambda: has_reached(2))
        run_phase("training", lambda: has_reached(CHECKPOINT_EVERY + 2))
        run_phase("export", export)
        run_phase("training", lambda: has_reached(CHECKPOINT_EVERY + 4))
        owners[1].kill()
        owners[1] = _Owner(stack, folder, 1)
        owners[1].start_script(weights, device)
        run_phase("return", lambda: has_reached(ROUNDS - 4))
        run_phase("end", has_ended)
        run_phase("export", lambda: export(best=True))
        finals = [owner.peer.call("train.status")["final_models"] for owner in owners]
        has_one_model = all(final["same"] and not final["different"] for final in finals)
        return Life(peaks.by_phase, peaks.disk_mb, has_one_model)
