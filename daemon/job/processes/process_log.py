"""Limits the size of the learner's and the script's log files.

These processes write to the files directly, and so do their C libraries and their own children. So
the daemon cannot rotate the logs while writing, and checks their size periodically instead.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import trio

MAX_LOG_BYTES = 8 << 20
CHECK_S = 1.0
ERROR_CHARACTERS = 2000
LINE_CHARACTERS = 2000  # well above the longest of gossipd's own errors
ERROR_LINES = 5  # of a log without a traceback
TRACEBACK = "Traceback (most recent call last):"


async def bound_log(log_file: Path) -> None:
    """Limit the size of a log while processes write to it, until cancelled."""
    while True:
        await trio.sleep(CHECK_S)
        await trio.to_thread.run_sync(shorten, log_file)


def shorten(log_file: Path) -> None:
    """If a log is too long, copy its newest MAX_LOG_BYTES to the file `….log.1` next to it, and
    empty the log.

    The file is copied and truncated instead of renamed, because the writing processes keep it open.
    Text written between the two steps is lost.
    """
    with contextlib.suppress(OSError):  # the disk is full, or the user has moved the log
        if log_file.stat().st_size <= MAX_LOG_BYTES:
            return
        with log_file.open("r+b") as log:
            log.seek(-MAX_LOG_BYTES, os.SEEK_END)
            try:
                log_file.with_suffix(".log.1").write_bytes(log.read(MAX_LOG_BYTES))
            finally:
                log.truncate(0)


def last_line(log_file: Path) -> str:
    """Return a log's last non-empty line, or ''. One of more than LINE_CHARACTERS loses its middle,
    because an error begins with its cause, and ends with its remedy."""
    line = ""
    with contextlib.suppress(OSError), log_file.open("rb") as log:
        log.seek(max(0, log.seek(0, os.SEEK_END) - 32 * LINE_CHARACTERS))
        lines = log.read().decode(errors="replace").splitlines()
        line = next(filter(None, map(str.strip, reversed(lines))), "")
    half = LINE_CHARACTERS // 2
    return line if len(line) <= LINE_CHARACTERS else f"{line[:half]} … {line[-half:]}"


def last_error(log_file: Path) -> str:
    """Return a log's last traceback, or else its last lines. At most ERROR_CHARACTERS are kept,
    from the end."""
    with contextlib.suppress(OSError), log_file.open("rb") as log:
        log.seek(max(0, log.seek(0, os.SEEK_END) - 4 * ERROR_CHARACTERS))
        lines = log.read().decode(errors="replace").strip().splitlines()
        starts = [place for place, line in enumerate(lines) if line.endswith(TRACEBACK)]
        return "\n".join(lines[starts[-1] if starts else -ERROR_LINES :])[-ERROR_CHARACTERS:]
    return ""
