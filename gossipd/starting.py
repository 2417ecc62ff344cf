"""Implements `gossipd.start`, which starts a daemon from a Python program or a notebook.

Rules kept here:
- without `detach`, the daemon ends with the program, however the program ends;
- only the process that has started a daemon stops it;
- the end of a `with` block stops the daemon only if that call of `start` has started it.
"""

from __future__ import annotations

import atexit
import contextlib
import logging
import os
import subprocess
import time
import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from gossipd.client import (
    REFUSED,
    TIMED_OUT,
    UNREACHABLE,
    USAGE,
    ControlError,
    Target,
    call,
    data_dir_of,
    locate,
)
from gossipd.daemon import Daemon
from gossipd.daemon_process import POLL_S, Lifetime, LogWarning, start_daemon
from gossipd.messages import Message
from gossipd.system import processes

log = logging.getLogger("gossipd")

STOP_S = 60.0  # how long a daemon may take to stop, beside `saving_s`
ENDING_S = 2.0  # the time from the end of a daemon's API to the end of its process


@dataclass(frozen=True, slots=True)
class _Child:
    """A daemon that the process with the id `parent` has started. A fork inherits this object."""

    process: subprocess.Popen[bytes]
    target: Target  # the address of its control API
    flags: Sequence[str]  # the settings with which it was started, for the warning in `_reuse`
    parent: int

    def stop(self) -> None:
        if self.parent == os.getpid() and not stop_daemon(self.process, self.target):
            log.warning(
                "the daemon has not stopped in time, and was killed; gossipctl model list shows"
                " its last checkpoint"
            )


_children: dict[Path, _Child] = {}  # the newest daemon for each data directory


class StartedDaemon(Daemon):
    """The daemon that `start` returns. `is_new` is false if the daemon was already running before
    that call.
    """

    def __init__(self, target: Target, child: _Child | None, *, is_new: bool) -> None:
        super().__init__(target)
        self.data_dir = target.socket_path.parent
        self.is_new = is_new
        # None if another program has started the daemon. This object then cannot stop it.
        self._child = child

    def __repr__(self) -> str:
        return f"<gossipd daemon in {self.data_dir}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_new:
            self.stop()

    def stop(self) -> None:
        """Stop the daemon, and wait until it has saved its model and ended. It may have ended
        before. Raises ControlError if another program has started it."""
        if self._child is None:
            message = Message(
                f"another program has started the daemon in {self.data_dir}",
                'to stop it anyway: daemon.call("node.stop")',
            )
            raise ControlError(REFUSED, message)
        self._child.stop()


def start(
    data_dir: str | os.PathLike[str] | None = None,
    *,
    join: str | Sequence[str] | None = None,
    listen: str | None = None,
    name: str | None = None,
    learner: bool = True,
    job: str | os.PathLike[str] | None = None,
    data: str | os.PathLike[str] | None = None,
    config: str | os.PathLike[str] | None = None,
    flags: Sequence[str] = (),
    detach: bool = False,
    timeout_s: float | None = None,
) -> StartedDaemon:
    """Start a daemon, and return it once it accepts calls
    (docs/programming/daemons-in-programs.md).

    Most arguments correspond to the flags of `gossipd start`. `flags` has further flags, such as
    ["--threads", "1"]. Without a ticket in `join`, a new data directory founds a new network. With
    `detach`, the daemon outlives this program. `timeout_s` limits each later call.

    If a daemon already runs in `data_dir`, that daemon is returned, and uses the tickets in `join`.
    It keeps its other settings, and a warning names the arguments that may have no effect. Raises
    ControlError with the reason why the daemon cannot start.
    """
    if isinstance(flags, str):
        raise ControlError(USAGE, 'flags must be a list, such as ["--threads", "1"]')
    tickets = [join] if isinstance(join, str) else list(join or ())
    if isinstance(join, dict) or not all(tickets):
        raise ControlError(USAGE, 'join must be a ticket: daemon.call("network.invite")["ticket"]')
    options = {"listen": listen, "name": name, "job": job, "data": data, "config": config}
    start_flags = [f"--{key}={value}" for key, value in options.items() if value is not None]
    if not learner:
        start_flags.append("--no-learner")
    start_flags.extend(map(str, flags))

    folder = data_dir_of(data_dir).expanduser().absolute()
    # `locate` would take the URL and the job from GOSSIPD_URL and GOSSIPD_JOB. Clear both, because
    # these variables refer to another daemon.
    target = locate(data_dir=folder, timeout_s=timeout_s, job="")._replace(url="")
    _wait_while_stopping(target)
    # These are only for the warning in `_reuse`, which must name `detach` although it is no flag.
    settings = [*start_flags, "detach=True"] if detach else start_flags
    if is_running(target):
        return _reuse(target, settings, tickets)

    if previous := _children.get(folder.resolve()):
        # It does not answer, but may still run: a notebook cell may have deleted its directory, and
        # its socket with it.
        previous.stop()
    process = _launch(
        target, [*start_flags, *(f"--join={ticket}" for ticket in tickets)], detach=detach
    )
    child = _Child(process, target, settings, os.getpid())
    _children[folder.resolve()] = child
    if not detach:
        atexit.register(child.stop)
    return StartedDaemon(target, child, is_new=True)


