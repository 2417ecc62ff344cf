"""Run the script of `gossipd run` in the foreground, and handle the signals of a scheduler.

Kubernetes signals only the launcher. Slurm and systemd may signal all processes of the job. Windows
has no such signals.

Rules kept here:
- a handler only notes its signal, so none interrupts the start or the stop of a process;
- the script gets each signal once: a second one would interrupt a handler that saves the model;
- the script can tell that it is preempted (`gossipd.script.preemption`) before it is passed one;
- Ctrl-C is no preemption. The terminal sends it to the script, which decides what it means.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from gossipd.cores import script_thread_variables
from gossipd.script.config_values import FRESH, SET
from gossipd.script.preemption import MARKER, SIGNAL_SPREAD_S
from gossipd.system import processes

POLL_S = SIGNAL_SPREAD_S / 10  # adds little to the delay of a signal
# Its default, and SIGUSR1, which would kill torchrun and leave its workers running.
TORCHRUN_SIGNALS = {"PET_SIGNALS_TO_HANDLE": "SIGTERM,SIGINT,SIGHUP,SIGQUIT,SIGUSR1"}


@contextmanager
def noted_signals() -> Iterator[list[int]]:
    """Collect the signals that would end this program in a list."""
    signals: list[int] = []
    with contextlib.ExitStack() as stack:
        for number in (signal.SIGINT, *processes.scheduler_signals()):
            previous = signal.signal(number, lambda received, _: signals.append(received))
            stack.callback(signal.signal, number, previous)
        yield signals


def run_command(
    command: Sequence[str], socket: Path, signals: list[int], flags: Mapping[str, str]
) -> int:
    """Run a script for the daemon at `socket`. Returns its exit code; 128 + n if signal n ended it.

    `signals` is the list of `noted_signals`. A Ctrl-C for the script is taken out of it.
    `flags` has the variables for --set and --fresh."""
    marker = _new_marker(socket)
    can_be_preempted = bool(processes.scheduler_signals())
    environment = {
        **(TORCHRUN_SIGNALS if can_be_preempted else {}),
        **{name: value for name, value in os.environ.items() if name not in (SET, FRESH)},
        **flags,
        **script_thread_variables(command),
        "GOSSIPD_SOCKET": str(socket),
        MARKER: str(marker),
    }
    try:
        script = processes.start(command, env=environment)
    except OSError as error:
        say(f"cannot start {command[0]}: {error.strerror}")
        return 127
    if can_be_preempted:
        _pass_signals_on(script, signals, marker)
    else:
        script.wait()
        signals.clear()  # only Ctrl-C
    return processes.shell_exit_code(script.wait())


def _pass_signals_on(script: subprocess.Popen[bytes], signals: list[int], marker: Path) -> None:
    """Send the script each signal that has not reached it, until it has ended."""
    handled = 0
    while script.poll() is None or handled < len(signals):
        with _witness() as witness:
            while script.poll() is None and handled == len(signals):
                time.sleep(POLL_S)
            if signal.SIGINT in signals:
                signals.remove(signal.SIGINT)
            elif handled < len(signals):
                has_got = _has_got(script, signals[handled], witness)
                _mark(marker)  # no earlier, or the script would finish before its handler has run
                if not has_got:
                    script.send_signal(signals[handled])
                handled += 1


def say(message: str) -> None:
    """Print a line for the owner."""
    with contextlib.suppress(OSError):  # after SIGHUP, the terminal is gone
        print(f"gossipd run: {message}", file=sys.stderr, flush=True)


def _new_marker(socket: Path) -> Path:
    """Choose this launch's marker, beside the socket: also a script in a container sees that.

    A marker stays until the next launch, for scripts that outlive a shell around them."""
    for earlier in socket.parent.glob("*.preempted"):
        with contextlib.suppress(OSError):  # it has another name, so it does no harm
            earlier.unlink()
    return socket.absolute().with_name(f"{secrets.token_hex(4)}.preempted")


def _mark(marker: Path) -> None:
    try:
        marker.touch(0o600)
    except OSError as error:
        finding = f"cannot write {marker} ({error.strerror}), so the script may count as ended"
        say(f"{finding}; look at gossipctl status when it is back")


@contextmanager
def _witness() -> Iterator[subprocess.Popen[bytes]]:
    """Start an idle process, which dies of a signal that is sent to the whole job."""
    command = [sys.executable, "-I", "-S", "-c", "input()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as witness:
        yield witness
        witness.kill()


def _has_got(
    script: subprocess.Popen[bytes], number: int, witness: subprocess.Popen[bytes]
) -> bool:
    """Check whether a signal has reached the script without this program."""
    try:
        # A signal to the process group misses a script that has founded its own.
        return witness.wait(SIGNAL_SPREAD_S) == -number and processes.shares_signals(script.pid)
    except (subprocess.TimeoutExpired, OSError):
        return False
