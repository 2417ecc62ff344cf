"""A small process that cleans up if the *launcher* of training scripts is killed.

The launcher is `gossipd run`, `gossipd local` or a daemon. The watchdog kills the scripts, and
releases the terminal row that held the progress bar.

The watchdog runs in its own session, so it survives a SIGKILL to the launcher's process group. It
reads a pipe from the launcher, and cleans up when that pipe closes. A launcher that ends normally
kills the watchdog first.

The watchdog finds the scripts' processes by an environment variable that they inherit. Process
groups would not work: a script may share the launcher's process group, so that it gets Ctrl-C,
and each worker of torchrun has a group of its own.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import IO

from gossipd.launch import module_command
from gossipd.system import processes
from gossipd.system.signals import ignore_scheduler_warning
from gossipd.system.status_line import RELEASE, is_capable


class Watchdog:
    """The launcher's handle for telling the watchdog which processes to kill."""

    def __init__(self, pipe: IO[bytes]) -> None:
        self._pipe = pipe

    def add_variable(self, name: str, value: str) -> None:
        """Add all processes, also future ones, whose environment has this variable and value."""
        self._send({"variable": [name, value]})

    def add_process(self, pid: int) -> None:
        """Add a process by its id too, because a program can overwrite its variables."""
        self._send({"pid": pid})

    def dismiss(self) -> None:
        """Forget all processes: the scripts have ended, and what they have left behind may stay."""
        self._send({"dismiss": True})

    def _send(self, message: dict[str, object]) -> None:
        with contextlib.suppress(OSError):  # a scheduler's signal killed the starting watchdog
            self._pipe.write(f"{json.dumps(message)}\n".encode())


@contextlib.contextmanager
def open_watchdog(*, has_progress_bar: bool = True) -> Iterator[Watchdog]:
    """Start the watchdog, and end it with the block. Raises OSError."""
    process = processes.start(
        module_command("gossipd.system.watchdog"),
        processes.Kind.APART,
        stdin=subprocess.PIPE,
        stdout=sys.stderr if has_progress_bar and is_capable(sys.stderr) else subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        bufsize=0,
    )
    assert process.stdin is not None
    with process:
        yield Watchdog(process.stdin)
        process.kill()  # skipped after an error, so that the watchdog ends remaining scripts


def main() -> None:
    """Run the watchdog. Its standard input is the pipe, and its standard output the terminal."""
    processes.leave_stopping_to_parent()
    ignore_scheduler_warning()
    pids = []
    variables = []
    for message in map(json.loads, sys.stdin):
        if "pid" in message:
            pids.append(message["pid"])
        elif "variable" in message:
            variables.append(message["variable"])
        else:  # "dismiss"
            pids.clear()
            variables.clear()
    for pid in pids:
        processes.kill(pid)
    with contextlib.suppress(OSError):  # the terminal is gone
        os.write(sys.stdout.fileno(), RELEASE.encode())
    for name, value in variables:
        for pid in processes.with_variable(name, value):
            processes.kill(pid)


if __name__ == "__main__":
    main()
