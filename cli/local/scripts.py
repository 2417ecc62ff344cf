"""Run a training script beside each daemon of `gossipd local`.

Rules kept here:
- the scripts start after the job is submitted, and each runs once: a crash ends the trial;
- only the first peer's script gets the values of --set. The others follow it, as partners do;
- at the end of the `with` block, all processes of the scripts have ended.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cli.launcher.guard import Guard
from cli.local.daemons import STOP_S, LocalPeer, PeerFailed
from gossipd.script.config_values import FRESH, SET
from gossipd.system import processes

SHOWN_LINES = 60  # enough for a traceback through PyTorch
SHOWN_BYTES = 1 << 16
STDOUT = 1
STDERR = 2


@dataclass(frozen=True, slots=True)
class Script:
    """What each peer runs. `values` are those of --set. A script that `is_shown` was named in place
    of a job file: the first peer's output is then the user's."""

    command: tuple[str, ...]
    values: Mapping[str, str] = field(default_factory=dict)
    is_shown: bool = False


@dataclass(frozen=True, slots=True)
class RunningScript:
    """The script of the peer `name`. `log` has its output; None if the user sees that."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path | None

    def has_ended(self) -> bool:
        """Check whether it has ended. Raises PeerFailed with its last lines if it has crashed."""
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
    script: Script, daemons: Sequence[LocalPeer], guard: Guard, *, parts: int, quiet: bool
) -> Iterator[list[RunningScript]]:
    """Start the scripts. `parts` is the number of parts of the data, or 0. With `quiet`, standard
    output stays free. Raises PeerFailed."""
    inherited = {name: value for name, value in os.environ.items() if name not in (SET, FRESH)}
    scripts = []
    with contextlib.ExitStack() as stack:
        for index, daemon in enumerate(daemons):
            variables = {
                "GOSSIPD_DATA_DIR": str(daemon.data_dir.absolute()),
                "GOSSIPD_SOCKET": str(daemon.target.socket_path.absolute()),
                "OMP_NUM_THREADS": "1",
                "PYTHONUNBUFFERED": "1",  # or a log would have the traceback before the prints
            }
            if parts:
                variables["GOSSIPD_DATA_PART"] = f"{index + 1}/{parts}"
            if index == 0 and script.values:
                variables[SET] = json.dumps(script.values)
            guard.add_variable("GOSSIPD_SOCKET", variables["GOSSIPD_SOCKET"])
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


def _end(process: subprocess.Popen[bytes], tree: processes.ProcessTree) -> None:
    tree.terminate()
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(STOP_S)
    tree.kill()
    process.wait()
