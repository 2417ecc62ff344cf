"""Starts and stops real daemons on this machine, for trials, the demo, benchmarks and tests.

Rules kept here:
- each daemon is a `gossipd start` process on loopback with its own data directory;
- at the end of the `with` block, the daemon and its learner have ended, also after an error;
- only processes started here get signals, by their id.

`LocalPeer.end` stops a daemon cleanly. `kill` simulates a crash, and `stop` a daemon that hangs.
"""

from __future__ import annotations

import math
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from daemon.job.life import State
from gossipd.client import MAX_TIMEOUT_S, ControlError, Target, call
from gossipd.daemon_process import Lifetime, start_daemon
from gossipd.launch import python_arguments
from gossipd.starting import ask_to_stop, wait_or_kill
from gossipd.system import processes, signals

if TYPE_CHECKING:
    from gossipd.api.events import Event

# How long a daemon may take to stop before it is killed.
STOP_S = 6.0
JOB_S = 60.0  # how long a new member may take to receive the job
POLL_S = 0.05
# Python's arguments that run gossipd.
GOSSIPD = tuple(python_arguments("cli.gossipd"))


class PeerFailed(Exception):
    """A daemon did not start, or has ended."""


@dataclass(slots=True)
class LocalPeer:
    """A running daemon, as its parent process sees it; not a job's `LocalPeer`. `facts` is the JSON
    object that it printed when it was ready."""

    name: str
    data_dir: Path
    process: subprocess.Popen[bytes]
    facts: dict[str, Any]
    _ticket: str = field(default="", repr=False)

    @property
    def peer_id(self) -> str:
        """Its id in the network."""
        return str(self.facts["peer"])

    @property
    def address(self) -> str:
        """Its address for other peers."""
        return str(self.facts["listen"])

    @property
    def ticket(self) -> str:
        """A ticket with which up to 10,000 peers can join its network."""
        if not self._ticket:
            self._ticket = self.call("network.invite", uses=10_000)["ticket"]
        return self._ticket

    @property
    def target(self) -> Target:
        """How to reach its control API."""
        return Target(self.data_dir / "control.sock", timeout_s=60.0)

    @property
    def log(self) -> str:
        """Its output so far."""
        return (self.data_dir / "daemon.log").read_text("utf-8", errors="replace")

    def call(self, method: str, **params: Any) -> Any:
        """Call a method of its control API. Raises ControlError."""
        return call(self.target, method, params)

    def call_about(self, job: str, method: str, **params: Any) -> Any:
        """Like `call`, but about the named job instead of the one that it trains."""
        return call(self.target._replace(job=job), method, params)

    def export_model(self, path: Path) -> None:
        """Let it write its model, however long that takes. Raises ControlError."""
        call(self.target._replace(timeout_s=MAX_TIMEOUT_S), "model.export", {"path": str(path)})

    def approve(self) -> None:
        """Wait until the job has arrived, and approve it. Nobody is asked, because the same user
        runs all these daemons. Raises ControlError, TimeoutError.
        """
        wait_until(lambda: self.call("job.show")["job"] is not None, JOB_S, "the job is there")
        shown = self.call("job.show")
        # Either the job itself waits for an approval, or the members for its secure sums do.
        if shown["unapproved"] or (shown.get("sums") or {}).get("question"):
            code = shown["code"]["hash"] if shown["code"] else ""
            self.call("job.approve", run=shown["run"], code=code)

    def ask(self, method: str, **params: Any) -> Any:
        """Like `call`, but return None if the call fails. Raises PeerFailed if the daemon's process
        has ended."""
        try:
            return self.call(method, **params)
        except ControlError:
            if self.process.poll() is not None:
                raise PeerFailed(f"{self.name} ended: {self.log[-500:].strip()}") from None
            return None

    def events(self, prefix: str, *, limit: int = 200) -> list[Event]:
        """Return its newest `limit` events whose kind begins with `prefix`."""
        return call(self.target, "events.list", {"prefix": prefix, "limit": limit})["events"]

    def ask_to_end(self) -> None:
        """Ask it to save its model and end, without waiting for that."""
        if self.process.poll() is not None:
            return
        processes.resume(self.process)  # in case `stop` has frozen it
        if signals.CAN_SEND_SIGTERM:
            self.process.terminate()
        else:  # Windows
            ask_to_stop(self.facts["pid"], self.target._replace(timeout_s=STOP_S))

    def end(self, limit_s: float = STOP_S) -> None:
        """Ask it to end, and kill it after `limit_s` and the time to save its model."""
        self.ask_to_end()
        wait_or_kill(self.process, self.target, limit_s)

    def kill(self) -> float:
        """Send SIGKILL. Returns the Unix time at which it was sent."""
        at = time.time()
        self.process.kill()
        self.process.wait()
        return at

    def stop(self) -> float:
        """Send SIGSTOP. Returns the Unix time at which it was sent."""
        at = time.time()
        processes.pause(self.process)
        return at

    def resume(self) -> float:
        """Send SIGCONT. Returns the Unix time at which it was sent."""
        at = time.time()
        processes.resume(self.process)
        return at


