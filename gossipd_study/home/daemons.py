"""Reaches a data directory of this user: through its daemon, or through a reader if none runs.

All functions block, and raise ControlError, SchemaError or OSError.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from daemon.config.remembered import FILE as REMEMBERED
from daemon.reader_process import open_reader_process
from daemon.storage.lock import AlreadyRunning, reading
from gossipd.client import REFUSED, UNREACHABLE, ControlError, Target, call
from gossipd.launch import module_command
from gossipd.messages import ASK_OPERATOR, Message
from gossipd.system import processes
from gossipd_study.home import inheritance
from gossipd_study.home.directories import directory_id

ANSWER_S = 10.0  # one daemon that hangs must not keep the others off the list for long
WORK_S = 600.0  # for a start, a report, or the last checkpoint of a large model
BUSY = "gossipd is starting or stopping for this study. Try again in a moment."


@dataclass(frozen=True, slots=True)
class Directory:
    """A data directory, the socket at which its daemon would answer, and its `data.source`."""

    path: Path
    socket: Path
    source: str = ""

    @property
    def target(self) -> Target:
        """The daemon's address."""
        return Target(self.socket, timeout_s=WORK_S)

    def is_running(self) -> bool:
        """Check whether its own daemon answers: a shared file of settings may name one socket."""
        try:
            info = call(Target(self.socket, timeout_s=ANSWER_S), "node.info")
        except ControlError as error:
            if error.exit_code != UNREACHABLE:
                raise
            return False
        if directory_id(Path(info["data_dir"])) != directory_id(self.path):
            raise ControlError(REFUSED, f"another study uses {self.socket}; {ASK_OPERATOR}")
        return True

    @contextmanager
    def answering(self) -> Iterator[Target]:
        """Yield the daemon or a reader. Neither starts any training."""
        if self.is_running():
            yield self.target
            return
        with ExitStack() as stack:
            try:
                stack.enter_context(reading(self.path))
            except AlreadyRunning as error:
                raise ControlError(REFUSED, Message(str(error), page=BUSY)) from None
            reader = open_reader_process(self.path, inheritance.shared_environment())
            yield Target(stack.enter_context(reader), timeout_s=WORK_S)

    def start(self) -> None:
        """Start the daemon in the background, unless it runs."""
        if self.is_running():
            return
        words = ["open", "--json", f"--data-dir={self.path}"]
        settings = self.path / inheritance.FILE
        if settings.exists() and not (self.path / REMEMBERED).exists():
            words.append(f"--config={settings}")
        run_program("cli.gossipd", words, failure="gossipd could not be started for this study")


def run_program(module: str, words: list[str], *, failure: str) -> str:
    """Run one of gossipd's programs, and return its output. `failure` is the page's wording."""
    environment = inheritance.shared_environment() | {"PYTHONIOENCODING": "utf-8"}
    try:
        process: subprocess.CompletedProcess[bytes] = processes.run(
            [*module_command(module), *words],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=WORK_S,
        )
    except subprocess.TimeoutExpired:
        raise ControlError(REFUSED, f"{failure} in time; try again") from None
    if process.returncode:
        page = f"{failure}. Send the details below to your IT department."
        details = process.stderr.decode(errors="replace").strip()
        raise ControlError(REFUSED, Message(f"{failure}: {details}", page=page))
    return process.stdout.decode(errors="replace")
