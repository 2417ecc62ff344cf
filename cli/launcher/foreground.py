"""Runs the script of `gossipd run` in the foreground, and passes on a cluster scheduler's signals.

Schedulers differ in whom they signal. Kubernetes signals only the launcher, and Slurm with cgroups
only the batch shell. Slurm without cgroups and systemd signal all processes of the batch job.
Windows has no such signals.

To learn whether a signal has reached the script too, the launcher starts an idle child process, the
*witness*. If the signal kills the witness, it was sent to all processes.

Rules kept here:
- a handler only notes its signal, so none interrupts the start or the stop of a process;
- the script gets each signal once: a second one would interrupt a handler that saves the model;
- before the launcher passes a signal on, it creates a *marker* file, which tells the script that it
  is preempted (`gossipd.script.processes.preemption`);
- Ctrl-C is no preemption. The terminal sends it to the script, which decides what it means.
"""

from __future__ import annotations

import contextlib
import math
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from cli.launcher.display import Display, open_display
from gossipd.cores import script_thread_variables
from gossipd.script.processes.preemption import MARKER, SIGNAL_SPREAD_S
from gossipd.script_path import script_path_variables
from gossipd.system import processes
from gossipd.system.watchdog import Watchdog, open_watchdog

POLL_S = SIGNAL_SPREAD_S / 10  # adds little to the delay of a signal
# The launcher may get a signal twice: from a batch file that passes it on, and from the scheduler.
# Within this time, the two count as one. The value is a guess, with room for a busy machine.
ECHO_S = 5.0
# Environment variables for torchrun. The user's own variables and torchrun's flags override them.
TORCHRUN_DEFAULTS = {
    # torchrun's default list, plus SIGUSR1, which would otherwise kill torchrun and leave its
    # workers running.
    "PET_SIGNALS_TO_HANDLE": "SIGTERM,SIGINT,SIGHUP,SIGQUIT,SIGUSR1",
    # The seconds from a signal until torchrun kills its workers (default: 30). This is the time
    # that the manual's batch file gives a script to save. Without a limit, a worker that hangs
    # would keep the batch job from being requeued.
    "TORCH_ELASTIC_SHUTDOWN_TIMEOUT": "120",
}
# These paths are made absolute, because the script may change its working directory before it reads
# them.
PATH_VARIABLES = ("GOSSIPD_DATA_DIR", "GOSSIPD_TOKEN_FILE", "GOSSIPD_CA_FILE")


@dataclass(frozen=True, slots=True)
class Launcher:
    """What a command needs to run a script in the foreground."""

    # The signals that the launcher has received. Handlers append to this list.
    signals: list[int]
    display: Display
    # Ends the script's processes if the launcher is killed.
    watchdog: Watchdog
    # Each Ctrl-C that came while the script ran. It is moved here from `signals`.
    interrupts: list[int] = field(default_factory=list)


@contextmanager
def open_launcher(program: str) -> Iterator[Launcher]:
    """Take over the signals and the terminal for the command `program`, until the block ends."""
    with (
        noted_signals() as signals,
        open_watchdog() as watchdog,
        open_display(program) as display,
    ):
        yield Launcher(signals, display, watchdog)


@contextmanager
def noted_signals() -> Iterator[list[int]]:
    """Catch the signals that would end this program, and append them to the yielded list."""
    signals: list[int] = []
    noted_at: dict[int, float] = {}

    def note(number: int, _frame: object) -> None:
        now = time.monotonic()
        if number == signal.SIGINT or now - noted_at.get(number, -math.inf) > ECHO_S:
            noted_at[number] = now
            signals.append(number)

    with contextlib.ExitStack() as stack:
        for number in (signal.SIGINT, *processes.scheduler_signals()):
            # Install `note` now, and restore the earlier handler at the end.
            stack.callback(signal.signal, number, signal.signal(number, note))
        yield signals