@contextmanager
def local_peer(
    name: str,
    data_dir: Path,
    flags: Sequence[str] = (),
    *,
    prefix: Sequence[str] = (),
    program: Sequence[str] = GOSSIPD,
) -> Iterator[LocalPeer]:
    """Start a daemon and wait until it is ready. Raises PeerFailed.

    `prefix` is put before the command, for example `ip netns exec NAME`. `program` replaces
    gossipd, for example by a script that calls it.
    """
    all_flags = [
        *(f"--name={name}", f"--data-dir={data_dir}", "--listen=127.0.0.1:0"),
        *("--threads=1", "--device=cpu"),
        *map(str, flags),
    ]
    is_wrapped = prefix or tuple(program) != GOSSIPD
    wrapper = [*prefix, sys.executable, "-P", *program] if is_wrapped else []
    try:
        started = start_daemon(data_dir, all_flags, Lifetime.WITH_PARENT, wrapper=wrapper)
    except ControlError as error:
        raise PeerFailed(f"{name} did not start: {error}") from None
    processes.end_with_this_process(started.process.pid)
    peer = LocalPeer(name, data_dir, started.process, started.facts)
    try:
        yield peer
    finally:
        peer.end()


def wait_until(
    condition: Callable[[], bool], limit_s: float, what: str, *, poll_s: float = POLL_S
) -> float:
    """Wait for a condition. Returns the seconds it took. Raises TimeoutError that says `what`."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > limit_s:
            raise TimeoutError(f"not within {limit_s:g} s: {what}")
        time.sleep(poll_s)
    return time.monotonic() - began


def is_finished(train: Mapping[str, Any]) -> bool:
    """Whether the training in an answer of `train.status` is finished, with others or alone."""
    return train.get("state") in (State.FINISHED, State.FINISHED_ALONE)


def distance_of_exports(paths: Sequence[Path]) -> float | None:
    """Compute how far the exported models x_i are from their mean x̄.

    Returns sqrt(mean ‖x_i − x̄‖²) / ‖x̄‖, or None if x̄ is zero.
    """
    import numpy as np
    from safetensors.numpy import load_file

    vectors = []
    for path in paths:
        tensors = load_file(path)
        vectors.append(np.concatenate([tensors[key].ravel() for key in sorted(tensors)]))
    stacked = np.stack(vectors).astype(np.float64)
    # Leave out the values that are not finite, such as the -inf in a model's masks.
    stacked = stacked[:, np.isfinite(stacked).all(axis=0)]
    mean = stacked.mean(axis=0)
    spread = math.sqrt(float(((stacked - mean) ** 2).sum(axis=1).mean()))
    norm = float(np.linalg.norm(mean))
    return spread / norm if norm else None


def interrupt_on_sigterm() -> None:
    """Handle SIGTERM like Ctrl-C, so that all `with` blocks end and stop their daemons."""

    def interrupt(_number: int) -> None:
        raise KeyboardInterrupt

    signals.on_termination(interrupt)


def end_process(process: subprocess.Popen[Any], limit_s: float = STOP_S) -> None:
    """Send SIGTERM, and SIGKILL after `limit_s`. SIGCONT first, in case the process is stopped.

    On Windows this kills the process at once; `LocalPeer.end` stops a daemon cleanly there too.
    """
    processes.resume(process)
    process.terminate()
    try:
        process.wait(limit_s)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
