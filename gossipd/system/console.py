"""Makes the standard streams of a program on Windows behave as on Linux and macOS."""

from __future__ import annotations

import io
import os
import sys
import time
from contextlib import suppress
from typing import TextIO

ESCAPE_SEQUENCES = 0x0005  # ENABLE_PROCESSED_OUTPUT | ENABLE_VIRTUAL_TERMINAL_PROCESSING
INPUT_CHECK_S = 0.05  # how often Windows is polled for input on a pipe


def prepare_streams() -> None:
    r"""On Windows, give pipes and files UTF-8 with \n, and let the console show colours.

    $PYTHONIOENCODING still chooses another encoding. Streams that pythonw.exe lacks become NUL.
    Afterwards, `isatty` is true only for a console."""
    if sys.platform == "win32":
        for name, mode in {"stdin": "r", "stdout": "w", "stderr": "w"}.items():
            stream = getattr(sys, name)
            if stream is None:
                stream = open(os.devnull, mode, encoding="utf-8")  # noqa: SIM115
                setattr(sys, name, stream)
            if isinstance(stream, io.TextIOWrapper):
                # A stream that was read from already cannot be reconfigured.
                with suppress(io.UnsupportedOperation):
                    _prepare(stream, is_input=mode == "r")


def can_ask() -> bool:
    """Whether a person can answer a question on standard error. A process in a shell's background
    would be stopped if it read from its terminal."""
    try:
        if not (sys.stdin and sys.stdin.isatty() and sys.stderr and sys.stderr.isatty()):
            return False
        if sys.platform == "win32":
            return True
        else:
            return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except (OSError, ValueError):  # it is closed, or not this process's terminal
        return False


def wait_for_input() -> None:
    """Block until the pipe that is standard input has data or is closed."""
    if sys.platform == "win32":
        import _winapi

        # Poll instead of reading. On Windows, loading a library or starting a process can hang
        # while another thread blocks in a read of this pipe.
        with suppress(OSError):
            while not _winapi.PeekNamedPipe(msvcrt.get_osfhandle(sys.stdin.fileno()))[0]:
                time.sleep(INPUT_CHECK_S)
    else:
        import select

        select.select([sys.stdin.fileno()], [], [])


if sys.platform == "win32":
    import ctypes
    import msvcrt

    def _prepare(stream: io.TextIOWrapper, *, is_input: bool) -> None:
        mode = _console_mode(stream)
        if mode is not None:
            if not is_input:
                ctypes.windll.kernel32.SetConsoleMode(_handle(stream), mode | ESCAPE_SEQUENCES)
            return
        # Windows calls NUL a terminal, although no person could answer a question there.
        if stream.isatty():
            stream.isatty = lambda: False  # type: ignore[method-assign]
        if not os.environ.get("PYTHONIOENCODING"):
            # PowerShell may send a byte order mark.
            stream.reconfigure(encoding="utf-8-sig" if is_input else "utf-8", errors=stream.errors)
        if not is_input:
            stream.reconfigure(newline="\n")

    def _console_mode(stream: TextIO) -> int | None:
        mode = ctypes.c_ulong()
        is_console = ctypes.windll.kernel32.GetConsoleMode(_handle(stream), ctypes.byref(mode))
        return mode.value if is_console else None

    def _handle(stream: TextIO) -> ctypes.c_void_p:
        return ctypes.c_void_p(msvcrt.get_osfhandle(stream.fileno()))
