"""Starts and ends the owners' processes, which run `gossipd.script.laboratory.owner_process`.

On Linux the processes are forked from one fork server, which has already imported slow modules
such as PyTorch. The server is kept for the next run of the same script. macOS cannot safely fork
PyTorch, and Windows cannot fork at all, so there each owner starts a new Python.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from gossipd.script.laboratory.owner_process import MODULE, Start
from gossipd.script_path import script_path_variables
from gossipd.system import processes
from learner.errors import LearnerError

SHOWN_LINES = 40  # the lines of output that an error shows; enough for a traceback through PyTorch
SHOWN_BYTES = 1 << 16
POLL_S = 0.01
# Helper processes that Python and PyTorch start beside a script. After its end, they delete its
# files in /dev/shm, such as the semaphores of its data loader.
CLEANERS = ("multiprocessing.resource_tracker", "torch_shm_manager")
CLEAN_S = 5.0  # how long they get for that


@dataclass(frozen=True, slots=True)
class Common:
    """What the processes of all owners have in common."""

    python: str  # the path of the interpreter, which need not be gossipd's
    modules: tuple[str, ...]  # the modules that the fork server imports before it forks
    directory: str  # the working directory
    environment: dict[str, str]


class _ForkServer:
    """The process from which the owners' processes are forked. Several threads may use it."""

    def __init__(self, common: Common) -> None:
        self.common = common
        self._lock = threading.Lock()
        self._process = processes.start(
            [common.python, "-P", "-m", MODULE, "serve", *common.modules],
            processes.Kind.APART,  # it does not get the terminal's Ctrl-C
            cwd=common.directory,
            env=common.environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        atexit.register(self.close)

    @property
    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def ask(self, **request: Any) -> Any:
        """Send a request to the server as a line of JSON, and return its answer. Raises
        LearnerError (script) if the server has ended.
        """
        requests = self._process.stdin
        answers = self._process.stdout
        assert requests is not None
        assert answers is not None
        with self._lock, contextlib.suppress(OSError, ValueError):
            requests.write(json.dumps(request).encode() + b"\n")
            requests.flush()
            return json.loads(answers.readline())
        reason = processes.exit_reason(self._process.wait())
        raise LearnerError(
            "script",
            f"the process that starts the scripts has ended ({reason}). Check that"
            f" {self.common.python} is Python 3.11 or newer, and can import torch",
        )

    def close(self) -> None:
        atexit.unregister(self.close)
        self._process.kill()
        # Leaving the block closes the pipes and waits for the process.
        with contextlib.suppress(OSError), self._process:
            pass


_server: _ForkServer | None = None
_server_lock = threading.Lock()


def _server_for(common: Common) -> _ForkServer:
    """Return the fork server. Start a new one if it has ended, or has another `common`."""
    global _server
    with _server_lock:
        if _server is None or _server.has_ended or _server.common != common:
            if _server is not None:
                _server.close()
            _server = _ForkServer(common)
        return _server


def common_environment(threads: int) -> dict[str, str]:
    """Return the environment variables that all owners get. The variables GOSSIPD_* are left out,
    because they are meant for the user's real daemon.
    """
    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith("GOSSIPD_")
    }
    return inherited | {
        "OMP_NUM_THREADS": str(threads),
        "PYTHONUNBUFFERED": "1",  # keeps prints and tracebacks in their true order in the log
        # Without this, a call of torch.cuda.is_available would make later forks unusable.
        "PYTORCH_NVML_BASED_CUDA_CHECK": "1",
        **script_path_variables(),
    }


def _let_cleaners_finish(group: int) -> None:
    """If a process group has CLEANERS, kill its other processes, and wait for the cleaners. Killing
    the whole group at once would leave the files behind."""
    deadline = time.monotonic() + CLEAN_S
    while time.monotonic() < deadline:
        commands = processes.commands_in_group(group)
        cleaners = {pid for pid in commands if any(name in commands[pid] for name in CLEANERS)}
        if not cleaners:
            return
        for pid in commands.keys() - cleaners:
            processes.kill(pid)
        time.sleep(POLL_S)


class OwnerProcess:
    """One owner's running script, with all processes that the script starts."""

    def __init__(self, start: Start, common: Common) -> None:
        """Start the script. Raises LearnerError (script)."""
        self._log = Path(start.log)
        self._exit_code: int | None = None
        self._lock = threading.Lock()
        self._poll: Callable[[], int | None]  # returns the exit code; set by either start method
        try:
            if processes.CAN_FORK:
                self._pid = self._fork(start, common)
            else:
                self._pid = self._start_afresh(start, common.python)
            self._tree = processes.ProcessTree(self._pid)
        except OSError as error:
            raise LearnerError("script", f"cannot start the script: {error}") from None

    def _fork(self, start: Start, common: Common) -> int:
        server = _server_for(common)
        pid: int = server.ask(start=asdict(start))
        self._poll = lambda: server.ask(poll=pid)
        return pid

    def _start_afresh(self, start: Start, python: str) -> int:
        with processes.open_log(self._log) as log:
            process = processes.start(
                start.command(python),
                processes.Kind.TREE,
                cwd=start.directory,
                env=start.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._poll = process.poll
        return process.pid

    def exit_code(self, wait_s: float = 0.0) -> int | None:
        """Return the script's exit code, or None if it still runs after `wait_s`. Raises
        LearnerError (script).
        """
        deadline = time.monotonic() + wait_s
        while True:
            with self._lock:
                if self._exit_code is None:
                    self._exit_code = self._poll()
            if self._exit_code is not None or time.monotonic() >= deadline:
                return self._exit_code
            time.sleep(POLL_S)

    def kill(self) -> None:
        """Kill the script and its child processes, without waiting for the script to exit."""
        _let_cleaners_finish(self._pid)
        self._tree.kill()
        # If the fork server has ended, the script ends by itself.
        with contextlib.suppress(LearnerError):
            # A process that was just forked has no process group yet, so kill it by its id too.
            if self.exit_code() is None:
                processes.kill(self._pid)

    def output(self) -> list[str]:
        with contextlib.suppress(OSError):
            return self._log.read_text("utf-8", errors="replace").splitlines()
        return []

    def last_output(self) -> str:
        return "\n".join(self.output()[-SHOWN_LINES:])[-SHOWN_BYTES:]
