"""Tells `gossipd run` to which runs its script has attached, so that it can print their metrics.

The daemon's current run does not say that: a script may load the model of an earlier run, or go
through several runs. So the script appends each run's id to a file of its launcher. A file that
cannot be written only costs those lines of metrics.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from collections.abc import Iterator
from pathlib import Path

RUNS_FILE = "GOSSIPD_RUNS_FILE"  # the variable with the file's path


@contextlib.contextmanager
def runs_file(socket: Path) -> Iterator[Path]:
    """Create an empty file for the duration of the block. It is beside the daemon's socket, where a
    script in a container can see it too.
    """
    path = socket.absolute().with_name(f"{secrets.token_hex(4)}.runs")
    with contextlib.suppress(OSError):
        path.touch(0o600)
    try:
        yield path
    finally:
        with contextlib.suppress(OSError):
            path.unlink()


def append_run(run: str) -> None:
    """Tell the launcher, if there is one, that this script has attached to the run with this id."""
    path = os.environ.get(RUNS_FILE)
    # Do not create the file: a script may outlive its launcher.
    if path and os.path.isfile(path):
        with contextlib.suppress(OSError), open(path, "a", encoding="utf-8") as file:
            file.write(f"{run}\n")


def read_runs(path: Path) -> set[str]:
    """Return the ids that the script's processes have appended."""
    try:
        return set(path.read_text(encoding="utf-8", errors="replace").split())
    except OSError:
        return set()