def is_running(target: Target) -> bool:
    """Check whether a daemon answers. Raises ControlError if one is there but refuses."""
    try:
        call(target, "node.info")
    except ControlError as error:
        if error.exit_code != UNREACHABLE:
            raise
        return False
    return True


def _wait_while_stopping(target: Target) -> None:
    """If the daemon at `target` is stopping, wait for its end. Raises ControlError."""
    deadline = time.monotonic() + STOP_S + saving_s(target)
    was_stopping = False
    while time.monotonic() < deadline:
        try:
            if not call(target, "node.info").get("stopping"):
                return
        except ControlError as error:
            if error.exit_code != UNREACHABLE:
                raise
            # No daemon answers. If one was stopping just now, its process needs a moment to end.
            if was_stopping:
                time.sleep(ENDING_S)
            return
        was_stopping = True
        time.sleep(POLL_S)
    raise ControlError(TIMED_OUT, "the daemon is still stopping; try again, or see its log")


def stop_daemon(process: subprocess.Popen[bytes], target: Target) -> bool:
    """Stop a daemon and wait for it. Returns False if it had to be killed."""
    if process.poll() is not None:
        return True
    processes.resume(process)  # a suspended process, as after SIGSTOP, could not answer
    if not ask_to_stop(process.pid, target):
        # The daemon may be ending already, so wait briefly before SIGTERM.
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(ENDING_S)
        process.terminate()
    return wait_or_kill(process, target, STOP_S)


def wait_or_kill(process: subprocess.Popen[bytes], target: Target, limit_s: float) -> bool:
    """Wait for a daemon that is stopping, for `limit_s` and the time that its models need. Returns
    False if it had to be killed."""
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(limit_s)
        return True
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(saving_s(target))
        return True
    process.kill()
    process.wait()
    return False


def saving_s(target: Target) -> float:
    """Ask a daemon how much longer than small models its models may take to be saved; 0 if it does
    not answer."""
    try:
        return call(target._replace(timeout_s=ENDING_S), "node.info").get("saving_s", 0.0)
    except ControlError:
        return 0.0


def ask_to_stop(pid: int, target: Target) -> bool:
    """Ask the daemon with this process id to stop. Returns False if it is not at `target`, as when
    its directory was deleted.

    This is better than SIGTERM. A scheduler may have sent one SIGTERM already, and a second makes
    the daemon exit without saving.
    """
    with contextlib.suppress(ControlError):
        if call(target, "node.info")["pid"] == pid:
            call(target, "node.stop")
            return True
    return False


def _reuse(target: Target, flags: Sequence[str], tickets: Sequence[str]) -> StartedDaemon:
    """Return the daemon that runs already, as when a notebook's cell is run again, and let it join
    with `tickets`. Warn of each of the `flags` that it is not known to have been started with.
    """
    folder = target.socket_path.parent
    child = _children.get(folder.resolve())
    # The entry does not count if it is inherited by a fork, or if its process has ended. Then
    # another program has started the daemon that runs now.
    if child is not None and (child.parent != os.getpid() or child.process.poll() is not None):
        child = None
    unused = [flag for flag in flags if child is None or flag not in child.flags]
    if unused:
        warnings.warn(
            f"the daemon in {folder} runs already and keeps its settings; to apply"
            f" {' '.join(unused)}, stop it first",
            stacklevel=3,
        )
    for ticket in tickets:
        call(target, "overlay.join", {"address": ticket})
    return StartedDaemon(target, child, is_new=False)


def _launch(target: Target, flags: Sequence[str], *, detach: bool) -> subprocess.Popen[bytes]:
    """Start the process, and wait until it is ready. Raises ControlError."""
    folder = target.socket_path.parent
    # The daemon must listen on the socket that this program will call.
    environment = {**os.environ, "GOSSIPD_CONTROL_SOCKET": str(target.socket_path)}
    environment.pop("GOSSIPD_SOCKET", None)

    def log_warnings(new_warnings: list[LogWarning]) -> None:
        for warning in new_warnings:
            log.warning("%s", warning)

    started = start_daemon(
        folder,
        [*flags, f"--data-dir={folder}"],
        Lifetime.DETACHED if detach else Lifetime.WITH_PARENT,
        socket_path=target.socket_path,
        environment=environment,
        on_waiting=log_warnings,
    )
    return started.process
