"""Limit the size of the logs of the learner and of the training script. They write to the files
themselves, as do their C libraries and child processes."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import trio

# The maximum size of a log and of its older part in `….log.1`, checked every CHECK_S.
MAX_LOG_BYTES = 8 << 20
CHECK_S = 1.0


async def bound_log(log_file: Path) -> None:
    """Limit the size of a log while processes write to it, until cancelled."""
    while True:
        await trio.sleep(CHECK_S)
        await trio.to_thread.run_sync(shorten, log_file)


def shorten(log_file: Path) -> None:
    """Move the newest part of a log that is too long to a file beside it, `….log.1`.

    The file is copied and truncated instead of renamed, because the writing processes keep it open.
    Text written between the two steps is lost.
    """
    with contextlib.suppress(OSError):  # the disk is full, or the owner moved the log
        if log_file.stat().st_size <= MAX_LOG_BYTES:
            return
        with log_file.open("r+b") as log:
            log.seek(-MAX_LOG_BYTES, os.SEEK_END)
            try:
                log_file.with_suffix(".log.1").write_bytes(log.read(MAX_LOG_BYTES))
            finally:
                log.truncate(0)


def last_line(log_file: Path) -> str:
    """The last line with text, '' if there is none."""
    with contextlib.suppress(OSError), log_file.open("rb") as log:
        log.seek(max(0, log.seek(0, os.SEEK_END) - 4096))
        lines = log.read().decode(errors="replace").splitlines()
        return next((line.strip()[:300] for line in reversed(lines) if line.strip()), "")
    return ""
