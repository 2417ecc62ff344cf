"""Starts a daemon as a background process, and waits until it is ready.

Rules kept here:
- the daemon has its own session, so neither Ctrl-C nor an interrupted notebook cell reaches it;
- its entry point `cli.child` gets the flags through a pipe, because they may contain a ticket.
  Other users could read that on a command line, and a job's code in the environment;
- all its output goes to the log file in its data directory. That includes the *announcement*, the
  JSON line that `gossipd start --json` prints when the daemon is ready;
- a start that fails or is interrupted leaves no process behind.
"""

from __future__ import annotations

import contextlib
import enum
import json
import os
import re
import shutil
import subprocess
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from gossipd.client import REFUSED, TIMED_OUT, USAGE, ControlError
from gossipd.launch import module_command
from gossipd.messages import Message
from gossipd.system import processes
from gossipd.system.private import make_private_folder, open_private

LOG_NAME = "daemon.log"  # the daemon limits the size of this file
# The longest wait for a start. A daemon waits up to a minute for other programs that read its data
# directory, and another minute for the peer that issued its ticket. Wait longer than both, so that
# the user gets the daemon's own reason for giving up.
START_S = 180.0
POLL_S = 0.02  # a small part of the fastest start
SHOWN_LINES = 20  # the last lines of a failed start that are shown: enough for a traceback
# A line of `cli.logs.TextFormatter`.
ENTRY = re.compile(r"\d{4}-\S+ \S+ (?P<level>[A-Z]+) +(?P<logger>\S+): (?P<message>.*)")


class Lifetime(enum.Enum):
    """When a daemon stops by itself."""

    WITH_PARENT = enum.auto()  # when this process ends, however that happens
    # Like WITH_PARENT, but the daemon watches its launcher's file lock (`cli.launcher.lifeline`).
    WITH_LAUNCHER = enum.auto()
    DETACHED = enum.auto()  # never: the daemon outlives this process and the terminal


@dataclass(frozen=True, slots=True)
class LogWarning:
    """An entry of a log with the level WARNING, or a higher one."""

    logger: str
    message: str

    def __str__(self) -> str:
        return f"{self.logger}: {self.message}"


class DaemonLog:
    """Reads what a daemon appends to its log, from the byte `offset` on."""

    def __init__(self, path: Path, offset: int) -> None:
        self.path = path
        self.announcements: list[dict[str, Any]] = []
        self._offset = offset
        self._other_lines: deque[str] = deque(maxlen=SHOWN_LINES)

    @property
    def failure(self) -> str:
        """The last lines so far that are not log entries. If the daemon has ended, they say why."""
        return "\n".join(self._other_lines)

    def read(self) -> list[LogWarning]:
        """Read the new lines into `announcements` and `failure`. Returns the new warnings."""
        warnings = []
        for line in self._new_lines():
            if entry := ENTRY.fullmatch(line):
                if entry["level"] not in ("DEBUG", "INFO"):
                    warnings.append(LogWarning(entry["logger"], entry["message"]))
            elif announcement := _announcement_in(line):
                self.announcements.append(announcement)
            else:
                self._other_lines.append(line.removeprefix("gossipd: "))
        return warnings

    def _new_lines(self) -> list[str]:
        try:
            with self.path.open("rb") as file:
                if file.seek(0, os.SEEK_END) < self._offset:  # the daemon has truncated its log
                    self._offset = 0
                file.seek(self._offset)
                # Not line by line: that would split a line that the daemon finishes meanwhile.
                *lines, _unfinished = file.read().split(b"\n")
        except OSError:  # the user may have moved the file
            return []
        self._offset += sum(len(line) + 1 for line in lines)
        return [line.decode(errors="replace").rstrip() for line in lines]


def _announcement_in(line: str) -> dict[str, Any] | None:
    with contextlib.suppress(ValueError):
        match json.loads(line):
            case {"pid": int(), "control": list()} as announcement:
                return dict(announcement)
    return None


@dataclass(frozen=True, slots=True)
class DaemonProcess:
    """A daemon that is ready."""

    process: subprocess.Popen[bytes]
    facts: dict[str, Any]  # its announcement
    log: DaemonLog


