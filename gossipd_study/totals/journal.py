"""The files from which a site resumes a run's totals. Reading and writing may raise OSError."""

from __future__ import annotations

import logging
import os
from pathlib import Path

import trio

from gossipd.system.files import remove_tree, write_whole
from gossipd.system.private import make_private_folder

log = logging.getLogger("gossipd.train")
TIMES_KEY = "answer_times"  # in the store: see `study_run.answer_times`


def remove_journals(data_dir: Path) -> None:
    """Remove all runs' journals, whose secrets may have masked other terms. Logs a failure."""
    try:
        for folder in (data_dir / "totals").glob("*"):
            remove_tree(folder)
    except OSError as error:
        log.error("outdated totals cannot be removed; repeat the study: %s", error)


class Journal:
    """Named values, each of which is on the disk completely or not at all."""

    def __init__(self, data_dir: Path, run: str) -> None:
        self._folder = data_dir / "totals" / run

    def has(self, name: str) -> bool:
        """Whether a value is stored."""
        return os.path.exists(self._folder / name)

    def read(self, name: str) -> bytes:
        """Return a stored value; b'' if there is none."""
        try:
            return (self._folder / name).read_bytes()
        except FileNotFoundError:
            return b""

    def keep_first(self, name: str, value: bytes) -> bytes:
        """Store `value` unless this name has one already, and return the stored value."""
        if stored := self.read(name):
            return stored
        make_private_folder(self._folder)
        write_whole(self._folder / name, value)
        return value

    async def tidy(self, *, is_needed: bool) -> None:
        """Remove the journals of other runs, and this one unless it `is_needed`. Logs a failure."""
        try:
            await trio.to_thread.run_sync(self._remove_unneeded, is_needed)
        except OSError as error:
            log.warning("totals that are no longer needed cannot be removed: %s", error)

    def _remove_unneeded(self, is_needed: bool) -> None:
        for folder in self._folder.parent.glob("*"):
            if folder != self._folder or not is_needed:
                remove_tree(folder)