def run_command(
    command: Sequence[str], socket: Path, flags: Mapping[str, str], launcher: Launcher
) -> int:
    """Run a script for the daemon at `socket`. Returns its exit code; 128 + n if signal n ended it.

    `flags` holds the environment variables for the script, such as those for --set and --fresh.
    """
    signals = launcher.signals
    display = launcher.display
    watchdog = launcher.watchdog
    marker = _new_marker(socket)
    can_be_preempted = bool(processes.scheduler_signals())
    environment = {
        **(TORCHRUN_DEFAULTS if can_be_preempted else {}),
        **os.environ,
        **flags,
        **script_thread_variables(command),
        **script_path_variables(),
        "GOSSIPD_SOCKET": str(socket),
        MARKER: str(marker),
    }
    for name in PATH_VARIABLES:
        if path := environment.get(name):
            environment[name] = str(Path(os.path.expanduser(path)).absolute())
    # The marker's path is unique, so the watchdog can find all processes of the script by this
    # variable in their environment.
    watchdog.add_variable(MARKER, str(marker))
    try:
        script = processes.start(command, env=environment)
    except OSError as error:
        display.say(f"cannot start {command[0]}: {error.strerror}")
        return 127  # a shell's exit code for a command that is not found
    watchdog.add_process(script.pid)
    if can_be_preempted:
        _pass_signals_on(script, marker, launcher)
    else:
        script.wait()
        launcher.interrupts.extend(signals)  # there is only Ctrl-C
        signals.clear()
    watchdog.dismiss()
    return processes.shell_exit_code(script.wait())


def _pass_signals_on(script: subprocess.Popen[bytes], marker: Path, launcher: Launcher) -> None:
    """Until the script has ended, send it each of the launcher's signals that it has missed."""
    signals = launcher.signals
    handled = 0  # `signals` grows meanwhile; its first `handled` entries have reached the script
    while script.poll() is None or handled < len(signals):
        # A witness can die only once, so each signal needs a new one, started before it comes.
        with _witness() as witness:
            while script.poll() is None and handled == len(signals):
                time.sleep(POLL_S)
            if signal.SIGINT in signals:
                signals.remove(signal.SIGINT)
                launcher.interrupts.append(signal.SIGINT)
            elif handled < len(signals):
                has_received = _has_received(script, signals[handled], witness)
                # Create the marker only now, after `_has_received` has waited for the signal to
                # spread. A script that sees the marker stops waiting for its peers. If it saw it
                # earlier, it could finish before its signal handler has run.
                _mark(marker, launcher.display)
                if not has_received:
                    script.send_signal(signals[handled])
                handled += 1


def _new_marker(socket: Path) -> Path:
    """Choose a new path for the marker, and delete old markers. The path is beside the socket,
    where a script in a container can see it too.

    A marker stays until the next launch, because a script may outlive the shell that has started
    it.
    """
    for earlier in socket.parent.glob("*.preempted"):
        with contextlib.suppress(OSError):  # an old marker has another name and does no harm
            earlier.unlink()
    return socket.absolute().with_name(f"{secrets.token_hex(4)}.preempted")


def _mark(marker: Path, display: Display) -> None:
    try:
        marker.touch(0o600)
    except OSError as error:
        finding = f"cannot write {marker} ({error.strerror}), so the script may count as ended"
        display.say(f"{finding}; look at gossipctl status when it is back")


@contextmanager
def _witness() -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-I", "-S", "-c", "input()"]  # waits for a line that never comes
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as witness:
        yield witness
        witness.kill()


def _has_received(
    script: subprocess.Popen[bytes], number: int, witness: subprocess.Popen[bytes]
) -> bool:
    """Return whether the signal `number` has reached the script directly."""
    try:
        # A signal to the process group misses a script that has created a group of its own.
        return witness.wait(SIGNAL_SPREAD_S) == -number and processes.shares_signals(script.pid)
    except (subprocess.TimeoutExpired, OSError):
        return False