def start_daemon(
    data_dir: Path,
    flags: Sequence[str],
    lifetime: Lifetime,
    *,
    socket_path: Path | None = None,
    environment: Mapping[str, str] | None = None,
    wrapper: Sequence[str] = (),
    on_waiting: Callable[[list[LogWarning]], None] = lambda warnings: None,
) -> DaemonProcess:
    """Run `gossipd start FLAGS`, whose data directory is `data_dir`, and wait until it is ready.

    `socket_path` is the daemon's control socket, if that is not the default. `on_waiting` is called
    regularly with the new warnings from the log, and may raise to give up. `wrapper` is for tests:
    a command that is run in place of `gossipd`. It gets the flags on its command line, and does not
    end with this process.

    Raises ControlError with the reason why the daemon cannot start."""
    flags = ["--log-format=text", *flags, "--json"]
    if lifetime is Lifetime.WITH_LAUNCHER:
        flags.append("--launched")
    # `cli.child` reads this as JSON from its standard input.
    request = {
        "flags": flags,
        "socket": str(socket_path or data_dir.absolute() / "control.sock"),
        "parent": os.getpid() if lifetime is Lifetime.WITH_PARENT else None,
    }
    command = [*module_command("cli.child"), str(data_dir)]
    if wrapper:
        command = [*wrapper, "start", *flags]
    try:
        output = open_log(data_dir / LOG_NAME)
    except OSError as error:
        message = Message(
            f"cannot write {data_dir / LOG_NAME}: {error.strerror or error}",
            "name another data directory, of your own and on a disk that has space",
        )
        raise ControlError(REFUSED, message) from None
    with output:
        log = DaemonLog(data_dir / LOG_NAME, output.tell())
        process = processes.start(
            command,
            processes.Kind.DETACHED if lifetime is Lifetime.DETACHED else processes.Kind.APART,
            stdin=subprocess.DEVNULL if wrapper else subprocess.PIPE,
            stdout=output,
            stderr=output,
            env=environment,
        )
    try:
        if process.stdin is not None:
            # If the write fails, the daemon has ended, and its log has the reason.
            with contextlib.suppress(OSError), process.stdin:
                process.stdin.write(json.dumps(request).encode())
        return DaemonProcess(
            process, _await_ready(process, log, on_waiting, is_wrapped=bool(wrapper)), log
        )
    except BaseException:
        process.kill()  # the daemon has nothing to save yet
        process.wait()
        raise


def _await_ready(
    process: subprocess.Popen[bytes],
    log: DaemonLog,
    on_waiting: Callable[[list[LogWarning]], None],
    is_wrapped: bool,
) -> dict[str, Any]:
    """Wait for the daemon's announcement, and return it. Raises ControlError.

    Waiting for the control socket would not be enough, because it answers before the daemon has
    submitted its job.
    """
    deadline = time.monotonic() + START_S
    while True:
        exit_code = process.poll()
        on_waiting(log.read())
        for announcement in log.announcements:
            # Check the process id, because another daemon may have started first in this directory.
            # A wrapper may run the daemon as its child, with another id.
            if announcement["pid"] == process.pid or is_wrapped:
                return announcement
        if exit_code is not None:
            ending = processes.exit_reason(exit_code)
            reason = log.failure or f"the daemon has not started ({ending}); {_next_step(log.path)}"
            raise ControlError(USAGE if exit_code == USAGE else REFUSED, reason)
        if time.monotonic() > deadline:
            message = Message(f"the daemon was not ready within {START_S:g} s", f"see {log.path}")
            raise ControlError(TIMED_OUT, message)
        time.sleep(POLL_S)


def _next_step(log: Path) -> str:
    """Advise on a daemon that has ended without a reason. On a full disk, it can log none."""
    with contextlib.suppress(OSError):
        if not shutil.disk_usage(log.parent).free:
            return f"the disk of {log.parent} is full: free some space, or name another directory"
    return f"see {log}"


def open_log(path: Path) -> BinaryIO:
    """Open the file for a new daemon's output, and make its data directory. Raises OSError."""
    make_private_folder(path.parent)
    os.close(open_private(path, os.O_WRONLY | os.O_CREAT))  # a new log is only for this user
    return processes.open_log(path)
