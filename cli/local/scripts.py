"""Starts one copy of the user's training script for each daemon of `gossipd local`.

Rules kept here:
- the scripts start after the job is submitted, and each runs once: a crash ends the trial;
- only the first peer's script gets the values of --set. It is the leader, and the others follow it.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cli.local.daemons import STOP_S, LocalPeer, PeerFailed
from gossipd.printable import printable
from gossipd.script.runs.config_values import FRESH, SET
from gossipd.script_path import script_path_variables
from gossipd.system import processes
from gossipd.system.output import print_or_drop
from gossipd.system.watchdog import Watchdog
from gossipd.trial.folders import shared_files_note
from gossipd.trial.writes import WRITES, WRITES_LOG

SHOWN_LINES = 60  # how much of a crashed script's log is shown; enough for a PyTorch traceback
SHOWN_BYTES = 1 << 16
# File descriptors.
STDOUT = 1
STDERR = 2


@dataclass(frozen=True, slots=True)
class Script:
    """The script that each peer runs."""

    command: tuple[str, ...]
    values: Mapping[str, str] = field(default_factory=dict)  # of --set KEY=VALUE
    # Whether the user sees the output of the first peer's script. This is true for `gossipd local
    # SCRIPT`, and false for a script that is given with --train.
    is_shown: bool = False


@dataclass(frozen=True, slots=True)
class RunningScript:
    """The running script of the peer `name`."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path | None  # the file with its output; None if the output goes to the user

    def has_ended(self) -> bool:
        """Whether the script has ended. Raises PeerFailed with its last lines after a crash."""
        code = self.process.poll()
        if not code:
            return code is not None
        finding = f"the script of {self.name} has failed ({processes.exit_reason(code)})"
        if self.log is None:
            raise PeerFailed(f"{finding}; its output is above")
        with self.log.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - SHOWN_BYTES))
            lines = file.read().decode(errors="replace").splitlines()[-SHOWN_LINES:]
        raise PeerFailed("\n".join([f"{finding}:", *lines, ""]) if lines else finding)


@contextlib.contextmanager
def running_scripts(
    script: Script, daemons: Sequence[LocalPeer], watchdog: Watchdog, *, parts: int, quiet: bool
) -> Iterator[list[RunningScript]]:
    """Start the scripts, and end all their processes with the block. Raises PeerFailed.

    `parts` is the number of parts of the data, or 0 if each peer uses all data. The `watchdog`
    kills the scripts if this process is killed. With `quiet`, no script writes to standard output,
    which stays free for JSON.
    """
    # The variables SET and FRESH pass --set and --fresh to a script. Inherited values of them are
    # not meant for this trial.
    inherited = {name: value for name, value in os.environ.items() if name not in (SET, FRESH)}
    scripts = []
    with contextlib.ExitStack() as stack:
        stack.callback(_name_shared_files, daemons)
        for index, daemon in enumerate(daemons):
            variables = {
                "GOSSIPD_DATA_DIR": str(daemon.data_dir.absolute()),
                "GOSSIPD_SOCKET": str(daemon.target.socket_path.absolute()),
                WRITES: str(daemon.data_dir.absolute() / WRITES_LOG),
                "OMP_NUM_THREADS": "1",
                "PYTHONUNBUFFERED": "1",  # else a log would have the traceback before the prints
                **script_path_variables(),
            }
            if parts:
                variables["GOSSIPD_DATA_PART"] = f"{index + 1}/{parts}"
            if index == 0 and script.values:
                variables[SET] = json.dumps(script.values)
            # The watchdog recognizes the script and its children by this environment variable.
            watchdog.add_variable("GOSSIPD_SOCKET", variables["GOSSIPD_SOCKET"])
            if index == 0 and script.is_shown:
                log = None
                stdout = STDERR if quiet else STDOUT
                stderr = STDERR
            else:
                log = daemon.data_dir / "script.log"
                stdout = stderr = stack.enter_context(processes.open_log(log)).fileno()
            try:
                process = processes.start(
                    script.command,
                    processes.Kind.TREE,
                    stdin=subprocess.DEVNULL,
                    stdout=stdout,
                    stderr=stderr,
                    env=inherited | variables,
                )
                stack.callback(_end, process, processes.ProcessTree(process.pid))
            except OSError as error:
                reason = error.strerror or error
                raise PeerFailed(f"cannot start {script.command[0]}: {reason}") from None
            scripts.append(RunningScript(daemon.name, process, log))
        yield scripts


def _name_shared_files(daemons: Sequence[LocalPeer]) -> None:
    """Warn of files that several scripts have written. Each logs its writes in WRITES_LOG."""
    if note := shared_files_note(daemon.data_dir / WRITES_LOG for daemon in daemons):
        print_or_drop(sys.stderr, f"gossipd local: {printable(note)}")


def _end(process: subprocess.Popen[bytes], tree: processes.ProcessTree) -> None:
    tree.terminate()
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(STOP_S)
    tree.kill()
    process.wait()
