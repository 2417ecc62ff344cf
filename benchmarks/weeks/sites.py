"""One site: its daemon, what systemd does for it, and what is recorded about it."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.helpers.processes import descendants
from benchmarks.weeks.invariants import Record, Round
from benchmarks.weeks.lines import Line
from cli.local.daemons import LocalPeer, PeerFailed, local_peer
from gossipd.client import ControlError, call

# RestartSec= in deploy/systemd/gossipd.service.
RESTART_S = 10.0
ANSWER_S = 5.0
# More rounds than a site completes between two looks.
NEWEST_ROUNDS = 50


class Site:
    """Created by `open_site`."""

    def __init__(self, name: str, line: Line, folder: Path, environment: Sequence[str]) -> None:
        """`environment`: NAME=VALUE for the daemon."""
        self.record = Record(name, line.mbit)
        self.line, self.folder, self.data_dir = line, folder, folder / "data"
        self.state = ""  # of training
        self.flags: tuple[str, ...] = ()  # of `gossipd start`
        self.restarts = 0
        self.is_suspended = False
        # All sites share the cores of one machine: more threads would only wait for each other.
        self._prefix = (*line.host.prefix, "env", "OMP_NUM_THREADS=1", *environment)
        self._daemon = ExitStack()
        self._peer: LocalPeer | None = None
        self._ended_at: float | None = None
        self._seen: set[tuple[float, int]] = set()

    @property
    def name(self) -> str:
        """Its name in the network."""
        return self.record.name

    @property
    def peer(self) -> LocalPeer:
        """Its newest daemon."""
        assert self._peer is not None, f"{self.name} was not started"
        return self._peer

    def start(self) -> None:
        """Start the daemon, or start it again. Raises PeerFailed."""
        self._daemon.close()
        self.data_dir.mkdir(parents=True, exist_ok=True)
        log = self.data_dir / "daemon.log"  # in a place that is never full
        if not log.is_symlink():
            log.symlink_to(self.folder / "daemon.log")
        flags = ("--listen", "*:7400", *self.flags)
        opened = local_peer(self.name, self.data_dir, flags, prefix=self._prefix)
        self._peer = self._daemon.enter_context(opened)
        self.record.peer = self._peer.peer_id

    def stop(self) -> None:
        """Let the daemon leave the network and end."""
        self._daemon.close()

    def processes(self) -> list[int]:
        """The daemon's id, then those that it started; none if it does not run."""
        if self._peer is None or self._peer.process.poll() is not None:
            return []
        pid = self._peer.process.pid
        return [pid, *descendants(pid)]

    def send(self, number: signal.Signals, pids: Sequence[int]) -> None:
        """Send a signal to some of its processes."""
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def look(self) -> None:
        """Start the daemon again if it is time to, and record the rounds since the last look."""
        if self.is_suspended or self._is_down():
            return
        answer = self._ask("metrics.get", limit=NEWEST_ROUNDS)
        if answer is None:
            return
        self.state = answer["current"]["state"]
        for row in answer["history"]:
            if (row["at"], row["round"]) in self._seen:
                continue
            self._seen.add((row["at"], row["round"]))
            partners = frozenset([*(row.get("weights") or ()), *(row.get("exchanged") or ())])
            at = min(row["at"], time.time())  # its clock may be wrong
            self.record.rounds.append(Round(at, row["round"], row["accuracy_after"], partners))

    def weigh(self) -> None:
        """Record the memory of the daemon."""
        pid = self.peer.process.pid
        with contextlib.suppress(OSError, IndexError):  # it has ended
            status = Path(f"/proc/{pid}/status").read_text()
            kilobytes = int(status.split("RssAnon:")[1].split()[0])
            self.record.memory.append((time.time(), pid, kilobytes * 1024 / 1e6))

    def _is_down(self) -> bool:
        """Whether no daemon runs. After an error, systemd starts it again (Restart=on-failure)."""
        if not self.peer.process.poll():
            return self.peer.process.poll() == 0
        now = time.time()
        self._ended_at = self._ended_at or now
        if now - self._ended_at < RESTART_S:
            return True
        self._ended_at = None
        self.restarts += 1
        with contextlib.suppress(PeerFailed):
            self.start()
        return True

    def _ask(self, method: str, **params: Any) -> Any:
        """None if there is no answer."""
        try:
            return call(self.peer.target._replace(timeout_s=ANSWER_S), method, params)
        except ControlError:
            return None


@contextmanager
def open_site(
    number: int, line: Line, folder: Path, environment: Sequence[str] = ()
) -> Iterator[Site]:
    """A site without a daemon, which `start` starts. With the block, all its processes are killed:
    one after another, eight orderly ends would take a minute."""
    site = Site(f"site{number}", line, folder / f"{number}", environment)
    try:
        yield site
    finally:
        site.send(signal.SIGKILL, site.processes())
        site.stop()
