"""Finds or starts the daemon for the training script of `gossipd run`.

Rules kept here:
- a daemon that already runs with this data directory is used, and keeps running;
- one that is about to end is waited for: it was told to stop, or its launcher was killed;
- otherwise one is started. It ends with the launcher, and saves the model first;
- its log goes to its file. Its warnings are shown, and so is the reason why it cannot start.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cli.launcher import lifeline
from cli.launcher.daemon_warnings import EVENT_LOGGER, logged_warnings
from cli.launcher.display import Display
from cli.local.daemons import end_process
from cli.peer.start import FLAGS
from daemon.config.remembered import recall
from gossipd.client import REFUSED, TIMED_OUT, USAGE, ControlError, locate
from gossipd.daemon import Daemon, connect
from gossipd.daemon_process import LOG_NAME, START_S, DaemonLog, Lifetime, LogWarning, start_daemon
from gossipd.starting import stop_daemon
from gossipd.system import processes

POLL_S = 0.1
QUIET_S = 2.0  # a shorter wait needs no explanation
# The flags for `gossipd start` that a running daemon cannot take.
ONLY_AT_START = ("config", "name", "listen", "join")


class Interrupted(Exception):
    """A signal came before the script was started."""


@dataclass(frozen=True, slots=True)
class ScriptDaemon:
    """A running daemon. `log` is None if the daemon was running before the launcher started."""

    daemon: Daemon
    log: DaemonLog | None = None

    @property
    def is_new(self) -> bool:
        """Whether the launcher has started this daemon."""
        return self.log is not None


@contextlib.contextmanager
def running_daemon(
    arguments: argparse.Namespace, signals: list[int], display: Display
) -> Iterator[ScriptDaemon]:
    """Yield the daemon of the flags' data directory.

    `signals` grows whenever the launcher receives one, which ends each wait here. Raises
    Interrupted, ControlError, and SchemaError for a wrong configuration."""
    with contextlib.ExitStack() as stack:
        daemon_or_folder = _await_daemon_or_folder(arguments, signals, display, stack)
        if isinstance(daemon_or_folder, Path):
            yield stack.enter_context(_new_daemon(arguments, daemon_or_folder, signals, display))
            return
        if start_flags := [name for name in ONLY_AT_START if getattr(arguments, name)]:
            hint = "use gossipctl join, or another --data-dir"
            message = (
                f"a daemon runs already, which cannot take --{start_flags[0]} any more; {hint}"
            )
            raise ControlError(USAGE, message)
        yield ScriptDaemon(daemon_or_folder)


def _await_daemon_or_folder(
    arguments: argparse.Namespace, signals: list[int], display: Display, stack: contextlib.ExitStack
) -> Daemon | Path:
    """Return a running daemon that is not about to end. If there is none, lock the data directory
    until `stack` ends and return its path, so that the caller can start a daemon there.
    """
    began = time.monotonic()
    has_explained = False
    while not signals:
        try:
            daemon = connect(arguments.data_dir)
            info = daemon.call("node.info")
        except ControlError:
            info = None
        data_dir = _data_dir_of(arguments) if info is None else Path(info["data_dir"])
        try:
            if info is None:
                stack.enter_context(lifeline.as_launcher(data_dir))
                return data_dir
            # An orphan is a daemon whose launcher was killed. One that has just ended holds no
            # lock any more, so the daemon must also answer after this test.
            if not lifeline.has_orphan(data_dir) and _keeps_running(daemon):
                return daemon
        except BlockingIOError:
            pass  # another launcher or its daemon still holds the directory
        except OSError as error:
            raise _unusable(data_dir, error) from None
        waited_s = time.monotonic() - began
        finding = f"an earlier daemon or gossipd run still uses {data_dir}"
        if waited_s > START_S:
            raise ControlError(TIMED_OUT, f"{finding}; end it, or name another --data-dir")
        if waited_s > QUIET_S and not has_explained:
            display.say(f"{finding}; waiting for it")
            has_explained = True
        time.sleep(POLL_S)
    raise Interrupted


def _keeps_running(daemon: Daemon) -> bool:
    """Whether a daemon answers, and has not been told to stop."""
    try:
        return not daemon.call("node.info").get("stopping")
    except ControlError:
        return False


def _data_dir_of(arguments: argparse.Namespace) -> Path:
    """Return the directory that a daemon with these flags will use. Raises SchemaError."""
    values = {
        FLAGS[name]: getattr(arguments, name) for name in ("data_dir", "name", "listen", "join")
    }
    flags = {key: value for key, value in values.items() if value is not None}
    return recall(arguments.config, flags=flags, environ=os.environ).config.data_dir


def _unusable(data_dir: Path, error: OSError) -> ControlError:
    finding = f"the data directory {data_dir} cannot be used: {error.strerror or error}"
    hint = "name a folder of your own with --data-dir, on a disk that has space and file locks"
    return ControlError(REFUSED, f"{finding}; {hint}")


@contextlib.contextmanager
def _new_daemon(
    arguments: argparse.Namespace, data_dir: Path, signals: list[int], display: Display
) -> Iterator[ScriptDaemon]:
    """Start a daemon, and end it with the block. Raises Interrupted, ControlError."""
    flags = []
    # A daemon that joins gets --job too. It submits that job only if the network has none.
    joins_with_job = ("job",) if arguments.join else ()
    for name in ("data_dir", *ONLY_AT_START, *joins_with_job):
        argument = getattr(arguments, name)
        for value in argument if isinstance(argument, list) else [argument]:
            if value is not None:
                flags.append(f"--{name.replace('_', '-')}={value}")
    # Some warnings in the daemon's log are also events, which the launcher later gets from the API.
    # So hold these back, and show them only if the start fails.
    early_events: list[str] = []

    def on_waiting(warnings: list[LogWarning]) -> None:
        for warning in warnings:
            if warning.logger == EVENT_LOGGER:
                early_events.extend(logged_warnings([warning], with_events=True))
            else:
                display.warn(warning.message)
        if signals:
            raise Interrupted

    display.say(f"the daemon's log is {data_dir / LOG_NAME}")
    try:
        started = start_daemon(data_dir, flags, Lifetime.WITH_LAUNCHER, on_waiting=on_waiting)
    except ControlError as error:
        for sentence in early_events:
            display.warn(sentence)
        raise ControlError(REFUSED, str(error)) from None
    # `facts` is the JSON object that the daemon has printed when it was ready.
    daemon = Daemon(locate(socket_path=started.facts["control"][0].removeprefix("unix:")))
    try:
        yield ScriptDaemon(daemon, started.log)
    finally:
        try:
            _stop(started.process, daemon, started.log, display)
        finally:
            end_process(started.process)  # by signals, if it still runs


def _stop(
    process: subprocess.Popen[bytes], daemon: Daemon, log: DaemonLog, display: Display
) -> None:
    has_stopped = stop_daemon(process, daemon.target._replace(url="", job=""))
    for warning in logged_warnings(log.read(), with_events=True):
        display.warn(warning)
    hint = "gossipctl model list shows its last checkpoint"
    if not has_stopped:
        display.say(f"the daemon has not stopped in time, and is ended; {hint}")
    elif process.returncode:
        ending = processes.exit_reason(process.returncode)
        display.warn(f"the daemon has failed ({ending}); see {log.path}, and {hint}")
