"""How this process is asked to stop or to reload, and how it ends when its output is closed.

Windows has Ctrl-C (SIGINT) and Ctrl-Break (SIGBREAK), but a program cannot send SIGTERM to another
program: `os.kill` ends the process at once. So programs stop a daemon through its control API.
"""

from __future__ import annotations

import errno
import functools
import os
import signal
import sys
import time
from collections.abc import Callable

STOP: tuple[signal.Signals, ...]
RELOAD: tuple[signal.Signals, ...]
if sys.platform == "win32":
    STOP = (signal.SIGTERM, signal.SIGINT, signal.SIGBREAK)
    RELOAD = ()
else:
    STOP = (signal.SIGTERM, signal.SIGINT)
    RELOAD = (signal.SIGHUP,)

CAN_SEND_SIGTERM = sys.platform != "win32"
CLOSED_OUTPUT = 141  # the exit code that a shell reports after SIGPIPE
CLOSING_EVENTS = (2, 6)  # Windows' CTRL_CLOSE_EVENT and CTRL_SHUTDOWN_EVENT
# After these events, Windows gives a process 5 s to stop, and a service 20 s. This is longer.
CLOSING_S = 30.0


def stop_this_process() -> None:
    """Send this process SIGTERM, from any thread."""
    if sys.platform == "win32":
        signal.raise_signal(signal.SIGTERM)
    else:
        os.kill(os.getpid(), signal.SIGTERM)


def stop_with_console() -> None:
    """On Windows, raise SIGTERM when the console window is closed or the system shuts down."""
    if sys.platform == "win32":
        _install_console_handler()


def on_termination(handler: Callable[[int], object]) -> None:
    """Call `handler` with the signal's number for each request to stop. Ctrl-C is left out, so that
    it still raises KeyboardInterrupt.
    """
    stop_with_console()
    for number in STOP:
        if number != signal.SIGINT:
            signal.signal(number, lambda received, _: handler(received))


def ignore_scheduler_warning() -> None:
    """Ignore SIGUSR1, with which a scheduler such as Slurm warns of its time limit. By default,
    it would end the process. A program's own handler is kept. Later children inherit the setting.
    """
    if sys.platform != "win32" and signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)


def fail_reads_in_background() -> None:
    """Make a read from the terminal fail while this process runs in a shell's background. By
    default, such a read would suspend the process.
    """
    if sys.platform != "win32":
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)


def run_until_output_closes(program: Callable[[], int]) -> int:
    """Call `program`, and return its exit code. If a reader of standard output, such as `head`,
    goes away, end without an error message.
    """
    try:
        try:
            return program()
        finally:
            print(end="", flush=True)  # so that buffered output fails here, and not at the exit
    except OSError as error:
        if not _is_closed_pipe(error):
            raise
    if sys.platform == "win32":  # else Python's last flush would fail too
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    else:
        # End by SIGPIPE, as other programs do. Python ignores that signal by default, because a
        # closed network connection causes it too.
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        signal.raise_signal(signal.SIGPIPE)
    return CLOSED_OUTPUT


def _is_closed_pipe(error: OSError) -> bool:
    # Windows' C library reports a closed pipe as EINVAL. That has other causes too, so rule out an
    # error about a file, an error of Windows itself, and output to a terminal.
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        return error.filename is None and not error.winerror and not sys.stdout.isatty()
    return isinstance(error, BrokenPipeError)


if sys.platform == "win32":

    @functools.cache  # the cache also keeps the handler from being garbage-collected
    def _install_console_handler() -> object:
        import ctypes

        def handle(event: int) -> bool:
            if event not in CLOSING_EVENTS:
                return False
            stop_this_process()
            time.sleep(CLOSING_S)  # Windows ends the process when this returns
            return True

        handler = ctypes.WINFUNCTYPE(ctypes.c_int, ctypes.c_uint)(handle)
        ctypes.windll.kernel32.SetConsoleCtrlHandler(handler, True)
        return handler
